//! Each kind of damage is found, on followers and on the leader, and no client gets a wrong value.

use std::collections::BTreeMap;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use serde_json::json;

use super::damage::{flip_until_found, kill_and_flip};
use super::rebuild::{noted, plan, read_json, supervise, wait_healthy, wait_repaired, REBUILT_LIMIT, UNFIT};
use crate::support::{Client, Cluster, Load, LoadPlan, Outcome, Plan, Request};

const LOAD_LIMIT: Duration = Duration::from_secs(30);

/// Like [`plan`], with fault injection and additional settings, but without cached values and automatic snapshots, so
/// that RocksDB's tables do not change.
fn faulty_plan(settings: &[(&'static str, &str)]) -> Plan {
    let mut plan = Plan { flags: vec!["--enable-fault-injection".to_owned()], ..plan(3) };
    let own = [("VAULTDB_CACHE_BYTES", "0"), ("VAULTDB_SNAPSHOT_LOGS_SINCE_LAST", "1000000")];
    let settings = own.iter().chain(settings);
    plan.env.extend(settings.map(|(name, value)| (*name, (*value).to_owned())));
    plan
}

type State = BTreeMap<String, (String, u64)>;

/// Writes `keys` keys that do not change later; returns the expected content of every node.
fn write_fixed(cluster: &Cluster, keys: u64) -> State {
    let load = Load::start(&cluster.ports(), &LoadPlan::new("fixed", 4));
    load.wait_acked(keys, LOAD_LIMIT);
    load.stop().verify(&cluster.ports());
    cluster.wait_converged();
    let (_, fixed) = cluster.list(0, "stale");
    assert!(fixed.len() as u64 > keys / 2, "{} keys", fixed.len());
    fixed
}

/// Process id and node id of each node.
fn who(cluster: &Cluster, nodes: &[usize]) -> Vec<(Option<u32>, Option<u64>)> {
    nodes.iter().map(|i| (cluster.nodes[*i].pid(), cluster.status(*i).id())).collect()
}

/// Reads all keys from one node until it exits; returns the number of values read. Panics on a wrong value.
fn read_until_it_ends(port: u16, written: State) -> JoinHandle<usize> {
    thread::spawn(move || {
        let (mut client, mut told) = (Client::new(port), 0);
        for (key, (value, _)) in written.iter().cycle() {
            let request = Request::get(format!("/v1/kv/{key}?consistency=stale"));
            let Ok(answer) = client.send(&request) else { break };
            match answer.status {
                200 => assert_eq!(answer.text(), *value, "{key}"),
                404 => panic!("{key} is not there: {}", answer.text()),
                // An error response is allowed.
                _ => continue,
            }
            told += 1;
        }
        told
    })
}

/// Waits until the node is healthy again, and returns its id.
fn heal(cluster: &mut Cluster, victim: usize, id: u64, keeps_id: bool, what: &str) -> u64 {
    if keeps_id {
        wait_repaired(cluster, victim);
        cluster.wait_formed();
        assert_eq!(cluster.status(victim).id(), Some(id), "{what}");
    } else {
        supervise(cluster, victim, id, what);
        assert!(cluster.nodes[victim].data.join("quarantined/wal").is_dir(), "{what}: nothing was set aside");
    }
    wait_healthy(cluster, victim);
    cluster.status(victim).id().unwrap()
}

/// Kinds of files, and whether the node is stopped while the file is damaged.
const KINDS: [(&str, bool); 8] = [
    ("identity.json", true),
    (".seg", true),
    (".seg", false),
    (".sst", true),
    (".sst", false),
    ("MANIFEST", true),
    ("CURRENT", true),
    ("CURRENT-GENERATION", false),
];

/// For each kind of file: requests to the other nodes do not fail, and no acknowledged write is lost.
#[test]
fn any_damaged_file_of_a_follower() {
    let mut cluster = Cluster::start_plan(&plan(3));
    let leader = cluster.leader();
    let victim = (leader + 1) % 3;
    let others: Vec<u16> = (0..3).filter(|i| *i != victim).map(|i| cluster.port(i)).collect();
    // Each snapshot writes and reads a table, and compactions would replace damaged tables before they are read.
    cluster.nodes[victim].env.push(("VAULTDB_SNAPSHOT_LOGS_SINCE_LAST", "1000000".into()));
    cluster.terminate(victim);
    cluster.restart(victim);
    cluster.wait_formed();
    let mut id = cluster.status(victim).id().unwrap();
    for (round, (part, stopped)) in KINDS.into_iter().enumerate() {
        let what = format!("{part}, {}", if stopped { "stopped" } else { "running" });
        let load = Load::start(&others, &LoadPlan::new(&format!("r{round}"), 4));
        load.wait_acked(400, LOAD_LIMIT);
        if stopped {
            kill_and_flip(&mut cluster, victim, part);
        } else {
            flip_until_found(&mut cluster, victim, part);
        }
        let is_vital = stopped && ["identity.json", ".seg"].contains(&part);
        id = heal(&mut cluster, victim, id, !is_vital, &what);
        let history = load.stop();
        println!("{what}: {}", history.summary());
        let failed = history.count(|outcome| !matches!(outcome, Outcome::Acked { .. }));
        assert_eq!(failed, 0, "{what}: others were disturbed: {}", history.summary());
        cluster.wait_converged();
        history.verify(&others);
        history.verify_same(&cluster.ports());
    }
}

/// The node writes its corruption marker before it exits, even on a slow disk: without the marker, the next start
/// would use the corrupt data.
#[test]
fn marked_before_it_ends() {
    let mut cluster = Cluster::start_plan(&faulty_plan(&[]));
    write_fixed(&cluster, 200);
    let victim = (cluster.leader() + 1) % 3;
    cluster.nodes[victim].env.push(("VAULT_FAILPOINT", "damage-noting:1500".into()));
    cluster.terminate(victim);
    cluster.restart(victim);
    cluster.wait_formed();
    cluster.inject(victim, &json!({"kind":"flip_bits","file":"rocksdb"}));
    let stopped = cluster.nodes[victim].reap(REBUILT_LIMIT);
    let said = cluster.nodes[victim].log_tail();
    assert_eq!(stopped.code, Some(UNFIT), "{said}");
    assert!(read_json(&cluster.nodes[victim].data.join("repair.json"))["damage"].is_object(), "{said}");
}

/// The leader detects a damaged file before it serves data from it, and exits. Another node becomes leader, no
/// acknowledged write is lost, the others keep running, and the node returns.
#[test]
fn a_damaged_file_of_the_leader() {
    let mut cluster = Cluster::start_plan(&faulty_plan(&[]));
    let fixed = write_fixed(&cluster, 600);
    for kind in [".sst", ".seg", "identity.json"] {
        let leader = cluster.leader();
        let others: Vec<usize> = (0..3).filter(|i| *i != leader).collect();
        let (id, before) = (cluster.status(leader).id().unwrap(), who(&cluster, &others));
        let load = Load::start(&cluster.ports(), &LoadPlan::new(kind, 4));
        load.wait_acked(200, LOAD_LIMIT);
        let reader = read_until_it_ends(cluster.port(leader), fixed.clone());
        flip_until_found(&mut cluster, leader, kind);
        let told = reader.join().unwrap();
        println!("{kind}: ended after {told} right answers");

        let next = cluster.wait_for_leader_other_than(leader);
        assert_ne!(next, leader);
        load.wait_acked(200, LOAD_LIMIT);
        heal(&mut cluster, leader, id, kind != "identity.json", kind);
        let history = load.stop();
        println!("{kind}: {}", history.summary());
        cluster.wait_formed();
        cluster.wait_converged();
        history.verify(&cluster.ports());
        history.verify_same(&cluster.ports());
        assert_eq!(who(&cluster, &others), before, "{kind}: others were disturbed");
        let (_, found) = cluster.list(leader, "stale");
        let lost: Vec<_> = fixed.iter().filter(|(key, value)| found.get(*key) != Some(value)).collect();
        assert!(lost.is_empty(), "{kind}: {lost:?}");
    }
}

/// Without scrubbing, reads return correct values until they reach the damage, and none afterwards.
#[test]
fn damage_that_a_read_comes_upon() {
    let mut cluster = Cluster::start_plan(&faulty_plan(&[("VAULTDB_SCRUB_INTERVAL_MS", "0")]));
    let fixed = write_fixed(&cluster, 600);
    let leader = cluster.leader();
    let id = cluster.status(leader).id().unwrap();
    // Written just before, so that none of its blocks is cached.
    cluster.inject(leader, &json!({"kind":"flip_bits","file":"rocksdb"}));
    let reader = read_until_it_ends(cluster.port(leader), fixed.clone());
    // A table begins with the history, so that is where the damage is.
    let last = fixed.values().map(|(_, revision)| revision).max().unwrap();
    let watch = Request::get(format!("/v1/watch?prefix=&since=1&until={last}"));
    if let Ok(answer) = Client::new(cluster.port(leader)).send(&watch) {
        assert!(answer.text().matches("event: set").count() < fixed.len(), "it went on after the damage");
    }
    let stopped = cluster.nodes[leader].reap(REBUILT_LIMIT);
    assert_eq!(stopped.code, Some(UNFIT), "{}", cluster.nodes[leader].log_tail());
    let told = reader.join().unwrap();
    println!("ended after {told} of {}", fixed.len());
    heal(&mut cluster, leader, id, true, "damage that a read comes upon");
    cluster.wait_converged();
    assert_eq!(cluster.list(leader, "stale").1, fixed);
}

/// Checksums cannot detect a replica that diverged. The consistency check does, on followers and on the leader, and
/// the rebuilt node matches the others.
#[test]
fn a_state_that_differs() {
    let mut cluster = Cluster::start_plan(&faulty_plan(&[("VAULTDB_CONSISTENCY_CHECK_INTERVAL_MS", "200")]));
    let fixed = write_fixed(&cluster, 400);
    let leader = cluster.leader();
    for victim in [(leader + 1) % 3, leader] {
        let others: Vec<usize> = (0..3).filter(|i| *i != victim).collect();
        let (id, before) = (cluster.status(victim).id().unwrap(), who(&cluster, &others));
        cluster.inject(victim, &json!({"kind":"state_flip"}));
        let stopped = cluster.nodes[victim].reap(REBUILT_LIMIT);
        assert_eq!(stopped.code, Some(UNFIT), "{}", cluster.nodes[victim].log_tail());
        let note = noted(&cluster.nodes[victim].data);
        let reason = note["reason"].as_str().unwrap();
        assert!(reason.contains("this node differs from the majority's"), "{note}");
        cluster.wait_for_leader_other_than(victim);
        supervise(&mut cluster, victim, id, "a state that differs");
        wait_healthy(&cluster, victim);
        cluster.wait_formed();
        cluster.wait_converged();
        for node in 0..3 {
            let (_, found) = cluster.list(node, "stale");
            let wrong: Vec<_> = fixed.iter().filter(|(key, value)| found.get(*key) != Some(value)).collect();
            assert!(
                wrong.is_empty() && found.len() == fixed.len(),
                "node{node}, {} keys: {wrong:?}",
                found.len()
            );
        }
        assert_eq!(who(&cluster, &others), before, "others were disturbed");
    }
}
