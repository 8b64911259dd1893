//! The first copy, and later ones.

use std::sync::Arc;

use vaultdb_actors::{watch, ActorFault, EventKind, Options, WatchRequest};
use vaultdb_kit::disks::{set_free, RESERVE_BYTES};
use vaultdb_kv::follow::Phase;
use vaultdb_kv::limits::KEY_BYTES_MAX;
use vaultdb_kv::{DiskBudget, Health, KeyBounds, KeySet, ReadError, Refusal};

use super::standby::{lease, numbered, Standby, VALUE_BYTES_MAX};
use crate::common::{options, until, within};

/// Has staged the first of three pages.
async fn half_copied() -> Standby {
    let standby = Standby::new().await;
    standby.source.write(numbered(0..2_500, Some("old")), None);
    standby.source.set(|behavior| behavior.pages_max = Some(1));
    standby.start().await.unwrap();
    let progress = (Some(1_000), Some(2_500));
    standby
        .until_status("a page is staged", |status| (status.copied_keys, status.source_keys) == progress)
        .await;
    assert_eq!((standby.status().phase, standby.keys().len()), (Phase::Copying, 0));
    standby
}

async fn until_amended(standby: &Standby) {
    let revision = || standby.node.fake.store.follow().staging().map(|staging| staging.revision);
    until("the events are staged", || async { revision() == Some(standby.source.revision()) }).await;
}

#[actix_rt::test]
async fn keys_keep_their_revisions_versions_and_leases() {
    let (standby, (id, ttl)) = (Standby::new().await, lease(5, 60));
    standby.source.set(|behavior| behavior.leases = [(id, ttl)].into());
    standby.source.put("a", "1");
    standby.source.put("gone", "1");
    standby.source.write([("a".into(), Some("2".into()))], Some(id));
    standby.source.delete("gone");
    standby.start().await.unwrap();
    standby.until_equal().await;
    assert_eq!(standby.leases(), [(id, ttl)].into());
    until("an event tells it", || async { standby.node.has_event("follow", EventKind::PhaseChanged) }).await;
}

#[actix_rt::test]
async fn an_unused_source_can_be_followed() {
    let standby = Standby::new().await;
    standby.start().await.unwrap();
    standby.until_equal().await;
    standby.source.put("a", "1");
    standby.until_equal().await;
}

#[actix_rt::test]
async fn a_restarted_actor_resumes_the_copy_after_its_last_page() {
    let standby = half_copied().await;
    standby.source.put("k00000", "later");
    until_amended(&standby).await;
    standby.node.inject("follow", ActorFault::Panic).await;
    until("it is restarted", || async { standby.node.restarts("follow").await == 1 }).await;
    standby.source.set(|behavior| behavior.pages_max = None);
    standby.until_equal().await;
    assert_eq!(
        standby.source.pages_sent(),
        [(2, "k00000".into()), (3, "k01000".into()), (3, "k02000".into())]
    );
}

#[actix_rt::test]
async fn a_copy_outlasts_compactions_and_restarts_and_reads_no_key_twice() {
    let (standby, (id, ttl)) = (half_copied().await, lease(5, 60));
    standby.source.set(|behavior| behavior.leases = [(id, ttl)].into());
    // More than an entry holds, on both sides of the last key that was read.
    standby.source.write(numbered(10..2_400, Some("new")), None);
    standby.source.write(numbered((5..15).chain(2_490..2_500), None), None);
    standby.source.write(numbered([7, 20, 2_600].into_iter(), Some("leased")), Some(id));
    until_amended(&standby).await;
    standby.source.compact();
    standby.source.set(|behavior| behavior.pages_max = Some(2));
    standby.until_status("the next page is staged", |status| status.copied_keys == Some(2_000)).await;
    standby.source.delete("k00020");
    until_amended(&standby).await;
    standby.source.compact();
    standby.node.inject("follow", ActorFault::Panic).await;
    until("it is restarted", || async { standby.node.restarts("follow").await == 1 }).await;
    standby.source.put("k01500", "after the restart");
    standby.source.set(|behavior| behavior.pages_max = None);
    standby.until_equal().await;
    assert_eq!(standby.leases(), [(id, ttl)].into());
    let first_keys: Vec<_> = standby.source.pages_sent().into_iter().map(|(_, key)| key).collect();
    assert_eq!(first_keys, ["k00000", "k01000", "k02000"]);
}

#[actix_rt::test]
async fn a_copy_is_not_continued_with_another_history() {
    let standby = half_copied().await;
    standby.source.put("k00001", "lost");
    until_amended(&standby).await;
    standby
        .while_cut_off(|source| {
            source.restore(2);
            source.put("k00002", "instead");
            source.put("later", "1");
            source.set(|behavior| behavior.pages_max = None);
        })
        .await;
    standby.until_equal().await;
}

#[actix_rt::test]
async fn after_a_compaction_the_old_keys_are_served_until_the_new_copy_is_complete() {
    let standby = Standby::new().await;
    standby.source.write(numbered((0..9_000).step_by(2), Some("old")), None);
    standby.start().await.unwrap();
    standby.until_equal().await;
    let (old, copied) = (standby.keys(), standby.node.fake.store.follow().copied_records);
    let all_keys = WatchRequest::new(KeySet::Range(KeyBounds::default()), None);
    let mut watch = watch(&standby.node.worker, all_keys, within(5_000)).await.unwrap();
    standby
        .while_cut_off(|source| {
            // More deletes in a row than an entry holds, also after the last key of the source.
            source.write(numbered((2_000..6_200).chain(8_900..9_000).step_by(2), None), None);
            source.write(numbered(1_000..2_000, Some("new")), None);
            source.compact();
            // The first page shows that the source was not restored.
            let sent = source.pages_sent().len();
            source.set(|behavior| behavior.pages_max = Some(sent + 2));
        })
        .await;
    standby.until_status("a page is staged", |status| status.copied_keys == Some(1_000)).await;
    assert_eq!((standby.status().phase, standby.keys()), (Phase::Copying, old));
    standby.source.set(|behavior| behavior.pages_max = None);
    standby.until_equal().await;
    assert_eq!(
        standby.node.fake.store.follow().copied_records - copied,
        2_100 + 50 + 1_000,
        "only differences"
    );
    assert!(
        matches!(watch.next().await, Err(ReadError::Refused(Refusal::Compacted { .. }))),
        "it missed events"
    );
}

#[actix_rt::test]
async fn a_key_beyond_the_limits_is_named_until_it_is_gone() {
    let (standby, long_key) = (Standby::new().await, "k".repeat(KEY_BYTES_MAX + 1));
    standby.source.put(&long_key, "1");
    standby.start().await.unwrap();
    standby.until_problem(Phase::Copying, "kk…\" of the source has 4097 bytes").await;
    standby.node.until_health("follow", Health::Degraded).await;
    standby.source.delete(&long_key);
    standby.until_equal().await;

    let before = standby.source.put("small", "1");
    standby.source.put("large", &"v".repeat(VALUE_BYTES_MAX + 1));
    standby.source.put("after", "1");
    standby.until_problem(Phase::Following, "\"large\" of the source has a value of 1001 bytes").await;
    assert_eq!(standby.status().revision, before);
    standby.source.put("large", &"v".repeat(VALUE_BYTES_MAX));
    standby.until_equal().await;
    standby.node.until_health("follow", Health::Healthy).await;
}

#[actix_rt::test]
async fn a_copy_is_committed_only_if_the_disk_has_room_for_it() {
    let budget = Arc::<DiskBudget>::default();
    let standby = Standby::with(Options { disk_budget: budget.clone(), ..options() }).await;
    // A standby may fill the reserve, as far as deletes may.
    set_free(&budget, RESERVE_BYTES * 3 / 8 + 1_000);
    standby.source.write(numbered(0..100, Some("v")), None);
    standby.start().await.unwrap();
    standby.until_problem(Phase::Copying, "free bytes to commit").await;
    set_free(&budget, RESERVE_BYTES + (1 << 20));
    standby.until_equal().await;
}
