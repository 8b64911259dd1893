//! What a promotion waits for, what it has compared before, and what it reports afterwards.

use std::time::Duration;

use tokio::time::sleep;
use vaultdb_actors::follow::{self, FollowError, Promotion};
use vaultdb_kv::follow::Phase;
use vaultdb_kv::limits::TTL_SECONDS_MAX;
use vaultdb_kv::{Health, LeaseId};

use super::control::{assert_conflict, promote};
use super::standby::{lease, numbered, unreachable, Standby};
use crate::common::{until, within};

async fn promote_after(standby: &Standby, writer_period: Duration) -> Result<Promotion, FollowError> {
    follow::promote(&standby.node.worker, false, writer_period, within(30_000)).await
}

/// Promotes while the source does `step` again and again.
async fn promote_beside(
    standby: &Standby,
    writer_period: Duration,
    pause: Duration,
    mut step: impl FnMut(),
) -> Result<Promotion, FollowError> {
    let steps = async {
        loop {
            sleep(pause).await;
            step();
        }
    };
    tokio::select! {
        promoted = promote_after(standby, writer_period) => promoted,
        never = steps => never,
    }
}

fn write_leased(standby: &Standby, number: usize, value: Option<&str>) {
    standby.source.write(numbered(number..number + 1, value), LeaseId::new(number as i64));
}

#[actix_rt::test]
async fn a_slow_writer_is_noticed_even_if_it_last_wrote_before_the_copy() {
    let standby = Standby::new().await;
    standby.source.put("heartbeat", "1");
    standby.start().await.unwrap();
    standby.until_equal().await;
    for _ in 0..2 {
        let write = || _ = standby.source.put("heartbeat", "1");
        let refused = promote_beside(&standby, follow::WRITER_PERIOD, Duration::from_secs(2), write).await;
        assert_conflict(&refused, "changes the key \"heartbeat\". Stop its writers");
    }
}

#[actix_rt::test]
async fn expiring_leases_do_not_block_a_promotion_but_deletes_by_clients_do() {
    const SESSIONS: usize = 1_000;
    let standby = Standby::following().await;
    standby.source.set(|behavior| behavior.leases = (1..=SESSIONS).map(|id| lease(id as i64, 60)).collect());
    (1..=SESSIONS).for_each(|number| write_leased(&standby, number, Some("v")));
    standby.until_equal().await;
    let (mut numbers, pause) = (1..=SESSIONS, Duration::from_millis(50));
    let delete = || write_leased(&standby, numbers.next().unwrap(), None);
    assert_conflict(
        &promote_beside(&standby, follow::WRITER_PERIOD, pause, delete).await,
        "still written to",
    );

    let expire = || {
        let number = numbers.next().unwrap();
        standby.source.set(|behavior| _ = behavior.leases.remove(&lease(number as i64, 60).0));
        write_leased(&standby, number, None);
    };
    let promotion = promote_beside(&standby, Duration::ZERO, pause, expire).await.unwrap();
    let (ours, theirs) = (standby.keys(), standby.source.keys());
    assert_eq!(promotion.compared_keys, Some(ours.len() as u64));
    assert!(theirs.iter().all(|(key, record)| ours.get(key) == Some(record)));
    let mut ids = theirs.values().filter_map(|record| record.lease);
    let leases = standby.leases();
    assert!(ids.all(|id| leases[&id].seconds() == 60));
    assert!(leases.values().all(|ttl| ttl.seconds() == 60), "no expired lease is taken for an orphan");
}

#[actix_rt::test]
async fn keys_whose_lease_the_source_has_lost_outlive_a_promotion() {
    for force in [false, true] {
        let (standby, orphan) = (Standby::new().await, lease(5, TTL_SECONDS_MAX));
        write_leased(&standby, 5, Some("v"));
        standby.start().await.unwrap();
        until("the lease is kept", || async { standby.leases() == [orphan].into() }).await;
        standby.until_equal().await;
        promote(&standby, force).await.unwrap();
        assert_eq!((standby.leases(), standby.keys().len()), ([orphan].into(), 1));
    }
}

#[actix_rt::test]
async fn a_forced_promotion_keeps_the_keys_whose_next_write_has_not_arrived() {
    let standby = Standby::new().await;
    let [copied, replaced, streamed, unused] = [1, 2, 3, 4].map(|id| lease(id, 3_600));
    standby.source.set(|behavior| behavior.is_vaultdb = true);
    standby.source.set(|behavior| behavior.leases = [copied].into());
    write_leased(&standby, 1, Some("v"));
    standby.start().await.unwrap();
    standby.until_equal().await;
    for (id, ttl) in [replaced, streamed] {
        standby.source.put_with_ttl("session", id, ttl);
    }
    standby.until_equal().await;

    // The source writes both keys again, which ends their leases. The standby's next comparison of leases finds only that.
    standby.source.set(|behavior| behavior.watches_hang = true);
    standby.source.put("session", "permanent");
    standby.source.write(numbered(1..2, Some("permanent")), None);
    standby.source.set(|behavior| behavior.leases = [unused].into());
    until("the leases are compared", || async { standby.leases().contains_key(&unused.0) }).await;
    promote(&standby, true).await.unwrap();
    assert_eq!(standby.leases(), [copied, streamed, unused].into());
}

#[actix_rt::test]
async fn a_promotion_reads_no_keys_that_were_compared_in_the_background() {
    let standby = Standby::following().await;
    standby.source.write(numbered(0..3_500, Some("v")), None);
    standby.until_status("all keys are compared", |status| status.compared == Some(true)).await;
    standby.source.put("later", "1");
    let sent = standby.source.pages_sent().len();
    assert_eq!(promote(&standby, false).await.unwrap().compared_keys, Some(3_503));
    assert_eq!(standby.source.pages_sent().len(), sent + 1, "one page has the number of keys");
}

#[actix_rt::test]
async fn the_comparison_outlasts_requests_and_compactions() {
    let standby = Standby::following().await;
    standby.source.write(numbered(0..3_500, Some("v")), None);
    standby.until_equal().await;
    let sent = standby.source.pages_sent().len();
    standby.source.set(|behavior| behavior.pages_max = Some(sent + 2));
    while standby.source.pages_sent().len() < sent + 2 {
        let late = follow::promote(&standby.node.worker, false, Duration::ZERO, within(1_000)).await;
        assert_conflict(&late, "ask this node again");
    }
    standby.source.put("a", "2");
    standby.until_equal().await;
    standby.source.compact();
    standby.source.set(|behavior| behavior.pages_max = None);
    assert_eq!(promote(&standby, false).await.unwrap().compared_keys, Some(3_502));
    assert_ne!(standby.source.pages_sent()[sent + 2].1, "a");
}

#[actix_rt::test]
async fn a_difference_that_the_watch_does_not_show_halts_following() {
    for is_restarted in [true, false] {
        let standby = Standby::following().await;
        standby.until_status("all keys are compared", |status| status.compared == Some(true)).await;
        standby.source.set(|behavior| behavior.watches_hang = true);
        let mut changes = vec![("b".into(), Some("other".into()))];
        if is_restarted {
            standby.source.set(|behavior| behavior.failure = Some(unreachable()));
            standby.until_status("the result is discarded", |status| status.compared == Some(false)).await;
        } else {
            changes.push(("c".into(), Some("1".into())));
        }
        standby.source.restore(2);
        standby.source.write(changes, None);
        standby.source.set(|behavior| behavior.failure = None);
        promote(&standby, false).await.unwrap_err();
        standby.until_problem(Phase::Halted, "restored").await;
    }
}

#[actix_rt::test]
async fn a_write_to_the_former_source_is_reported_but_an_expiry_is_not() {
    for (force, value) in [(false, None), (true, Some("2".to_owned()))] {
        let standby = Standby::following().await;
        standby.source.set(|behavior| behavior.leases = [lease(1, 60)].into());
        write_leased(&standby, 1, Some("v"));
        standby.until_equal().await;
        promote(&standby, force).await.unwrap();
        standby.source.set(|behavior| behavior.failure = Some(unreachable()));
        write_leased(&standby, 1, None);
        standby.source.write([("a".into(), value)], None);
        standby.source.set(|behavior| behavior.failure = None);
        standby.until_problem(Phase::None, "its revision 6 changes the key \"a\"").await;
        standby.node.until_health("follow", Health::Degraded).await;
    }
}
