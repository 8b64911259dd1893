//! A node whose disk is full refuses changes of keys before they reach consensus, says why, and resumes by itself.

use std::sync::Arc;
use std::time::Duration;

use vaultdb_actors::{EventKind, JoinRequest, Options, ProposeError, SpaceOptions};
use vaultdb_kv::disk::DiskSettings;
use vaultdb_kv::{
    Command, DiskBudget, DiskState, FaultKind, Faults, Freshness, Health, MemberAddr, Shortage, WriteError,
};

use crate::common::{key, options, set, until, within, Reaction, TestNode};

const BALLAST_BYTES: u64 = 64 * 1024;
const RESERVE_BYTES: u64 = 8 * BALLAST_BYTES;
const RESUME_BYTES: u64 = RESERVE_BYTES / 4 * 5;
const LONG: Duration = Duration::from_secs(60);

/// The needed space includes the headroom of the store, which is small.
fn assert_out_of_space(error: WriteError) {
    let WriteError::OutOfSpace(shortage) = error else { panic!("{error:?}") };
    assert_eq!(shortage.node, "node0");
    assert_eq!(shortage.free_bytes, 0);
    assert!((RESUME_BYTES..=RESUME_BYTES + BALLAST_BYTES).contains(&shortage.needed_bytes), "{shortage}");
}

#[actix::test]
async fn a_full_disk_pauses_the_node_and_leaves_its_ballast() {
    let dir = tempfile::tempdir().unwrap();
    let ballast_bytes = || std::fs::metadata(dir.path().join("ballast")).ok().map(|file| file.len());
    let faults = Arc::new(Faults::default());
    let disk_budget = Arc::new(DiskBudget::new("node0", faults.clone()));
    // The threshold is so low that only the fault reaches it.
    let settings =
        DiskSettings { free_bytes_min: RESERVE_BYTES, ballast_bytes: BALLAST_BYTES, quota_bytes: None };
    let space = SpaceOptions::new(dir.path().to_owned(), settings);
    let space = Some(SpaceOptions { interval: Duration::from_millis(5), ..space });
    let node = TestNode::start(Options { space, disk_budget, ..options() }).await;
    assert_eq!(ballast_bytes(), Some(BALLAST_BYTES));
    node.write("k").await;
    let sent = node.fake.batches_sent();

    let fault = faults.inject(FaultKind::DiskFull, LONG);
    node.until_health("disk", Health::Failed).await;
    assert_out_of_space(node.worker.submit(set("k"), within(5_000)).await.unwrap_err());
    assert_out_of_space(node.worker.accept(set("k"), within(5_000)).await.unwrap_err());
    let delete = Command::Delete { key: key("k") };
    assert_out_of_space(node.worker.submit(delete, within(5_000)).await.unwrap_err());
    assert_eq!(node.fake.batches_sent(), sent, "refused before consensus");
    let read = node.worker.read(key("k"), Freshness::default(), within(5_000)).await.unwrap();
    assert!(read.found.is_some());
    let new_node = JoinRequest {
        name: "n".into(),
        addr: MemberAddr::default(),
        instance: None,
        stays_learner: false,
        versions: None,
    };
    node.worker.join(new_node, within(5_000)).await.unwrap();

    assert_eq!(ballast_bytes(), Some(BALLAST_BYTES));
    let (_, reason) = node.health("disk").await;
    assert!(reason.starts_with("paused: ") && reason.contains("until 160.0 KiB are; remove"), "{reason}");
    assert_eq!(node.worker.status().await.disk.unwrap().state, DiskState::Paused);

    faults.clear(fault);
    until("data is accepted again", || async { node.worker.submit(set("k"), within(5_000)).await.is_ok() })
        .await;
    until("it has recovered", || async {
        node.events().iter().any(|event| event.component == "disk" && event.what == EventKind::Recovered)
    })
    .await;
    // The monitor builds its report once per tick, so the report may be older than the event.
    node.until_health("disk", Health::Healthy).await;
    let events = node.events().into_iter().filter(|event| event.component == "disk").map(|event| event.what);
    let expected = [EventKind::ReadOnly, EventKind::Failed, EventKind::Recovered];
    assert_eq!(events.collect::<Vec<_>>(), expected);
}

/// The caller learns which node has no space, and the write is not repeated.
#[actix::test]
async fn the_leader_refuses_for_a_follower() {
    let node = TestNode::start(options()).await;
    node.fake.lead(Some(7));
    let shortage = Shortage { node: "node7".into(), free_bytes: 1, needed_bytes: 2 };
    node.fake.react(Some(7), Reaction::Refuse(ProposeError::OutOfSpace(shortage.clone())));
    let refusal = WriteError::OutOfSpace(shortage);
    assert_eq!(node.worker.submit(set("k"), within(5_000)).await, Err(refusal.clone()));
    assert_eq!(node.worker.accept(set("k"), within(5_000)).await, Err(refusal));
    assert_eq!(node.fake.batches_sent(), 2, "sent once each");
}

#[actix::test]
async fn a_node_in_memory_has_no_disk() {
    let faults = Arc::new(Faults::default());
    let disk_budget = Arc::new(DiskBudget::new("node0", faults.clone()));
    let node = TestNode::start(Options { disk_budget, ..options() }).await;
    faults.inject(FaultKind::DiskFull, LONG);
    node.write("k").await;
    let status = node.worker.status().await;
    assert_eq!(status.disk, None);
    assert!(status.health.components.iter().all(|component| component.name != "disk"));
}
