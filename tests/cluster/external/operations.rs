//! The commands of the how-to pages and runbooks work as documented.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::faults::corruption::rebuild::wait_repaired;
use crate::support::page::{can_walk, page, section, walk};
use crate::support::{eventually, Cluster, Load, LoadPlan, Plan, Request};
use serde_json::json;

/// Time limit for a node to become ready.
const READY_LIMIT: Duration = Duration::from_secs(30);

/// More entries than the test writes. Without snapshots there are too few tables for a compaction, so they do not
/// change.
const NO_SNAPSHOT: u64 = 1_000_000;
/// Fewer than the test writes.
const SNAPSHOT_LOGS: u64 = 100;

fn write_user1(cluster: &Cluster) {
    let post = Request::post("/key", r#"{"user1": "batman"}"#);
    assert_eq!(cluster.ask(0, &post).status, 200);
}

fn with_user1() -> Option<Cluster> {
    with_user1_in(&Plan::nodes(5))
}

fn with_user1_in(plan: &Plan) -> Option<Cluster> {
    if !can_walk() {
        return None;
    }
    let cluster = Cluster::start_plan(plan);
    write_user1(&cluster);
    Some(cluster)
}

#[test]
fn forming_growing_and_shrinking() {
    if !can_walk() {
        return;
    }
    let mut cluster = Cluster::prepare(&Plan::nodes(5));
    let text = page("docs/operate/cluster.md");
    let (before_replacing, _) = text.split_once("## Replace a node\n").unwrap();
    walk(&mut cluster, before_replacing);
    assert_eq!(cluster.nodes[3].reap(READY_LIMIT).code, Some(1), "a removed node says so and ends");
    cluster.wait_members(&["node0", "node1", "node2", "node4"].map(str::to_owned), READY_LIMIT);
}

#[test]
fn upgrading_and_replacing() {
    if !can_walk() {
        return;
    }
    let mut cluster = Cluster::prepare(&Plan::nodes(4));
    walk(&mut cluster, &section("docs/operate/cluster.md", "Create a cluster"));
    write_user1(&cluster);
    walk(&mut cluster, &page("docs/operate/upgrade.md"));
    walk(&mut cluster, page("docs/operate/cluster.md").split_once("## Replace a node\n").unwrap().1);
    assert_eq!(cluster.nodes[1].reap(READY_LIMIT).code, Some(1));
    cluster.wait_members(&["node0", "node2", "node3"].map(str::to_owned), READY_LIMIT);
    cluster.wait_converged();
}

#[test]
fn troubleshooting_works_without_a_quorum() {
    let Some(mut cluster) = with_user1_in(&Plan::nodes(3)) else { return };
    cluster.wait_converged();
    cluster.kill9_all(&[1, 2]);
    walk(&mut cluster, &page("docs/operate/troubleshooting.md"));
}

#[test]
fn backing_up() {
    let Some(mut cluster) = with_user1() else { return };
    walk(&mut cluster, &section("docs/operate/backup.md", "Take a backup"));
    walk(&mut cluster, &section("docs/operate/backup.md", "Verify a backup"));
}

#[test]
fn losing_the_quorum() {
    let Some(mut cluster) = with_user1() else { return };
    cluster.wait_converged();
    cluster.kill9_all(&[0, 1, 2]);
    [0, 1, 2].iter().for_each(|lost| cluster.wipe(*lost));
    [3, 4].iter().for_each(|left| assert_eq!(cluster.terminate(*left).code, Some(0)));
    walk(&mut cluster, &section("docs/operate/recovery.md", "The quorum is lost permanently"));
    cluster.wait_members(&["node3", "node4"].map(str::to_owned), READY_LIMIT);
}

/// Verifies all data continuously, and builds a snapshot after this many entries.
fn plan_of_damage(nodes: usize, snapshot_logs: u64) -> Plan {
    let env = [
        ("VAULTDB_SCRUB_INTERVAL_MS", "500".to_owned()),
        ("VAULTDB_SNAPSHOT_LOGS_SINCE_LAST", snapshot_logs.to_string()),
    ];
    let env = env.to_vec();
    Plan { env, flags: vec!["--enable-fault-injection".to_owned()], ..Plan::nodes(nodes) }
}

/// Damages a file of each node at the same time, and waits until all have detected it and exited.
fn damage(cluster: &mut Cluster, files: &[(usize, &str)]) {
    for (node, file) in files {
        cluster.inject(*node, &json!({"kind":"flip_bits","file":file}));
    }
    for (node, file) in files {
        let stopped = cluster.nodes[*node].reap(READY_LIMIT);
        assert_eq!(stopped.code, Some(70), "{file}: {}", cluster.nodes[*node].log_tail());
    }
}

/// Contents of the data of a stopped node, under `dir`.
fn data(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let parts = ["wal", "rocksdb", "snapshots", "identity.json"].map(|part| dir.join(part));
    let mut todo: Vec<PathBuf> = parts.into_iter().filter(|part| part.exists()).collect();
    while let Some(path) = todo.pop() {
        match fs::read_dir(&path) {
            Ok(entries) => todo.extend(entries.map(|entry| entry.unwrap().path())),
            Err(_) => {
                let content = fs::read(&path).unwrap();
                found.insert(path.strip_prefix(dir).unwrap().to_owned(), content);
            }
        }
    }
    found
}

/// Starts nodes with corrupt data, and waits until each has asked the others and exited.
fn start_without_a_majority(cluster: &mut Cluster, which: &[usize]) {
    which.iter().for_each(|node| cluster.restart(*node));
    for node in which {
        let stopped = cluster.nodes[*node].reap(READY_LIMIT);
        let said = cluster.nodes[*node].log_tail();
        let says_what_to_do = said.contains("\"More than half of the nodes are corrupt\"");
        assert!(stopped.code == Some(70) && says_what_to_do, "{:?}: {said}", stopped.code);
    }
}

/// With three of five identities corrupt, restarts move nothing, and the node that becomes the new cluster keeps
/// everything it had applied.
#[test]
fn corrupt_majority_and_one_that_is_whole() {
    let Some(mut cluster) = with_user1_in(&plan_of_damage(5, NO_SNAPSHOT)) else { return };
    let load = Load::start(&cluster.ports(), &LoadPlan::new("before", 4));
    load.wait_acked(400, READY_LIMIT);
    let settled = load.stop();
    cluster.wait_converged();
    let load = Load::start(&cluster.ports(), &LoadPlan::new("amid", 4));
    load.wait_acked(100, READY_LIMIT);
    let corrupt = [0, 1, 2];
    damage(&mut cluster, &[(0, "identity"), (1, "identity"), (2, "identity")]);
    println!("{}", load.stop().summary());
    let found: Vec<_> = corrupt.iter().map(|node| data(&cluster.nodes[*node].data)).collect();
    start_without_a_majority(&mut cluster, &corrupt);
    for (node, found) in corrupt.iter().zip(&found) {
        assert!(found.len() > 5 && data(&cluster.nodes[*node].data) == *found, "node{node}");
    }

    let (old_id, (_, held)) = (cluster.status(3).cluster_id(), cluster.list(3, "stale"));
    [3, 4].iter().for_each(|left| assert_eq!(cluster.terminate(*left).code, Some(0)));
    walk(&mut cluster, &section("docs/operate/recovery.md", "The quorum is lost permanently"));
    for node in corrupt {
        cluster.wipe(node);
        cluster.start_node(node, Some(&cluster.join_flag(3)));
    }
    cluster.wait_formed();
    cluster.wait_converged();
    assert_ne!(cluster.status(3).cluster_id(), old_id);
    settled.verify(&cluster.ports());
    for node in 0..5 {
        let (_, found) = cluster.list(node, "stale");
        // Writes that were only in its log may have been applied since.
        let lost = |key: &&String| found.get(*key).is_none_or(|(_, revision)| *revision < held[*key].1);
        let lost: Vec<_> = held.keys().filter(lost).collect();
        assert!(lost.is_empty(), "{} of {} on node{node}: {lost:?}", lost.len(), held.len());
    }
    println!("{} keys", held.len());
}

/// Two of three nodes have a damaged snapshot: both build it again while they run.
#[test]
fn corrupt_majority_of_snapshots() {
    let Some(mut cluster) = with_user1_in(&plan_of_damage(3, SNAPSHOT_LOGS)) else { return };
    let load = Load::start(&cluster.ports(), &LoadPlan::new("before", 4));
    load.wait_acked(400, READY_LIMIT);
    let settled = load.stop();
    cluster.wait_converged();
    for node in [0, 1] {
        // Another snapshot would replace the damaged one.
        eventually(&format!("node{node} builds no more snapshots"), READY_LIMIT, || {
            let status = cluster.status(node);
            let (snapshot, last) = (status.number("/raft/snapshot"), status.number("/raft/last_log"));
            (last < snapshot + SNAPSHOT_LOGS).then_some(()).ok_or(format!("{snapshot} of {last}"))
        });
    }
    let processes = [0, 1].map(|node| cluster.nodes[node].pid());
    for node in [0, 1] {
        cluster.inject(node, &json!({"kind":"flip_bits","file":"snapshot"}));
    }
    for node in [0, 1] {
        assert!(wait_repaired(&mut cluster, node).contains("the snapshot of this node was repaired"));
        assert_eq!(cluster.nodes[node].pid(), processes[node]);
    }
    settled.verify(&cluster.ports());
    cluster.terminate(0);
    walk(&mut cluster, &section("docs/operate/recovery.md", "Check a stopped node"));
}
