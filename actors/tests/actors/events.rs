//! Events about the cluster are recorded once, and can be read while the supervisor hangs.

use std::time::Duration;

use tokio::time::timeout;
use vaultdb_actors::{ActorFault, EventKind, ProposeError};

use crate::common::{options, set, until, within, Reaction, TestNode};

/// Shorter than what makes the process exit.
const HANG: Duration = Duration::from_secs(1);

fn details(node: &TestNode, what: EventKind) -> Vec<String> {
    let events = node.events().into_iter().filter(|event| event.what == what);
    events.inspect(|event| assert_eq!(event.component, "cluster")).map(|event| event.detail).collect()
}

#[actix::test]
async fn leader_changes_are_recorded_once() {
    let node = TestNode::start(options()).await;
    let recorded = |count| details(&node, EventKind::LeaderChanged).len() >= count;
    until("the first leader", || async { recorded(1) }).await;
    node.fake.lead(None);
    node.fake.lead(Some(1));
    until("another leader", || async { recorded(2) }).await;
    node.fake.lead(Some(1));
    until("the same leader in a new term", || async { recorded(3) }).await;
    node.inject("health", ActorFault::Panic).await;
    until("the health monitor restarts", || async { node.restarts("health").await == 1 }).await;
    node.fake.lead(Some(0));
    until("recorded by the new monitor", || async { recorded(4) }).await;
    assert_eq!(
        details(&node, EventKind::LeaderChanged),
        [
            "node0 leads in term 1",
            "leadership moved from node0 to node1 in term 3",
            "node1 leads again, now in term 4",
            "leadership moved from node1 to node0 in term 5",
        ]
    );
    node.system.shutdown().await;
}

#[actix::test]
async fn unreachable_peers_are_recorded_once() {
    let node = TestNode::start(options()).await;
    let count = |what| details(&node, what).len();
    node.fake.set(|fake| fake.peer_unreachable = true);
    until("the peer is unreachable", || async { count(EventKind::PeerUnreachable) == 1 }).await;
    assert_eq!(count(EventKind::PeerBack), 0);
    node.fake.set(|fake| fake.peer_unreachable = false);
    until("the peer is back", || async { count(EventKind::PeerBack) == 1 }).await;
    let back = &details(&node, EventKind::PeerBack)[0];
    assert!(back.starts_with("node1 is reachable again after "), "{back}");
    assert_eq!(details(&node, EventKind::PeerUnreachable), ["node1 is unreachable"]);
    node.system.shutdown().await;
}

#[actix::test]
async fn readers_are_woken_while_the_supervisor_hangs() {
    let node = TestNode::start(options()).await;
    node.inject("supervisor", ActorFault::Hang(HANG)).await;
    let mut last_seq = node.worker.events().subscribe();
    node.fake.lead(Some(1));
    let is_recorded =
        |_: &u64| details(&node, EventKind::LeaderChanged).iter().any(|detail| detail.contains("to node1"));
    assert!(timeout(HANG / 2, last_seq.wait_for(is_recorded)).await.is_ok());
    node.system.shutdown().await;
}

/// Counters never decrease when the dispatcher is restarted, and are known while it hangs.
#[actix::test]
async fn counters_outlive_the_dispatcher() {
    let node = TestNode::start(options()).await;
    let totals = || async { node.worker.status().await.replication_totals };
    node.fake.react(None, Reaction::Refuse(ProposeError::Overloaded));
    assert!(node.worker.submit(set("a"), within(5_000)).await.is_err());
    node.fake.react(None, Reaction::Commit);
    node.write("a").await;
    node.fake.lead(None);
    tokio::task::yield_now().await;
    node.fake.lead(Some(0));
    until("the change is counted", || async { totals().await.leader_changes > 0 }).await;
    assert_eq!(totals().await.leader_changes, 1);
    let before = totals().await;
    assert_eq!((before.committed, before.failed), (1, 1));

    node.inject("dispatcher", ActorFault::Panic).await;
    until("it is restarted", || async { node.restarts("dispatcher").await == 1 }).await;
    assert_eq!(totals().await, before);
    node.write("a").await;
    assert_eq!(totals().await.committed, 2);

    node.inject("dispatcher", ActorFault::Hang(HANG)).await;
    until("it hangs", || async {
        let status = node.worker.status().await;
        assert_eq!(status.replication_totals.committed, 2);
        status.replication.is_none()
    })
    .await;
    until("it answers again", || async { node.worker.status().await.replication.is_some() }).await;
    node.system.shutdown().await;
}
