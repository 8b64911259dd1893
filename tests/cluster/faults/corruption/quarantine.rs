//! A quarantine survives interruptions and further damage, and never loses the data that it has set aside.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::damage::flip_one;
use super::rebuild::{noted, plan, read_json, supervise, wait_healthy, REBUILT_LIMIT, UNFIT};
use crate::support::{eventually, Cluster, Plan};

/// More than the number of steps of a quarantine.
const STEPS_MAX: usize = 20;

/// Restarts the node, which is killed after each step of its quarantine, until `done`; returns the number of kills.
fn die_at_each_step(cluster: &mut Cluster, victim: usize, done: impl Fn(&Path) -> bool) -> usize {
    let data = cluster.nodes[victim].data.clone();
    cluster.nodes[victim].env.push(("VAULT_FAILPOINT", "quarantine-step:1".into()));
    let mut deaths = 0;
    while !done(&data) {
        assert!(deaths < STEPS_MAX, "after {deaths} deaths: {}", noted(&data));
        cluster.restart(victim);
        let code = eventually("the node dies", REBUILT_LIMIT, || {
            cluster.nodes[victim].exited().ok_or_else(|| "it runs".to_owned())
        });
        assert_eq!(code, None, "ended by a signal, not by itself");
        deaths += 1;
    }
    cluster.nodes[victim].env.retain(|(name, _)| *name != "VAULT_FAILPOINT");
    deaths
}

/// A quarantine that is interrupted after any step is completed by the next start.
#[test]
fn killed_at_each_step_of_a_quarantine() {
    let mut cluster = Cluster::start_plan(&plan(3));
    let victim = (cluster.leader() + 1) % 3;
    let id = cluster.status(victim).id().unwrap();
    cluster.must_put(victim, "k", "v");
    cluster.wait_converged();
    cluster.kill9(victim);
    flip_one(&cluster.nodes[victim].data, "identity.json");
    let deaths = die_at_each_step(&mut cluster, victim, |data| {
        !data.join("identity.json").exists() && data.join("quarantined/identity.json").exists()
    });
    println!("died {deaths} times");
    // The final marker and each of the parts.
    assert!(deaths >= 4, "{deaths}");
    supervise(&mut cluster, victim, id, "after its deaths");
    wait_healthy(&cluster, victim);
    assert_eq!(cluster.must_get(victim, "k").as_deref(), Some("v"));
}

/// The command of the first node names no peers, so only the leader's calls tell it where its cluster is.
#[test]
fn rebuilt_without_its_list_of_members() {
    let mut cluster = Cluster::start_plan(&plan(3));
    let id = cluster.status(0).id().unwrap();
    cluster.must_put(0, "k", "v");
    cluster.kill9(0);
    flip_one(&cluster.nodes[0].data, "members.json");
    fs::remove_dir_all(cluster.nodes[0].data.join("wal")).unwrap();
    supervise(&mut cluster, 0, id, "without its list of members");
    wait_healthy(&cluster, 0);
    assert_eq!(cluster.must_get(0, "k").as_deref(), Some("v"));
}

/// If the data are damaged again before the rebuild is complete, the first quarantined data are kept: the peers may
/// have lost theirs.
#[test]
fn damaged_again_before_it_is_rebuilt() {
    let mut cluster = Cluster::start_plan(&plan(3));
    let victim = (cluster.leader() + 1) % 3;
    cluster.must_put(victim, "k", "v");
    cluster.kill9(victim);
    let data = cluster.nodes[victim].data.clone();
    flip_one(&data, "identity.json");
    die_at_each_step(&mut cluster, victim, |data| {
        data.join("quarantine.json").exists() && noted(data)["phase"] == "rebuilding"
    });
    let inode = |dir: &str| fs::metadata(data.join(dir).join("wal")).unwrap().ino();
    let (first, second) = (inode("quarantined"), inode(""));
    let unfinished = read_json(&data.join("identity.json"))["node_id"].as_u64().unwrap();
    let members = cluster.status((victim + 1) % 3).members();
    assert!(!members.iter().any(|member| member.id == unfinished && member.voter), "{members:?}");
    flip_one(&data, "identity.json");
    let id = supervise(&mut cluster, victim, unfinished, "damaged again");
    assert!(id > unfinished, "{id}, and {unfinished} before");
    wait_healthy(&cluster, victim);
    assert_eq!(cluster.must_get(victim, "k").as_deref(), Some("v"));
    assert_eq!((inode("quarantined-first"), inode("quarantined")), (first, second));
}

/// An identity that is damaged before the node has joined is quarantined too; the first quarantined data are kept.
#[test]
fn damaged_before_it_has_joined() {
    let mut cluster = Cluster::start_plan(&plan(3));
    let victim = (cluster.leader() + 1) % 3;
    let id = cluster.status(victim).id().unwrap();
    cluster.must_put(victim, "k", "v");
    cluster.kill9(victim);
    let data = cluster.nodes[victim].data.clone();
    flip_one(&data, "identity.json");
    die_at_each_step(&mut cluster, victim, |data| {
        data.join("quarantine.json").exists() && noted(data)["phase"] == "joining"
    });
    let wal = |dir: &str| fs::metadata(data.join(dir).join("wal")).unwrap().ino();
    let first = wal("quarantined");
    fs::write(data.join("identity.json"), "{").unwrap();
    supervise(&mut cluster, victim, id, "damaged before it has joined");
    wait_healthy(&cluster, victim);
    assert_eq!(cluster.must_get(victim, "k").as_deref(), Some("v"));
    assert_eq!(wal("quarantined-first"), first);
    assert_eq!(fs::read_to_string(data.join("quarantined/identity.json")).unwrap(), "{");
}

/// The node never joins a different cluster, and moves no data if `rebuild_after_corruption` is off.
#[test]
fn refused_where_it_may_not() {
    let mut cluster = Cluster::start_plan(&plan(3));
    let victim = (cluster.leader() + 1) % 3;
    let id = cluster.status(victim).id().unwrap();
    cluster.kill9(victim);
    let data = cluster.nodes[victim].data.clone();
    flip_one(&data, ".seg");
    cluster.nodes[victim].env.push(("VAULTDB_REBUILD_AFTER_CORRUPTION", "false".into()));
    cluster.restart(victim);
    let code = eventually("the node refuses", REBUILT_LIMIT, || {
        cluster.nodes[victim].exited().ok_or_else(|| "it runs".to_owned())
    });
    assert_eq!(code, Some(UNFIT), "{}", cluster.nodes[victim].log_tail());
    assert!(data.join("identity.json").exists() && !data.join("quarantined").exists());

    // The other cluster would accept the node, but the node must not ask it.
    let beside = Cluster::start_plan(&Plan::nodes(1));
    cluster.nodes[victim].env.retain(|(name, _)| *name != "VAULTDB_REBUILD_AFTER_CORRUPTION");
    let members = data.join("members.json");
    fs::remove_file(&members).unwrap();
    cluster.start_node(victim, Some(&beside.join_flag(0)));
    eventually("the node says why it does not join", REBUILT_LIMIT, || {
        let said = cluster.nodes[victim].log_text();
        said.contains("it belongs to cluster").then_some(()).ok_or(said)
    });
    assert_eq!(beside.status(0).members().len(), 1);
    cluster.kill9(victim);
    let join = cluster.join_flag((victim + 1) % 3);
    cluster.start_node(victim, Some(&join));
    supervise(&mut cluster, victim, id, "through -join");
}
