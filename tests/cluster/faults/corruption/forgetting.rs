//! A node that has lost what it acknowledged does not vote as if it were whole. A copy with writes that the cluster has lost is kept.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::damage::shorten_log;
use super::rebuild::{check, supervise, REBUILT_LIMIT, UNFIT};
use crate::support::commands::succeeds;
use crate::support::{eventually, vaultdb, Cluster, Plan, Request};

fn write(cluster: &Cluster, node: usize, key: &str) {
    for round in 0..=50 {
        cluster.must_put(node, key, &round.to_string());
    }
}

fn has_written(cluster: &Cluster, node: usize, key: &str) -> bool {
    cluster.must_get(node, key).as_deref() == Some("50")
}

/// Restarts the node.
fn copy_disk(cluster: &mut Cluster, node: usize) -> PathBuf {
    let copy = cluster.dir().join(format!("copy{node}"));
    cluster.kill9(node);
    succeeds(Command::new("cp").arg("-a").arg(&cluster.nodes[node].data).arg(&copy));
    cluster.restart(node);
    cluster.wait_formed();
    copy
}

fn start_with(cluster: &mut Cluster, node: usize, copy: PathBuf) {
    fs::remove_dir_all(&cluster.nodes[node].data).unwrap();
    fs::rename(copy, &cluster.nodes[node].data).unwrap();
    cluster.restart(node);
}

fn recover(cluster: &mut Cluster, node: usize) -> String {
    let flags = ["recover", "--force-new-cluster", "--yes", "-id", &cluster.nodes[node].name];
    let said = succeeds(vaultdb().args(flags).arg(&cluster.nodes[node].data));
    cluster.restart(node);
    cluster.wait_for_leader(&[node]);
    String::from_utf8(said).unwrap()
}

#[test]
fn a_shortened_log_does_not_outvote_the_intact_one() {
    let mut cluster = Cluster::start(3);
    let id = cluster.status(1).id().unwrap();
    cluster.terminate(2);
    write(&cluster, 0, "late");
    cluster.kill9_all(&[0, 1]);
    shorten_log(&cluster.nodes[1].data);
    check(&cluster, 1, UNFIT, &["log: DAMAGED", "has lost its end", "state: intact"]);
    [1, 2].into_iter().for_each(|node| cluster.restart(node));
    eventually("the damaged node waits", REBUILT_LIMIT, || {
        let said = cluster.nodes[1].log_text();
        said.contains("no majority is running").then_some(()).ok_or(said)
    });
    cluster.restart(0);
    supervise(&mut cluster, 1, id, "a shortened log");
    assert!((0..3).all(|node| has_written(&cluster, node, "late")));
}

#[test]
fn a_single_node_with_a_shortened_log_starts_only_after_a_recovery() {
    let mut cluster = Cluster::start(1);
    ["early", "late", "later"].into_iter().for_each(|key| write(&cluster, 0, key));
    cluster.kill9(0);
    shorten_log(&cluster.nodes[0].data);
    cluster.restart(0);
    assert_eq!(cluster.nodes[0].reap(REBUILT_LIMIT).code, Some(UNFIT));
    assert!(recover(&mut cluster, 0).contains("has lost its end"));
    assert!(has_written(&cluster, 0, "early"));
}

#[test]
fn a_follower_that_was_set_back_is_rebuilt() {
    let mut cluster = Cluster::start_plan(&Plan::without_elections(3));
    let victim = (cluster.leader() + 1) % 3;
    let (id, copy) = (cluster.status(victim).id().unwrap(), copy_disk(&mut cluster, victim));
    write(&cluster, victim, "late");
    cluster.wait_converged();
    cluster.kill9(victim);
    start_with(&mut cluster, victim, copy);
    assert_eq!(cluster.nodes[victim].reap(REBUILT_LIMIT).code, Some(UNFIT));
    assert!(cluster.nodes[victim].log_text().contains("its disk was set back"));
    cluster.restart(victim);
    eventually("it serves a linearizable read", REBUILT_LIMIT, || {
        let answer =
            cluster.send(victim, &Request::get("/v1/kv/late")).map_err(|error| format!("{error:?}"))?;
        (answer.text() == "50").then_some(()).ok_or(answer.text())
    });
    // By then it has its vote, so the other follower may stop.
    cluster.kill9((victim + 1) % 3);
    cluster.must_put(victim, "after", "v");
    assert_ne!(cluster.status(victim).id(), Some(id));
}

#[test]
fn the_only_copy_of_writes_that_a_majority_has_forgotten_is_kept() {
    let mut cluster = Cluster::start_plan(&Plan::without_elections(3));
    let copies = [1, 2].map(|node| (node, copy_disk(&mut cluster, node)));
    write(&cluster, 0, "forgotten");
    cluster.kill9_all(&[0, 1, 2]);
    cluster.nodes.iter_mut().for_each(|node| node.env.retain(|(name, _)| !name.contains("ELECTION")));
    copies.into_iter().for_each(|(node, copy)| start_with(&mut cluster, node, copy));
    write(&cluster, cluster.wait_for_leader(&[1, 2]), "other");
    for _ in 0..2 {
        cluster.restart(0);
        assert_eq!(cluster.nodes[0].reap(REBUILT_LIMIT).code, Some(UNFIT));
    }
    assert!(cluster.nodes[0].log_tail().contains("may be the only one with those writes"));
    check(&cluster, 0, UNFIT, &["the cluster has lost writes", "Copy this directory"]);
    cluster.kill9_all(&[1, 2]);
    recover(&mut cluster, 0);
    assert!(has_written(&cluster, 0, "forgotten"));
}
