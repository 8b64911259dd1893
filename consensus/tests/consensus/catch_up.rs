//! Members that are slow or new catch up, however fast the log grows, and the log stays short.

use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use vaultdb_consensus::RaftOptions;
use vaultdb_kit::clusters::{eventually, Cluster, Plan};
use vaultdb_kit::disks::{keep_free, RESERVE_BYTES};
use vaultdb_kv::transaction::{Operation, Txn};
use vaultdb_kv::{Command, ConditionalWrite, FaultKind, Key, KeySet, Write};

/// Returns log entries of about this many kilobytes each. They delete an absent key, which adds no history, so snapshots keep their size.
fn deletes(count: usize, kilobytes: usize) -> Vec<Arc<Command>> {
    let keys = KeySet::One(Key::new("k".repeat(1_000)).unwrap());
    let success = vec![Operation::Delete { keys, with_before: false }; kilobytes];
    let txn = Write::Txn(Arc::new(Txn { compare: vec![], success, failure: vec![] }));
    let entry = Arc::new(Command::ConditionalWrite(Box::new(ConditionalWrite::new(txn, vec![], None))));
    vec![entry; count]
}

/// Grows the log until `done` is ready.
async fn write_until(
    cluster: &Cluster,
    via: &[usize],
    batch: &[Arc<Command>],
    pause: Duration,
    done: impl Future,
) {
    let writes = async {
        // Only the leader among them accepts it.
        for node in via.iter().cycle() {
            let now = Instant::now();
            cluster.nodes[*node].propose(batch.to_vec(), now, now + Duration::from_secs(5)).await;
            tokio::time::sleep(pause).await;
        }
        std::future::pending::<Infallible>().await
    };
    tokio::select! {
        _ = done => {}
        never = writes => match never {},
    }
}

fn send_one_by_one(raft: &mut RaftOptions) {
    (raft.append_entries_max, raft.appends_in_flight_max) = (1, 1);
}

/// The link to a follower is slow, so that it lacks more and more entries, but it answers each append in time.
async fn check_slow_follower_gets_a_snapshot(tune: fn(&mut RaftOptions), disks_are_full: bool) {
    let plan = Plan { snapshot_logs_since_last: 50, tune, ..Plan::default() };
    let cluster = Cluster::start_with(3, plan).await;
    let leader = cluster.leader().await;
    let [slow, fast] = cluster.others(&[leader])[..] else { panic!("two others") };
    let name = |node: usize| cluster.nodes[node].status().node.name;
    // On all nodes, or the leader would hand over to one with space.
    if disks_are_full {
        cluster.disk_budgets.values().for_each(|disk| keep_free(disk, RESERVE_BYTES));
    }
    let fault = FaultKind::PeerDelay { peer: Some(name(slow)), delay: Duration::from_millis(500) };
    cluster.faults.inject(fault, Duration::from_secs(60)).unwrap();
    let replaced = eventually("it gets a snapshot instead", || {
        (cluster.nodes[slow].status().transfer_totals.installed > 0).then_some(())
    });
    // The link passes two entries a second. On a full disk, the follower must fall behind by 10 MiB, and each entry takes a round trip
    // to the other follower. So the entries are large, or a busy machine would not write enough in time.
    // The pause limits the memory that the logs take if they are never purged.
    write_until(&cluster, &[leader, fast], &deletes(4, 128), Duration::from_millis(25), replaced).await;
    cluster.faults.clear(None);
    cluster.put_among(&[leader, fast], "last", "v").await;
    assert_eq!(cluster.read(slow, "last", 5_000).await.unwrap().as_deref(), Some("v"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_is_purged_past_a_slow_follower() {
    let tune = |raft: &mut RaftOptions| {
        send_one_by_one(raft);
        raft.snapshot_bytes_since_last = 64 << 10;
        raft.snapshot_bytes_to_keep = 16 << 10;
    };
    check_slow_follower_gets_a_snapshot(tune, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disk_keeps_little_log_for_a_slow_follower() {
    check_slow_follower_gets_a_snapshot(send_one_by_one, true).await;
}

/// At the configured rate, the log after the snapshot would be gone before the snapshot is there, again and again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_node_catches_up_although_the_log_grows_faster_than_snapshots_are_sent() {
    let plan = Plan {
        snapshot_logs_since_last: 100,
        tune: |raft| {
            raft.snapshot_bytes_since_last = 1 << 20;
            raft.snapshot_bytes_to_keep = 512 << 10;
            raft.snapshot_bytes_per_second_max = 128 << 10;
            // It becomes a voter only once it follows closely.
            raft.autopilot.trailing_entries_max = 20;
        },
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with(1, plan).await;
    for i in 0..200 {
        cluster.put_among(&[0], &format!("filler{i}"), &"v".repeat(10 << 10)).await;
    }
    eventually("the log is purged", || (cluster.nodes[0].status().purged > 0).then_some(())).await;
    cluster.join("node1").await;
    let caught_up = cluster.wait_voters(2);
    write_until(&cluster, &[0], &deletes(8, 1), Duration::from_millis(10), caught_up).await;
    cluster.stop().await;
}
