//! A cluster whose disks need longer for an fsync than an election timeout elects a leader, keeps it and accepts writes. A leader
//! that alone cannot apply entries hands over. A disk that fails leaves every write of a batch unknown.

use std::time::{Duration, Instant};

use vaultdb_consensus::api::ProposeError;
use vaultdb_consensus::Timing;
use vaultdb_kit::clusters::{deadline, eventually, set, Cluster, Plan};
use vaultdb_kv::FaultKind;

const TIMING: Timing =
    Timing { heartbeat_interval_ms: 50, election_timeout_ms_min: 400, election_timeout_ms_max: 800 };
/// Also longer than a leader waits for its disk before it looks for a successor with a faster one.
const FSYNC: Duration = Duration::from_millis(900);
const FAULT_MAX: Duration = Duration::from_secs(600);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_disks_elect_and_keep_a_leader() {
    let cluster = Cluster::start_with(3, Plan { timing: TIMING, on_disk: true, ..Plan::default() }).await;
    cluster.put_among(&[0, 1, 2], "k", "old").await;
    let old = cluster.leader().await;
    cluster.faults.inject(FaultKind::FsyncDelay { delay: FSYNC }, FAULT_MAX);
    let rest = cluster.others(&[old]);
    cluster.cut(&[old], &rest);
    let leader = cluster.leader_among(&rest).await;
    let term = cluster.nodes[leader].leadership().term;
    for value in ["new", "newer"] {
        cluster.put(leader, "k", value, 20_000).await.unwrap();
    }
    assert_eq!(cluster.leader_among(&rest).await, leader);
    assert_eq!(cluster.nodes[leader].leadership().term, term);
    cluster.faults.clear(None);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_cannot_apply_hands_over() {
    let cluster = Cluster::start(3).await;
    let old = cluster.leader().await;
    cluster.put_among(&[old], "k", "old").await;
    let (stall, rest) = (cluster.stall_apply(old).await, cluster.others(&[old]));
    assert!(cluster.put(old, "k", "unanswered", 100).await.is_err());
    eventually("it no longer leads", || (!cluster.nodes[old].leadership().is_local).then_some(())).await;
    cluster.put_among(&rest, "k", "new").await;
    drop(stall);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_fsync_during_a_batch_causes_no_panic() {
    let cluster = Cluster::start_with(1, Plan { on_disk: true, ..Plan::default() }).await;
    cluster.put_among(&[cluster.leader().await], "k", "old").await;
    cluster.faults.inject(FaultKind::FsyncFail, FAULT_MAX);
    let answers = cluster.nodes[0].propose(vec![set("k", "new"); 3], Instant::now(), deadline(20_000)).await;
    // A panic has a reason of its own.
    assert_eq!(answers[2], Err(ProposeError::Unknown { reason: "consensus stopped".into() }));
}
