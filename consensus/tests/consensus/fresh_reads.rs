//! After a write is acknowledged, no `linearizable` or `lease` read on any node returns an older value. Each test creates one of
//! the situations in which that is hardest.

use std::sync::Arc;
use std::time::{Duration, Instant};

use vaultdb_consensus::Timing;
use vaultdb_kit::clusters::reader::Reader;
use vaultdb_kit::clusters::{deadline, eventually, read_at, set, Cluster, Plan, PATIENCE};
use vaultdb_kv::{Command, Consistency, Freshness, Key};

/// A lease of 2.25 s: longer than a restart or a hand-over, even on a busy machine.
const LONG: Timing =
    Timing { heartbeat_interval_ms: 50, election_timeout_ms_min: 3_000, election_timeout_ms_max: 3_500 };
/// A node that asks for votes almost at once when it loses the leader.
const EAGER: Timing =
    Timing { heartbeat_interval_ms: 50, election_timeout_ms_min: 100, election_timeout_ms_max: 150 };

const CONFIRMED: [Consistency; 2] = [Consistency::Linearizable, Consistency::Lease];

fn growing_leases() -> [Timing; 3] {
    [1, 2, 4].map(|factor| Timing {
        election_timeout_ms_min: LONG.election_timeout_ms_min * factor,
        election_timeout_ms_max: LONG.election_timeout_ms_max * factor,
        ..LONG
    })
}

fn readers(cluster: &Cluster, nodes: &[usize]) -> Vec<Reader> {
    let levels =
        |node: &usize| CONFIRMED.map(|level| Reader::start(&cluster.nodes[*node], level.into(), "k"));
    nodes.iter().flat_map(levels).collect()
}

/// A leader is isolated during its lease. A follower that granted the lease restarts at once, and a candidate asks for its vote.
/// No other leader may acknowledge a write before the lease ends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_outlives_a_quick_restart_of_the_followers() {
    // On a busy machine, a restart may take longer than the lease. Then it says nothing, and a longer lease is tried.
    for timing in growing_leases() {
        if restart_during_the_lease(timing).await {
            return;
        }
    }
    panic!("no lease outlived the restart");
}

/// Returns false if the lease ended before the follower was back.
async fn restart_during_the_lease(timing: Timing) -> bool {
    let (old, voter, candidate) = (0, 1, 2);
    let mut cluster = Cluster::start_with(2, Plan { timing, on_disk: true, ..Plan::default() }).await;
    cluster.plan.timing = EAGER;
    cluster.join("node2").await;
    cluster.wait_voters(3).await;
    assert_eq!(cluster.leader().await, old);
    cluster.put(old, "k", "old", 5_000).await.unwrap();
    for node in [voter, candidate] {
        assert_eq!(cluster.read(node, "k", 5_000).await.unwrap().as_deref(), Some("old"));
    }

    // From now on the candidate asks for votes, but the voter still hears from the leader.
    cluster.cut(&[old], &[candidate]);
    let reader = Reader::start(&cluster.nodes[old], Consistency::Lease.into(), "k");
    reader.wait_value("old", Instant::now()).await;
    cluster.cut(&[old], &[voter]);
    let lease_end = Instant::now() + timing.read_lease();
    cluster.plan.timing = timing;
    cluster.restart(voter).await;
    // The leader reaches nobody: a read that it still answers shows that the lease has outlived the restart.
    let restarted = Instant::now();
    let outlived = eventually("a read, or the end of the lease", || {
        let read = reader.has_read("old", restarted);
        (read || Instant::now() > lease_end).then_some(read)
    });
    if !outlived.await {
        cluster.stop().await;
        return false;
    }

    cluster.put_among(&[voter, candidate], "k", "new").await;
    let acked = Instant::now();
    reader.wait_count(20, acked).await;
    cluster.heal();
    reader.wait_value("new", acked).await;
    let (_, refused) = reader.verify("new", acked).await;
    assert!(refused >= 20, "{refused}");
    cluster.stop().await;
    true
}

/// The old leader is isolated, alone or with a follower that still reads through it, while the others elect a new one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_answers_the_new_value_or_nothing() {
    for company in [0, 1] {
        let cluster = Cluster::start(5).await;
        let old = cluster.leader().await;
        cluster.put(old, "k", "old", 5_000).await.unwrap();
        let others = cluster.others(&[old]);
        let (with_it, rest) = others.split_at(company);
        let minority: Vec<usize> = std::iter::once(old).chain(with_it.iter().copied()).collect();
        let readers = readers(&cluster, &minority);
        for reader in &readers {
            reader.wait_value("old", Instant::now()).await;
        }
        cluster.cut(&minority, rest);
        cluster.put_among(rest, "k", "new").await;
        let acked = Instant::now();
        for reader in &readers {
            reader.wait_count(20, acked).await;
        }
        cluster.heal();
        for reader in &readers {
            reader.wait_value("new", acked).await;
        }
        for reader in readers {
            let (_, refused) = reader.verify("new", acked).await;
            assert!(refused > 0, "cut off and never refused");
        }
        cluster.stop().await;
    }
}

/// An isolated leader gets the answers to its last append after the others have elected a new one. They must not count
/// as answers to later heartbeats.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_answers_confirm_no_read() {
    let cluster = Cluster::start(3).await;
    for round in 0..5 {
        let (old_value, new_value) = (format!("old {round}"), format!("new {round}"));
        let old = cluster.leader().await;
        let rest = cluster.others(&[old]);
        cluster.put(old, "k", &old_value, 5_000).await.unwrap();
        for node in &rest {
            cluster.mute(*node, old);
        }
        let leader = cluster.nodes[old].clone();
        let write = async move { leader.propose(vec![set("x", "1")], Instant::now(), deadline(5_000)).await };
        let before = cluster.nodes[old].status().last_log;
        let write = tokio::spawn(write);
        eventually("the followers have the append", || {
            rest.iter().all(|node| cluster.nodes[*node].status().last_log > before).then_some(())
        })
        .await;
        for node in &rest {
            cluster.mute(old, *node);
        }
        cluster.put_among(&rest, "k", &new_value).await;
        let acked = Instant::now();
        let readers = readers(&cluster, &[old]);
        for reader in &readers {
            reader.wait_count(2, acked).await;
        }
        for node in &rest {
            cluster.unmute(*node, old);
        }
        for reader in &readers {
            reader.wait_count(10, acked).await;
        }
        cluster.heal();
        for reader in readers {
            reader.wait_value(&new_value, acked).await;
            reader.verify(&new_value, acked).await;
        }
        drop(write.await);
    }
    cluster.stop().await;
}

/// The lease would last much longer, and the old leader does not learn of its successor.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_ends_with_the_handover() {
    for timing in growing_leases() {
        if hand_over_during_the_lease(timing).await {
            return;
        }
    }
    panic!("no lease outlived the handover");
}

/// Returns false if the machine was so slow that the lease was over anyway.
async fn hand_over_during_the_lease(timing: Timing) -> bool {
    let cluster = Cluster::start_with(3, Plan { timing, ..Plan::default() }).await;
    let old = cluster.leader().await;
    let rest = cluster.others(&[old]);
    cluster.put(old, "k", "old", 5_000).await.unwrap();
    let readers = readers(&cluster, &[old]);
    for reader in &readers {
        reader.wait_value("old", Instant::now()).await;
    }
    // Its messages still arrive, but it gets none.
    let muted = Instant::now();
    for node in &rest {
        cluster.mute(*node, old);
    }
    let (leader, successor) = (cluster.nodes[old].clone(), cluster.nodes[rest[0]].status().node.name);
    let asked = tokio::spawn(async move { leader.transfer_leader(Some(successor), deadline(10_000)).await });
    // Again while the successor, which has just been elected, still waits for a quorum to confirm it.
    cluster.put_among(&rest, "k", "new").await;
    let acked = Instant::now();
    for reader in &readers {
        reader.wait_count(5, acked).await;
    }
    // Its last confirmation was sent at most two heartbeats before it was muted.
    let lease_end = muted + timing.read_lease() - Duration::from_millis(2 * timing.heartbeat_interval_ms);
    let still_leads = cluster.nodes[old].leadership().is_local;
    if Instant::now() >= lease_end {
        cluster.stop().await;
        return false;
    }
    assert!(still_leads, "it knows already that another leads");
    cluster.heal();
    for reader in &readers {
        reader.wait_value("new", acked).await;
    }
    for reader in readers {
        reader.verify("new", acked).await;
    }
    asked.await.unwrap().unwrap();
    cluster.stop().await;
    true
}

const HOT_KEYS: usize = 20;

/// A follower that has old values and deleted keys in its cache catches up by a snapshot.
async fn reads_after_an_installation(on_disk: bool) {
    let plan = Plan { snapshot_logs_since_last: 50, on_disk, ..Plan::default() };
    let cluster = Cluster::start_with(3, plan).await;
    let leader = cluster.leader().await;
    let rest = cluster.others(&[leader]);
    let away = rest[0];
    for key in 0..HOT_KEYS {
        cluster.put(leader, &format!("k{key}"), "old", 5_000).await.unwrap();
    }
    for key in 0..HOT_KEYS {
        let read = cluster.read(away, &format!("k{key}"), 5_000).await;
        assert_eq!(read.unwrap().as_deref(), Some("old"));
        // The second read is a cache hit, so the value is certainly in the cache.
        cluster.read_stale(away, &format!("k{key}"));
    }
    let cached = cluster.nodes[away].store().stats().cache;
    assert!(cached.entries >= HOT_KEYS as u64 && cached.hits >= HOT_KEYS as u64, "{cached:?}");

    cluster.cut(&[away], &cluster.others(&[away]));
    for key in 1..HOT_KEYS {
        cluster.put(leader, &format!("k{key}"), "new", 5_000).await.unwrap();
    }
    let deleted = Command::Delete { key: Key::new("k0").unwrap() };
    cluster.nodes[leader]
        .propose(vec![Arc::new(deleted)], Instant::now(), deadline(5_000))
        .await
        .remove(0)
        .unwrap();
    let behind = cluster.nodes[away].status().last_log;
    let mut revision = 0;
    let end = deadline(PATIENCE.as_millis() as u64);
    // Once the leader has purged these entries, the follower needs a snapshot.
    while cluster.nodes[leader].status().purged <= behind {
        assert!(Instant::now() < end, "the log is never purged");
        revision = cluster.put(leader, "filler", "v", 5_000).await.unwrap().applied.revision;
    }
    let known = Freshness { min_revision: Some(revision), ..Consistency::Stale.into() };
    cluster.heal();
    for wanted in [Consistency::Lease.into(), Consistency::Linearizable.into(), known] {
        for key in 0..HOT_KEYS {
            let expected = (key > 0).then_some("new");
            let read = read_at(&cluster.nodes[away], wanted, &format!("k{key}"), 10_000).await;
            assert_eq!(read.unwrap().as_deref(), expected, "k{key} {wanted:?}");
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_stale_reads_after_a_snapshot_in_memory() {
    reads_after_an_installation(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_stale_reads_after_a_snapshot_on_disk() {
    reads_after_an_installation(true).await;
}

/// The leader turns to some followers first, for entries and for confirmations. It must not depend on them.
#[tokio::test]
async fn any_majority_serves_writes_and_reads() {
    let cluster = Cluster::start(5).await;
    for silent in [[0, 1], [2, 3], [4, 0], [1, 2], [3, 4]] {
        let leader = cluster.leader().await;
        // They still hear the leader, so nothing but their silence tells it.
        silent.iter().filter(|node| **node != leader).for_each(|node| cluster.mute(*node, leader));
        for value in (0..10).map(|number| format!("{silent:?} {number}")) {
            cluster.put(leader, "k", &value, 4_000).await.unwrap();
            assert_eq!(cluster.read(leader, "k", 4_000).await, Ok(Some(value)));
        }
        cluster.heal();
    }
    cluster.stop().await;
}
