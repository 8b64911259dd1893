//! Start, promotion and stop.

use std::time::Duration;

use vaultdb_actors::follow::{self, FollowError, Promotion, SourceError};
use vaultdb_kit::fake_node::SourceBehavior;
use vaultdb_kv::follow::Phase;
use vaultdb_kv::{unix_ms, Health};

use super::standby::{lease, numbered, unreachable, Standby, URL};
use crate::common::within;

pub async fn promote(standby: &Standby, force: bool) -> Result<Promotion, FollowError> {
    follow::promote(&standby.node.worker, force, Duration::ZERO, within(20_000)).await
}

#[track_caller]
pub fn assert_conflict<T: std::fmt::Debug>(result: &Result<T, FollowError>, text: &str) {
    assert!(matches!(result, Err(FollowError::Conflict { reason }) if reason.contains(text)), "{result:?}");
}

#[actix_rt::test]
async fn a_bad_start_changes_nothing() {
    let standby = Standby::new().await;
    let good = SourceBehavior { cluster_id: 7, ..SourceBehavior::default() };
    let refused = SourceError::Refused { reason: "wrong password".into() };
    for (urls, behavior, text) in [
        (&[][..], good.clone(), "1 to 16 URLs"),
        (&["http://user:secret@host:1"], good.clone(), "must not contain a user"),
        (&[URL], SourceBehavior { cluster_id: 0xc, ..good.clone() }, "cannot follow itself"),
        (&[URL], SourceBehavior { upstream: vec![8, 0xc], ..good.clone() }, "follows this cluster"),
        (&[URL], SourceBehavior { upstream: vec![8; 17], ..good.clone() }, "chain"),
        (
            &[URL, "two"],
            SourceBehavior { failing_urls: [("two".into(), refused)].into(), ..good.clone() },
            "two: wrong",
        ),
    ] {
        standby.source.set(|current| *current = behavior);
        let started = standby.start_from(urls).await;
        assert!(
            matches!(&started, Err(FollowError::BadSource { reason }) if reason.contains(text)),
            "{started:?}"
        );
    }
    standby.source.set(|behavior| behavior.failure = Some(unreachable()));
    assert!(matches!(standby.start_from(&[URL]).await, Err(FollowError::SourceUnavailable { .. })));
    assert_eq!(standby.node.fake.commands_sent(), 0);

    standby.source.set(|current| *current = good);
    standby.node.write("own").await;
    assert_conflict(&standby.start().await, "has keys");
    assert_conflict(&promote(&standby, true).await, "follows no other");
    assert_conflict(&follow::stop(&standby.node.worker, within(5_000)).await, "follows no other");
    assert_eq!((standby.status().phase, standby.keys().len()), (Phase::None, 1));
}

#[actix_rt::test]
async fn the_chain_of_sources_is_kept_up_to_date() {
    let standby = Standby::following().await;
    assert_eq!(follow::upstream(&standby.node.worker), [7]);
    standby.source.set(|behavior| behavior.upstream = vec![8]);
    standby.until_status("it is known", |_| follow::upstream(&standby.node.worker) == [7, 8]).await;
}

#[actix_rt::test]
async fn a_stop_during_the_first_copy_leaves_an_empty_cluster() {
    let standby = Standby::new().await;
    standby.source.write(numbered(0..1_500, Some("v")), None);
    standby.source.set(|behavior| behavior.pages_max = Some(1));
    standby.start().await.unwrap();
    standby.until_status("a page is staged", |status| status.copied_keys == Some(1_000)).await;
    assert_conflict(&promote(&standby, true).await, "first copy");
    assert_eq!(follow::stop(&standby.node.worker, within(5_000)).await.unwrap().phase, Phase::None);
    assert_eq!((standby.node.write("own").await.applied.revision, standby.keys().len()), (2, 1));
}

#[actix_rt::test]
async fn only_the_same_source_ends_a_stop() {
    let standby = Standby::following().await;
    for _ in 0..2 {
        assert_eq!(follow::stop(&standby.node.worker, within(5_000)).await.unwrap().phase, Phase::Stopped);
    }
    standby.node.until_health("follow", Health::Degraded).await;
    assert_conflict(&promote(&standby, false).await, "is stopped");
    standby.source.restore(2);
    assert_conflict(&standby.start().await, "went back");
    standby.source.put("b", "1");
    standby.source.put("c", "1");
    standby.source.set(|behavior| behavior.cluster_id = 9);
    assert_conflict(&standby.start().await, "another source");
    standby.source.set(|behavior| behavior.cluster_id = 7);
    assert_eq!(standby.start_from(&["moved"]).await.unwrap().source, ["moved"]);
    standby.until_equal().await;
}

#[actix_rt::test]
async fn a_promotion_catches_up_and_takes_all_leases() {
    let (standby, old, new) = (Standby::following().await, lease(1, 60), [lease(1, 30), lease(2, 90)]);
    standby.source.set(|behavior| behavior.leases = [old].into());
    standby.source.write(numbered(0..1_500, Some("v")), Some(old.0));
    standby.until_equal().await;
    standby.source.set(|behavior| (behavior.leases, behavior.watches_hang) = (new.into(), true));
    let revision = standby.source.put("last", "1");
    let release = async {
        standby.until_status("it lags", |status| status.lag_revisions == Some(1)).await;
        standby.source.set(|behavior| behavior.watches_hang = false);
    };
    let promotion = futures::join!(promote(&standby, false), release).0.unwrap();
    assert_eq!((promotion.revision, promotion.compared_keys, promotion.leases), (revision, Some(1_503), 2));
    assert_eq!(
        (standby.status().phase, standby.keys(), standby.leases()),
        (Phase::None, standby.source.keys(), new.into())
    );
    assert_eq!(standby.node.write("own").await.applied.revision, revision + 1);
}

#[actix_rt::test]
async fn a_promotion_needs_the_source() {
    let standby = Standby::following().await;
    standby.source.set(|behavior| behavior.failure = Some(unreachable()));
    assert!(matches!(promote(&standby, false).await, Err(FollowError::SourceUnavailable { .. })));
    assert_ne!(standby.status().phase, Phase::None);
}

#[actix_rt::test]
async fn a_forced_promotion_says_what_is_missing_and_reuses_no_revision() {
    let standby = Standby::following().await;
    let (keys, began_ms) = (standby.keys(), unix_ms());
    standby.source.set(|behavior| behavior.watches_hang = true);
    standby.source.put("lost", "1");
    standby.until_status("it lags", |status| status.lag_revisions == Some(1)).await;
    standby.source.set(|behavior| behavior.failure = Some(unreachable()));
    let promotion = promote(&standby, true).await.unwrap();
    assert_eq!(
        (promotion.followed_revision, promotion.source_revision, promotion.compared_keys),
        (3, Some(4), None)
    );
    assert!((vaultdb_kv::revision_clock::at(0, began_ms)..10_u64.pow(14)).contains(&promotion.revision));
    assert_eq!(standby.keys(), keys);
    assert_eq!(standby.node.write("own").await.applied.revision, promotion.revision + 1);
    standby.node.until_health("follow", Health::Healthy).await;
}
