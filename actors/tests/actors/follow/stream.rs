//! The revisions after a copy.

use vaultdb_actors::follow::{SourceError, SourceEvent};
use vaultdb_actors::{ActorFault, HealthOptions, Options};
use vaultdb_kit::fake_node::FakeSource;
use vaultdb_kv::follow::Phase;
use vaultdb_kv::{Health, Interest, KeyEvent, Revision};

use super::standby::{lease, numbered, unreachable, Standby};
use crate::common::{options, until, within, Reaction};

/// Equal events also prove that no new copy was taken.
async fn until_same_events(standby: &Standby, first: Revision) {
    standby.until_equal().await;
    let (history, mut events, mut next) = (standby.node.fake.store.history().unwrap(), Vec::new(), first);
    while next <= history.span().current {
        let read = history.events(next, |_| Interest::Event).unwrap();
        let of_source = |KeyEvent { key, revision, after, .. }| SourceEvent {
            key: key.into(),
            revision,
            after,
            implicit_ttl: None,
        };
        events.extend(read.events.into_iter().map(of_source));
        next = read.next;
    }
    assert_eq!(
        events,
        Vec::from_iter(standby.source.events().into_iter().filter(|event| event.revision >= first))
    );
}

#[actix_rt::test]
async fn revisions_gather_while_an_entry_is_replicated() {
    let standby = Standby::following().await;
    let sent = standby.node.fake.commands_sent();
    for number in 0..500 {
        standby.source.put(&format!("k{}", number % 7), "v");
    }
    until_same_events(&standby, 3).await;
    assert!(standby.node.fake.commands_sent() - sent < 250);
}

#[actix_rt::test]
async fn a_large_revision_appears_at_once_with_its_events_in_order() {
    let standby = Standby::following().await;
    standby.node.fake.hold_batches();
    standby.source.write(numbered((0..4_500).rev(), Some("v")), None);
    standby.source.write(numbered(0..4_500, None), None);
    standby.source.put("small", "v");
    standby.node.fake.batch_permits.add_permits(2);
    until("a part is staged", || async {
        standby.node.fake.store.follow().staging().is_some_and(|it| it.parts == 1)
    })
    .await;
    assert_eq!(
        (standby.status().phase, standby.status().revision, standby.keys().len()),
        (Phase::Following, 3, 2)
    );
    standby.node.inject("follow", ActorFault::Panic).await;
    until("it is restarted", || async { standby.node.restarts("follow").await == 1 }).await;
    standby.node.fake.batch_permits.add_permits(1_000);
    until_same_events(&standby, 3).await;
}

#[actix_rt::test]
async fn a_large_revision_is_staged_as_sorted_until_its_order_breaks() {
    let standby = Standby::following().await;
    standby.node.fake.hold_batches();
    standby.source.write(numbered((1..12_500).chain([0]), Some("v")), None);
    standby.node.fake.batch_permits.add_permits(3);
    until("two sorted parts are staged", || async {
        standby.node.fake.store.follow().staging().is_some_and(|it| it.progress.keys == 12_000)
    })
    .await;
    standby.node.fake.batch_permits.add_permits(1_000);
    until_same_events(&standby, 3).await;
}

#[actix_rt::test]
async fn nothing_is_applied_twice_or_skipped_if_answers_are_lost() {
    let standby = Standby::following().await;
    standby.node.fake.react(None, Reaction::LoseAnswer);
    for _ in 0..3 {
        let revision = standby.source.put("a", "again");
        standby.until_status("it is applied", |status| status.revision == revision).await;
    }
    standby.node.fake.react(None, Reaction::Commit);
    until_same_events(&standby, 3).await;
}

#[actix_rt::test]
async fn only_the_leader_applies_but_every_node_knows_the_lag() {
    let health = HealthOptions { follow_lag_degraded: options().health.lag_degraded, ..options().health };
    let standby = Standby::with(Options { health, ..options() }).await;
    standby.start().await.unwrap();
    standby.until_equal().await;
    standby.until_status("there is no lag", |status| status.lag.is_some_and(|lag| lag.is_zero())).await;
    standby.node.fake.lead(Some(1));
    // The task that answers reads also ends the leader's work, at the latest before its second answer.
    for _ in 0..2 {
        standby.node.worker.read_barrier(Default::default(), within(5_000)).await.unwrap();
    }
    standby.source.put("a", "1");
    standby.source.put("a", "2");
    standby.until_status("it lags", |status| status.lag_revisions == Some(2)).await;
    standby.node.until_health("follow", Health::Degraded).await;
    assert_eq!((standby.status().revision, standby.status().source_revision), (1, Some(3)));
    standby.node.fake.lead(Some(0));
    until_same_events(&standby, 2).await;
    standby.node.until_health("follow", Health::Healthy).await;
}

#[actix_rt::test]
async fn a_silent_watch_is_replaced() {
    let standby = Standby::following().await;
    let opened = standby.source.watches_opened();
    standby.source.set(|behavior| behavior.dead_watches = opened);
    standby.source.put("c", "1");
    until_same_events(&standby, 3).await;
}

#[actix_rt::test]
async fn following_goes_on_with_any_member_and_after_refused_credentials() {
    let standby = Standby::new().await;
    standby.source.set(|behavior| behavior.failing_urls = [("one".into(), unreachable())].into());
    standby.start_from(&["one", "two"]).await.unwrap();
    standby.until_equal().await;
    standby
        .source
        .set(|behavior| behavior.failure = Some(SourceError::Refused { reason: "wrong password".into() }));
    standby.until_problem(Phase::Following, "two: wrong password").await;
    standby.until_status("the lag is unknown", |status| status.lag_revisions.is_none()).await;
    standby.source.put("a", "1");
    standby.source.set(|behavior| {
        (behavior.failure, behavior.failing_urls) = (None, [("two".into(), unreachable())].into());
    });
    until_same_events(&standby, 2).await;
}

#[actix_rt::test]
async fn a_gap_in_the_revisions_of_etcd_leads_to_a_new_copy() {
    let standby = Standby::following().await;
    standby.source.write([], None);
    standby.until_status("it lags", |status| status.lag_revisions == Some(1)).await;
    let revision = standby.source.put("c", "1");
    standby.until_equal().await;
    assert_eq!(standby.node.fake.store.follow().copied_at, revision);
}

#[actix_rt::test]
async fn vaultdb_has_revisions_without_events() {
    let standby = Standby::new().await;
    standby.source.set(|behavior| behavior.is_vaultdb = true);
    standby.start().await.unwrap();
    standby.until_equal().await;
    standby.source.write([], None);
    standby.until_equal().await;
    standby
        .while_cut_off(|source| {
            source.write([], None);
            source.put("a", "1");
        })
        .await;
    until_same_events(&standby, 2).await;
}

#[actix_rt::test]
async fn a_key_that_changes_twice_in_a_revision_is_copied() {
    let standby = Standby::following().await;
    standby.source.write([("a".into(), None), ("a".into(), Some("2".into()))], None);
    standby.until_equal().await;
    standby.source.put("c", "1");
    until_same_events(&standby, 5).await;
}

#[actix_rt::test]
async fn leases_come_and_go_with_those_of_the_source() {
    let (standby, used, unused, ended) =
        (Standby::following().await, lease(1, 60), lease(2, 90), lease(3, 5));
    standby.source.set(|behavior| behavior.leases = [used].into());
    standby.source.write([("c".into(), Some("1".into()))], Some(used.0));
    standby.source.write([("d".into(), Some("1".into()))], Some(ended.0));
    standby.until_equal().await;
    assert_eq!(standby.leases().get(&used.0), Some(&used.1));
    standby.source.write([("c".into(), None), ("d".into(), None)], None);
    standby.until_equal().await;
    standby.while_cut_off(|source| source.set(|behavior| behavior.leases = [unused].into())).await;
    until("the leases are swept", || async { standby.leases() == [unused].into() }).await;
    assert_eq!(standby.node.fake.store.leases().count(), 1);
}

#[actix_rt::test]
async fn another_source_halts_following_and_changes_no_key() {
    type Change = fn(&FakeSource);
    let changes: [(&str, Change); 6] = [
        ("belongs to cluster 9", |source| source.set(|behavior| behavior.cluster_id = 9)),
        ("follows this cluster", |source| source.set(|behavior| behavior.upstream = vec![8, 0xc])),
        ("went back from 3 to 2", |source| source.restore(2)),
        ("revision 3 now changes the key \"b\"", |source| rewrite(source, "b", Some("other"))),
        ("revision 3 now changes the key \"x\"", |source| rewrite(source, "x", None)),
        ("key \"b\" of revision 3 differs", |source| {
            rewrite(source, "b", Some("other"));
            source.compact();
        }),
    ];
    for (text, change) in changes {
        let standby = Standby::following().await;
        let keys = standby.keys();
        standby.while_cut_off(change).await;
        standby.until_problem(Phase::Halted, text).await;
        assert_eq!((standby.status().revision, standby.keys()), (3, keys));
        standby.node.until_health("follow", Health::Degraded).await;
    }
}

/// Replaces revision 3, and goes on.
fn rewrite(source: &FakeSource, key: &str, value: Option<&str>) {
    source.restore(2);
    source.write([(key.into(), value.map(str::to_owned))], None);
    source.put("c", "1");
}
