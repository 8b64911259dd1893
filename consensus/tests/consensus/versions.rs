//! Nodes of two adjacent releases form one cluster, and its version rises once all members support the next one.

use std::time::Duration;

use vaultdb_consensus::api::JoinRequest;
use vaultdb_consensus::StartError;
use vaultdb_kit::clusters::{addr, deadline, eventually, Cluster, Plan, PATIENCE};
use vaultdb_kv::{AdminError, Versions};
use vaultdb_storage::StorageError;

const OLD: Versions = Versions { oldest: 1, newest: 7 };
const NEW: Versions = Versions { oldest: 1, newest: 8 };
/// Time in which a leader that made a mistake would have raised the version: several of its checks.
const MISTAKE_MS: u64 = 1_000;

async fn wait_version(cluster: &Cluster, version: u32) {
    eventually(&format!("all nodes have version {version}"), || {
        cluster.nodes.iter().all(|node| node.status().version == version).then_some(())
    })
    .await;
}

/// Restarts a node with another release. The cluster accepts writes before and after.
async fn exchange(cluster: &mut Cluster, node: usize, release: Versions) {
    cluster.plan.versions = release;
    cluster.restart(node).await;
    let all: Vec<usize> = (0..cluster.nodes.len()).collect();
    cluster.put_among(&all, "k", &format!("{node} has {release}")).await;
}

async fn upgraded(plan: Plan) -> Cluster {
    let mut cluster = Cluster::start_with(3, Plan { versions: OLD, on_disk: true, ..plan }).await;
    wait_version(&cluster, 7).await;
    for node in 0..3 {
        exchange(&mut cluster, node, NEW).await;
    }
    wait_version(&cluster, 8).await;
    cluster
}

/// Until the last node is upgraded, each one can go back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn version_rises_once_all_members_support_it() {
    let mut cluster = Cluster::start_with(3, Plan { versions: OLD, on_disk: true, ..Plan::default() }).await;
    wait_version(&cluster, 7).await;
    for (node, release) in [(0, NEW), (1, NEW), (1, OLD), (2, NEW)] {
        exchange(&mut cluster, node, release).await;
    }
    tokio::time::sleep(Duration::from_millis(MISTAKE_MS)).await;
    wait_version(&cluster, 7).await;
    exchange(&mut cluster, 1, NEW).await;
    wait_version(&cluster, 8).await;
    cluster.stop().await;
}

/// Once the version has risen, an older release does not start, and the data stays usable.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_release_is_refused_after_the_rise() {
    let mut cluster = upgraded(Plan::default()).await;
    cluster.plan.versions = OLD;
    let refused = cluster.try_restart(2).await;
    let Err(StartError::Storage(error @ StorageError::UnknownFormat { .. })) = refused else {
        panic!("{refused:?}")
    };
    let error = error.to_string();
    assert!(error.contains("version 8") && error.contains("versions: 1 to 7"), "{error}");

    let request = |versions| JoinRequest {
        name: "node3".into(),
        addr: addr("node3"),
        instance: Some("i".into()),
        stays_learner: false,
        versions,
    };
    for release in [OLD, Versions { oldest: 9, newest: 10 }] {
        let refused = cluster.nodes[0].join(request(Some(release)), deadline(5_000)).await;
        let Err(AdminError::Conflict { reason }) = refused else { panic!("{refused:?}") };
        assert!(reason.contains(&release.to_string()) && reason.contains("version 8"), "{reason}");
    }

    let too_old = request(Some(Versions { oldest: 1, newest: 6 }));
    let refused = cluster.nodes[0].join(too_old, deadline(5_000)).await.unwrap_err();
    assert!(refused.to_string().contains("to 0.9.0 first"), "{refused}");

    // A node that joined by request of a person finds out from its peers.
    let old = cluster.join("node3").await;
    let reason = tokio::time::timeout(PATIENCE, cluster.nodes[old].dismissed()).await.unwrap().reason;
    assert!(reason.contains("version 8") && reason.contains("versions 1 to 7"), "{reason}");
    cluster.put_among(&[0, 1], "k", "the others go on").await;

    cluster.plan.versions = NEW;
    cluster.restart(old).await;
    cluster.relaunch("node2");
    cluster.wait_voters(4).await;
    wait_version(&cluster, 8).await;
    cluster.stop().await;
}

/// The last snapshot is from before the rise, and little was written since.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_support_for_the_former_version_joins() {
    let plan = Plan { versions: OLD, on_disk: true, snapshot_logs_since_last: 100, ..Plan::default() };
    let mut cluster = Cluster::start_with(1, plan).await;
    wait_version(&cluster, 7).await;
    for i in 0..300 {
        cluster.put_among(&[0], &format!("k{i}"), "v").await;
    }
    eventually("the log is purged", || (cluster.nodes[0].status().purged > 0).then_some(())).await;
    exchange(&mut cluster, 0, NEW).await;
    wait_version(&cluster, 8).await;
    cluster.plan.versions = Versions { oldest: 8, newest: 9 };
    cluster.join("node1").await;
    cluster.wait_voters(2).await;
    cluster.stop().await;
}

/// A new node gets the version with the snapshot, since the log no longer has its rise.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_carries_the_version() {
    let mut cluster = upgraded(Plan { snapshot_logs_since_last: 100, ..Plan::default() }).await;
    let rise = cluster.nodes[0].status().last_log;
    for i in 0..300 {
        cluster.put_among(&[0, 1, 2], &format!("k{i}"), "v").await;
    }
    eventually("the log is purged", || {
        cluster.nodes.iter().all(|node| node.status().purged > rise).then_some(())
    })
    .await;
    let late = cluster.join("node3").await;
    cluster.wait_voters(4).await;
    let status = cluster.nodes[late].status();
    assert!(status.transfer_totals.installed > 0, "it came by the log");
    assert_eq!(status.version, 8);
    cluster.stop().await;
}
