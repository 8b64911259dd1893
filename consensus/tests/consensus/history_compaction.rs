//! The leader leaves the history to a client that compacts it regularly, as long as the disk has space.

use std::sync::Arc;

use vaultdb_consensus::HistoryOptions;
use vaultdb_kit::clusters::{deadline, eventually, Cluster, Plan};
use vaultdb_kit::disks::keep_room;
use vaultdb_kv::{unix_ms, ApplyResult, Command, Refusal};

const VALUE_BYTES: usize = 500_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_regular_client_keeps_its_history_across_restarts_until_the_disk_needs_the_space() {
    let plan = Plan {
        on_disk: true,
        tune: |raft| {
            raft.history =
                HistoryOptions { retention_ms: 0, revisions_min: 0, bytes_max: 1 << 16, ..raft.history }
        },
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with(3, plan).await;
    let all = [0, 1, 2];
    let oldest = |cluster: &Cluster| cluster.nodes[0].store().stats().oldest_revision;
    let is_regular = |cluster: &Cluster| {
        cluster.nodes[0].store().history_without_waiting().unwrap().is_compacted_by_client(unix_ms())
    };
    for _ in 0..3 {
        let revision = cluster.put_among(&all, "k", "v").await.applied.revision;
        eventually("the leader compacts", || (oldest(&cluster) == revision).then_some(())).await;
    }
    assert!(!is_regular(&cluster), "the leader is no client");

    // The client always comes too late at first.
    let (kept, patience) = (oldest(&cluster), deadline(20_000));
    while !is_regular(&cluster) {
        assert!(deadline(0) < patience);
        let late = vec![Arc::new(Command::Compact { revision: 1 })];
        let answer =
            cluster.nodes[cluster.leader().await].propose(late, deadline(0), patience).await.remove(0);
        let refused = ApplyResult::Refused(Refusal::Compacted { oldest: kept });
        assert!(answer.is_err() || answer.is_ok_and(|answer| answer.applied.result == refused));
    }
    for node in all {
        cluster.restart(node).await;
    }
    // The history may take half of the room, so 12 of these values stay.
    for disk in cluster.disk_budgets.values() {
        keep_room(disk, 24 * VALUE_BYTES as u64);
    }
    let mut last = 0;
    for _ in 0..20 {
        last = cluster.put_among(&all, "k", &"v".repeat(VALUE_BYTES)).await.applied.revision;
    }
    eventually("the disk needs the space", || (oldest(&cluster) > kept).then_some(())).await;
    // Without the client, only the last revision would stay.
    assert!(last - oldest(&cluster) >= 8, "{} of {last}", oldest(&cluster));
    cluster.stop().await;
}
