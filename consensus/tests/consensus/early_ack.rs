//! Every node reports correctly whether a write with an early acknowledgement was committed or lost, and the number of such
//! writes is limited.

use std::sync::Arc;

use vaultdb_consensus::api::ProposeError;
use vaultdb_kit::clusters::{deadline, eventually, set, Cluster};
use vaultdb_kv::Command;
use vaultdb_kv::Consistency;
use vaultdb_storage::{CommitStatus, LogId};

async fn accept(cluster: &Cluster, node: usize, command: Arc<Command>) -> Result<LogId, ProposeError> {
    cluster.nodes[node].accept(vec![command], deadline(5_000)).await.pop().unwrap()
}

/// The commit status of an entry, as a linearizable read on a node sees it.
async fn commit_status(cluster: &Cluster, node: usize, entry: LogId) -> CommitStatus {
    cluster.nodes[node].read_barrier(&Consistency::Linearizable.into(), deadline(10_000)).await.unwrap();
    cluster.nodes[node].store().commit_status(entry)
}

/// Whichever node gets the write, and whichever is asked for its commit status.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accepted_writes_are_committed() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let id = accept(&cluster, leader, set("a", "1")).await.unwrap();
    let to = cluster.nodes[follower].leadership().leader.as_ref().unwrap().id;
    let commands = vec![set("b", "2"), set("c", "3")];
    let forwarded = cluster.nodes[follower].forward_accept(to, commands, deadline(5_000)).await;
    let ids: Vec<LogId> = forwarded.into_iter().map(Result::unwrap).collect();
    // The leader may have entries of its own in between: the one that ends a change of voters, say.
    assert!(id < ids[0] && ids[0] < ids[1], "{id:?} {ids:?}");
    let refused = accept(&cluster, follower, set("d", "4")).await;
    assert_eq!(refused, Err(ProposeError::NotLeader));
    for node in 0..3 {
        for id in std::iter::once(id).chain(ids.clone()) {
            eventually("committed", || {
                let status = cluster.nodes[node].store().commit_status(id);
                assert_ne!(status, CommitStatus::Lost);
                (status == CommitStatus::Committed).then_some(())
            })
            .await;
        }
        assert_eq!(cluster.read(node, "c", 5_000).await.unwrap().as_deref(), Some("3"));
    }
    cluster.stop().await;
}

/// A leader that is cut off accepts until its lease ends; what it accepted is lost once another leads, and
/// every node says so. The one that is cut off says pending, not more than it knows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accepted_writes_of_a_leader_that_is_cut_off_are_lost() {
    let cluster = Cluster::start(3).await;
    let old = cluster.leader().await;
    let kept = accept(&cluster, old, set("k", "kept")).await.unwrap();
    let rest = cluster.others(&[old]);
    while commit_status(&cluster, rest[0], kept).await != CommitStatus::Committed {}
    cluster.cut(&[old], &rest);
    let lost = accept(&cluster, old, set("k", "lost")).await.unwrap();
    assert_eq!(cluster.nodes[old].store().commit_status(lost), CommitStatus::Pending);
    cluster.put_among(&rest, "other", "new").await;
    for node in &rest {
        assert_eq!(commit_status(&cluster, *node, lost).await, CommitStatus::Lost, "node {node}");
    }
    assert_eq!(cluster.nodes[old].store().commit_status(lost), CommitStatus::Pending);
    cluster.heal();
    for node in 0..3 {
        assert_eq!(commit_status(&cluster, node, lost).await, CommitStatus::Lost, "node {node}");
        assert_eq!(commit_status(&cluster, node, kept).await, CommitStatus::Committed, "node {node}");
        assert_eq!(cluster.read(node, "k", 10_000).await.unwrap().as_deref(), Some("kept"));
    }
    cluster.stop().await;
}

/// Without a majority, a leader accepts writes up to a limit. It accepts more once the majority is back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsettled_writes_are_bounded() {
    let cluster = Cluster::start(3).await;
    let large = |i: usize| set(&format!("k{i}"), &"x".repeat(1 << 20));
    let batch: Vec<Arc<Command>> = (0..40).map(large).collect();
    let end = deadline(20_000);
    let outcomes = loop {
        assert!(std::time::Instant::now() < end, "no node stays leader for long enough");
        let leader = cluster.leader().await;
        cluster.cut(&[leader], &cluster.others(&[leader]));
        let outcomes = cluster.nodes[leader].accept(batch.clone(), deadline(5_000)).await;
        // On a busy machine, the leader may have noticed that it is alone.
        if outcomes[0] != Err(ProposeError::NotLeader) {
            break outcomes;
        }
        cluster.heal();
    };
    let accepted = outcomes.iter().take_while(|outcome| outcome.is_ok()).count();
    // Each takes one KiB more than its value.
    assert_eq!(accepted, 31);
    assert!(outcomes[accepted..].iter().all(|outcome| *outcome == Err(ProposeError::Overloaded)));
    cluster.heal();
    let end = deadline(20_000);
    loop {
        let leader = cluster.leader().await;
        match accept(&cluster, leader, large(0)).await {
            Ok(_) => break,
            Err(ProposeError::Overloaded | ProposeError::NotLeader) => {}
            Err(other) => panic!("{other}"),
        }
        assert!(std::time::Instant::now() < end, "never served again");
    }
    cluster.stop().await;
}
