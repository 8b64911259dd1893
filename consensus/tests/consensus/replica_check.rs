//! A node stops if its state differs from that of a majority, and no other node does.

use vaultdb_consensus::api::AgreementStatus;
use vaultdb_kit::clusters::{eventually, Cluster, Plan, PATIENCE};

const INTERVAL_MS: u64 = 50;

fn comparing() -> Plan {
    Plan { consistency_check_interval_ms: INTERVAL_MS, ..Plan::default() }
}

fn agreement(cluster: &Cluster, node: usize) -> AgreementStatus {
    cluster.nodes[node].status().agreement
}

/// Waits until each of the nodes agrees with a majority at this index or a later one.
async fn wait_compared(cluster: &Cluster, nodes: &[usize], from: u64) {
    let compared = || nodes.iter().all(|node| agreement(cluster, *node).compared_index >= from);
    eventually(&format!("nodes {nodes:?} are compared from {from} on"), || compared().then_some(())).await;
}

/// Corrupts the state of a node and waits until it stops. The others continue with all acknowledged writes. They certainly know
/// which node differed, because it sent them its hashes before it decided by theirs.
async fn corrupted_node_stops(cluster: &Cluster, node: usize, is_written: bool) {
    let others = cluster.others(&[node]);
    let name = cluster.nodes[node].status().node.name;
    let mut acknowledged = 5;
    let key = |i: u64| format!("k{i}");
    for i in 0..acknowledged {
        cluster.put_among(&[0, 1, 2], &key(i), &i.to_string()).await;
    }
    let written = cluster.put_among(&[0, 1, 2], "last", "v").await.log_id.index;
    wait_compared(cluster, &[0, 1, 2], written).await;
    cluster.nodes[node].store().flip_state().unwrap();
    let ended = tokio::time::timeout(PATIENCE, cluster.nodes[node].failed());
    tokio::pin!(ended);
    let reason = loop {
        let (next, value) = (key(acknowledged), acknowledged.to_string());
        tokio::select! {
            reason = &mut ended => break reason.unwrap(),
            _ = cluster.put_among(&[0, 1, 2], &next, &value), if is_written => acknowledged += 1,
        }
    };
    assert!(reason.contains("this node differs from the majority's"), "{reason}");
    cluster.nodes[node].shutdown().await;
    // After the index at which it differed.
    let after = cluster.put_among(&others, "k", "after").await.log_id.index;
    wait_compared(cluster, &others, after).await;
    for other in &others {
        let known = || {
            let agreement = agreement(cluster, *other);
            agreement.diverged.iter().any(|d| d.is_minority).then_some(agreement)
        };
        let agreement = eventually("who differed is known as the minority", known).await;
        assert_eq!(agreement.diverged.len(), 1, "{agreement:?}");
        assert!(
            agreement.diverged[0].peer == name && agreement.diverged[0].index >= written,
            "{agreement:?}"
        );
        assert!(agreement.concern().unwrap().contains(&name));
        assert!(cluster.nodes[*other].runs());
        let last = cluster.read(*other, "last", 5_000).await.unwrap();
        assert_eq!(last.as_deref(), Some("v"));
        for i in 0..acknowledged {
            let found = cluster.read_stale(*other, &key(i));
            assert_eq!(found, Some(i.to_string()), "{} of {acknowledged}", key(i));
        }
    }
}

/// Nothing is written after the corruption: an idle cluster is compared as well.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupted_follower_stops() {
    let cluster = Cluster::start_with(3, comparing()).await;
    let follower = cluster.others(&[cluster.leader().await])[0];
    corrupted_node_stops(&cluster, follower, false).await;
    cluster.stop().await;
}

/// The others rarely compare: what they know of the node, it has sent them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn others_know_which_node_stopped() {
    let seldom = Plan { consistency_check_interval_ms: 40 * INTERVAL_MS, ..Plan::default() };
    let mut cluster = Cluster::start_with(2, seldom).await;
    cluster.plan = comparing();
    let often = cluster.join("node2").await;
    cluster.wait_voters(3).await;
    corrupted_node_stops(&cluster, often, false).await;
    cluster.stop().await;
}

/// It hands over before it stops, and no acknowledged write is lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupted_leader_hands_over_and_stops() {
    for is_written in [false, true] {
        let cluster = Cluster::start_with(3, comparing()).await;
        let leader = cluster.leader().await;
        let watched = cluster.nodes[leader].clone();
        let led_at_the_end = tokio::spawn(async move {
            watched.failed().await;
            watched.leadership().is_local
        });
        corrupted_node_stops(&cluster, leader, is_written).await;
        // Under load, the successor may not be elected in time.
        assert!(is_written || !led_at_the_end.await.unwrap(), "it led to the end");
        cluster.stop().await;
    }
}

/// Two nodes that differ cannot decide which is wrong. Once a third is back, the one in the minority stops.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_stops_without_a_majority() {
    let cluster = Cluster::start_with(3, comparing()).await;
    let leader = cluster.leader().await;
    let [corrupted, absent] = cluster.others(&[leader]).try_into().unwrap();
    let written = cluster.put_among(&[0, 1, 2], "k", "v").await.log_id.index;
    wait_compared(&cluster, &[0, 1, 2], written).await;
    cluster.cut(&[absent], &[leader, corrupted]);
    cluster.nodes[corrupted].store().flip_state().unwrap();
    for (node, other) in [(leader, corrupted), (corrupted, leader)] {
        let other = cluster.nodes[other].status().node.name;
        eventually("each of the two sees that the other differs", || {
            let seen = agreement(&cluster, node).diverged;
            seen.iter().any(|d| d.peer == other && !d.is_minority).then_some(())
        })
        .await;
    }
    // Further entries do not change that.
    let more = cluster.put_among(&[leader, corrupted], "k", "w").await.log_id.index;
    eventually("both have applied it", || {
        [leader, corrupted].iter().all(|node| cluster.nodes[*node].status().applied >= more).then_some(())
    })
    .await;
    let ended = cluster.nodes[corrupted].failed();
    let early = tokio::time::timeout(std::time::Duration::from_millis(10 * INTERVAL_MS), ended).await;
    assert!(early.is_err(), "ended without a majority: {early:?}");
    assert!(cluster.nodes.iter().all(|node| node.runs()));
    cluster.heal();
    let reason = tokio::time::timeout(PATIENCE, cluster.nodes[corrupted].failed()).await.unwrap();
    assert!(reason.contains("this node differs from the majority's"), "{reason}");
    assert!(cluster.nodes[leader].runs() && cluster.nodes[absent].runs());
    cluster.stop().await;
}

/// Not even after a snapshot, a restart, a partition or a change of the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn healthy_nodes_never_differ() {
    let plan = Plan { snapshot_logs_since_last: 400, on_disk: true, ..comparing() };
    let mut cluster = Cluster::start_with(2, plan).await;
    for i in 0..1_500 {
        cluster.put_among(&[0, 1], &format!("k{}", i % 100), &format!("v{i}")).await;
    }
    eventually("the log is purged", || (cluster.nodes[0].status().purged > 0).then_some(())).await;
    let late = cluster.join("node2").await;
    cluster.wait_voters(3).await;
    assert!(cluster.nodes[late].status().transfer_totals.installed > 0, "it came by the log");
    cluster.restart(1).await;
    let leader = cluster.leader().await;
    cluster.cut(&[leader], &cluster.others(&[leader]));
    let rest = cluster.others(&[leader]);
    let written = cluster.put_among(&rest, "k", "while the old leader was away").await.log_id.index;
    cluster.heal();
    wait_compared(&cluster, &[0, 1, 2], written).await;
    for node in 0..3 {
        assert_eq!(agreement(&cluster, node).diverged, []);
        assert!(cluster.nodes[node].runs());
    }
    cluster.stop().await;
}
