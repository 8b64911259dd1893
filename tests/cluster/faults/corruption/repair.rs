//! A node with a damaged state, snapshot or old log keeps its id, and needs no majority to heal.

use std::fs;

use super::damage::{contents, flip_one, flip_tables};
use super::rebuild::{check, plan, wait_repaired, REBUILT_LIMIT, UNFIT};
use crate::support::commands::fails;
use crate::support::{eventually, vaultdb, Cluster, History, Load, LoadPlan, Plan, Request};

/// A cluster whose logs are purged, so that no node can build its state from its own.
pub fn filled(nodes: usize, settings: &[(&'static str, &str)]) -> (Cluster, History) {
    filled_by(plan(nodes), settings)
}

pub fn filled_by(mut plan: Plan, settings: &[(&'static str, &str)]) -> (Cluster, History) {
    let all = [("VAULTDB_SNAPSHOT_LOGS_TO_KEEP", "10")].into_iter().chain(settings.iter().copied());
    plan.env.extend(all.map(|(name, value)| (name, value.to_owned())));
    let cluster = Cluster::start_plan(&plan);
    let history = write_until_purged(&cluster, "filled", 0);
    (cluster, history)
}

pub fn write_until_purged(cluster: &Cluster, name: &str, index: u64) -> History {
    let load = Load::start(&cluster.running_ports(), &LoadPlan::new(name, 4));
    eventually("the logs are purged", REBUILT_LIMIT, || {
        let purged =
            cluster.running().into_iter().map(|node| cluster.status(node).number("/raft/purged")).min();
        (purged > Some(index)).then_some(()).ok_or(format!("{purged:?}"))
    });
    let history = load.stop();
    cluster.wait_converged();
    history
}

pub fn lose(cluster: &Cluster, node: usize, parts: &[&str]) {
    parts.iter().for_each(|part| fs::remove_dir_all(cluster.nodes[node].data.join(part)).unwrap());
}

#[test]
fn one_intact_node_heals_the_others() {
    let (mut cluster, history) = filled(3, &[]);
    let id = cluster.status(0).id();
    cluster.kill9_all(&[0, 1, 2]);
    lose(&cluster, 0, &["snapshots"]);
    flip_one(&cluster.nodes[0].data, "MANIFEST");
    lose(&cluster, 1, &["snapshots", "rocksdb"]);
    let before = contents(&cluster.nodes[0].data);
    check(&cluster, 0, UNFIT, &["identity: intact", "log: intact", "state: DAMAGED", "keeps its vote"]);
    assert!(contents(&cluster.nodes[0].data) == before, "the check has changed a file");
    check(&cluster, 2, 0, &["Nothing is damaged"]);

    cluster.restart(2);
    let event = wait_repaired(&mut cluster, 0);
    assert!(event.contains("the state of this node was repaired from node2"), "{event}");
    let metrics = cluster.ask(0, &Request::get("/metrics")).text();
    assert!(metrics.contains(r#"last_repair_timestamp_seconds{part="state",source="node2"}"#), "{metrics}");
    wait_repaired(&mut cluster, 1);
    cluster.wait_formed();
    history.verify(&cluster.ports());
    assert_eq!(cluster.status(0).id(), id);
    fails(vaultdb().arg("check").arg(&cluster.nodes[0].data), 1, &["in use"]);
    fails(vaultdb().arg("check").arg(cluster.dir().join("none")), 1, &["not a data directory"]);
}

/// Verifying its own data and fetching a state each take longer than a dead member is kept.
#[test]
fn a_voter_stays_during_a_long_repair() {
    let delays = ("VAULT_FAILPOINT", "repair-slow:13000");
    let (mut cluster, history) = filled(4, &[("VAULTDB_DEAD_MEMBER_TIMEOUT_MS", "10s"), delays]);
    let id = cluster.status(3).id();
    cluster.kill9(3);
    lose(&cluster, 3, &["snapshots", "rocksdb"]);
    wait_repaired(&mut cluster, 3);
    cluster.wait_formed();
    history.verify(&[cluster.port(3)]);
    assert_eq!(cluster.status(3).id(), id);
}

#[test]
fn a_repair_continues_after_a_kill_at_any_step() {
    let (mut cluster, history) = filled(3, &[]);
    let id = cluster.status(2).id();
    let steps = (1..=7).map(|nth| format!("repair-step:{nth}"));
    for failpoint in steps.chain([
        "snapshot-piece-fetched:2".into(),
        "install-switched:1".into(),
        "install-filled:2".into(),
    ]) {
        cluster.kill9(2);
        lose(&cluster, 2, &["snapshots", "rocksdb"]);
        // The test must stay below the limit of repairs for an hour.
        drop(fs::remove_file(cluster.nodes[2].data.join("repair.json")));
        cluster.nodes[2].env.push(("VAULT_FAILPOINT", failpoint.clone()));
        cluster.restart(2);
        assert_eq!(cluster.nodes[2].reap(REBUILT_LIMIT).code, None, "{failpoint}");
        cluster.nodes[2].env.pop();
        wait_repaired(&mut cluster, 2);
        cluster.wait_formed();
        history.verify(&[cluster.port(2)]);
        assert_eq!(cluster.status(2).id(), id, "{failpoint}");
    }
}

#[test]
fn a_single_node_uses_its_own_snapshot_and_stops_without_one() {
    let (mut cluster, history) = filled(1, &[]);
    cluster.kill9(0);
    lose(&cluster, 0, &["rocksdb"]);
    assert!(wait_repaired(&mut cluster, 0).contains("from its own snapshot"));
    cluster.wait_formed();
    history.verify(&cluster.ports());

    cluster.kill9(0);
    lose(&cluster, 0, &["snapshots"]);
    let saved = cluster.dir().join("saved");
    fs::rename(cluster.nodes[0].data.join("rocksdb"), &saved).unwrap();
    cluster.restart(0);
    assert_eq!(cluster.nodes[0].reap(REBUILT_LIMIT).code, Some(UNFIT));
    assert!(cluster.nodes[0].log_tail().contains("vaultdb check"));
    check(&cluster, 0, UNFIT, &["restore a backup"]);
    // Nothing was marked, so damage that passes needs no operator.
    fs::rename(saved, cluster.nodes[0].data.join("rocksdb")).unwrap();
    cluster.restart(0);
    cluster.wait_formed();
    history.verify(&cluster.ports());
}

#[test]
fn a_damaged_table_does_not_spread_by_snapshot() {
    let (mut cluster, _) = filled(3, &[("VAULTDB_SCRUB_INTERVAL_MS", "0")]);
    let away = (cluster.leader() + 1) % 3;
    let last = cluster.status(away).number("/raft/last_log");
    cluster.kill9(away);
    let history = write_until_purged(&cluster, "missed", last + 10);
    let leader = cluster.leader();
    flip_tables(&cluster.nodes[leader].data.join("snapshots"));
    cluster.restart(away);
    wait_repaired(&mut cluster, leader);
    cluster.wait_formed();
    history.verify(&cluster.ports());
    cluster.kill9(away);
    check(&cluster, away, 0, &["Nothing is damaged"]);
}
