//! An intact state is never locked away, whatever else is damaged on its node. Healing never changes who votes.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use vaultdb_storage::{StateMachine, StoreOptions};

use super::damage::{contents, flip_one, shorten_log};
use super::rebuild::{check, plan, supervise, wait_repaired, REBUILT_LIMIT, UNFIT};
use super::repair::{filled, filled_by, lose, write_until_purged};
use crate::support::commands::{client, fails, succeeds};
use crate::support::{eventually, vaultdb, Cluster, Plan, Request};

#[test]
fn a_node_that_cannot_run_gives_its_state_to_the_others() {
    for (secure, has_only_snapshot) in [(false, false), (true, false), (false, true)] {
        let (mut cluster, history) = filled_by(Plan { secure, ..plan(3) }, &[]);
        let id = cluster.status(0).id().unwrap();
        for node in 0..3 {
            cluster.terminate(node);
        }
        flip_one(&cluster.nodes[0].data, "identity.json");
        if has_only_snapshot {
            lose(&cluster, 0, &["rocksdb"]);
        }
        for node in [1, 2] {
            lose(&cluster, node, &["snapshots", "rocksdb"]);
            cluster.restart(node);
        }
        supervise(&mut cluster, 0, id, "after it has given its state");
        cluster.wait_formed();
        history.verify(&cluster.ports());
    }
}

#[test]
fn a_donor_that_hangs_does_not_hold_up_a_repair() {
    let (mut cluster, history) = filled(3, &[]);
    cluster.terminate(0);
    cluster.nodes[0].env.push(("VAULT_FAILPOINT", "snapshot-offering:1".into()));
    cluster.restart(0);
    cluster.wait_formed();
    cluster.kill9(2);
    lose(&cluster, 2, &["snapshots", "rocksdb"]);
    assert!(wait_repaired(&mut cluster, 2).contains("from node1"));
    cluster.wait_formed();
    history.verify(&cluster.ports());
}

#[test]
fn a_repair_finds_a_donor_that_starts_while_the_only_one_hangs() {
    let (mut cluster, history) = filled(3, &[]);
    cluster.kill9_all(&[0, 1, 2]);
    cluster.nodes[0].env.push(("VAULT_FAILPOINT", "snapshot-offering:1".into()));
    cluster.restart(0);
    lose(&cluster, 2, &["snapshots", "rocksdb"]);
    cluster.restart(2);
    eventually("node2 asks node0 for its state", REBUILT_LIMIT, || {
        let log = cluster.nodes[2].log_text();
        log.contains("copying the state").then_some(()).ok_or(log)
    });
    cluster.restart(1);
    assert!(wait_repaired(&mut cluster, 2).contains("from node1"));
    cluster.wait_formed();
    history.verify(&cluster.ports());
}

#[test]
fn a_recovery_keeps_all_writes_beside_a_damaged_log_or_identity() {
    for (file, failpoint) in [(".seg", None), (".seg", Some("recover-salvaged:1")), ("identity.json", None)] {
        let mut cluster = Cluster::start(1);
        for number in 0..40 {
            cluster.must_put(0, &format!("key{number}"), "kept");
        }
        cluster.kill9(0);
        flip_one(&cluster.nodes[0].data, file);
        check(&cluster, 0, UNFIT, &["state: intact", "vaultdb recover"]);
        let mut recover = vaultdb();
        recover.args(["recover", "--force-new-cluster", "--yes", "-id", "node0"]).arg(&cluster.nodes[0].data);
        if let Some(failpoint) = failpoint {
            assert_eq!(recover.env("VAULT_FAILPOINT", failpoint).output().unwrap().status.code(), None);
            check(&cluster, 0, UNFIT, &["was interrupted"]);
        }
        succeeds(recover.env_remove("VAULT_FAILPOINT"));
        cluster.restart(0);
        cluster.wait_formed();
        assert_eq!(cluster.list(0, "linearizable").1.len(), 40, "{file}");
    }
}

#[test]
fn a_recovery_begins_from_the_snapshot_if_that_leads_further_and_only_after_a_yes() {
    for (state, other) in [("lost", "identity.json"), ("damaged", ".seg"), ("set back", ".seg")] {
        let mut cluster = Cluster::start_plan(&plan(1));
        let (data, older) = (cluster.nodes[0].data.clone(), cluster.dir().join("older"));
        cluster.terminate(0);
        succeeds(Command::new("cp").arg("-a").arg(data.join("rocksdb")).arg(&older));
        cluster.nodes[0].env.push(("VAULTDB_SNAPSHOT_LOGS_TO_KEEP", "10".into()));
        cluster.restart(0);
        cluster.wait_formed();
        let history = write_until_purged(&cluster, "filled", 0);
        cluster.kill9(0);
        flip_one(&data, other);
        match state {
            "damaged" => drop(flip_one(&data.join("rocksdb"), "CURRENT-GENERATION")),
            _ => lose(&cluster, 0, &["rocksdb"]),
        }
        if state == "set back" {
            fs::rename(&older, data.join("rocksdb")).unwrap();
        }
        check(&cluster, 0, UNFIT, &["snapshot: intact"]);
        let (before, mut recover) = (contents(&data.join("rocksdb")), vaultdb());
        recover.args(["recover", "--force-new-cluster", "-id", "node0"]).arg(&data);
        assert!(!recover.output().unwrap().status.success());
        assert!(contents(&data.join("rocksdb")) == before, "{state}: it was changed without a yes");
        check(&cluster, 0, UNFIT, &["snapshot: intact"]);
        succeeds(recover.arg("--yes"));
        cluster.restart(0);
        cluster.wait_formed();
        history.verify(&cluster.ports());
    }
}

/// The state of a young node is empty on the disk until its first flush, so its log is the only copy of its writes.
#[test]
fn a_lost_log_beside_an_empty_state_calls_for_a_backup() {
    let mut cluster = Cluster::start(1);
    cluster.must_put(0, "key", "lost");
    cluster.kill9(0);
    let data = cluster.nodes[0].data.clone();
    // A flush may have come before the kill, so the test creates the empty state itself.
    lose(&cluster, 0, &["rocksdb", "wal"]);
    drop(StateMachine::open(&data, StoreOptions::default()).unwrap());

    check(&cluster, 0, UNFIT, &["log: DAMAGED", "state: intact, empty", "last_log: unknown"]);
    let mut recover = vaultdb();
    recover.args(["recover", "--force-new-cluster", "--yes", "-id", "node0"]).arg(&data);
    let refusal = format!("{} is corrupt: it has nothing to recover", data.display());
    fails(&mut recover, UNFIT, &[&refusal, "restore a backup", "wal is corrupt: it is missing"]);
}

#[test]
fn a_recovery_needs_a_log_on_another_disk_and_leaves_it_as_it_is() {
    let mut cluster = Cluster::start(1);
    cluster.must_put(0, "key", "kept");
    cluster.kill9(0);
    let data = cluster.nodes[0].data.clone();
    let [mounted, unmounted] = ["mounted", "unmounted"].map(|name| cluster.dir().join(name));
    fs::rename(data.join("wal"), &unmounted).unwrap();
    fs::create_dir(data.join("wal")).unwrap();
    symlink(&mounted, data.join("wal/moved")).unwrap();
    let mut recover = vaultdb();
    recover.args(["recover", "--force-new-cluster", "--yes", "-id", "node0"]).arg(&data);
    fails(&mut recover, 1, &["mount that disk"]);

    fs::rename(unmounted, &mounted).unwrap();
    let before = contents(&mounted);
    succeeds(&mut recover);
    cluster.restart(0);
    cluster.wait_formed();
    assert_eq!(cluster.must_get(0, "key").as_deref(), Some("kept"));
    assert!(contents(&mounted) == before, "a copy of the directory would have lost its log");
}

#[test]
fn a_rebuilt_replica_does_not_vote_and_a_removed_one_does_not_return() {
    let mut cluster = Cluster::prepare(&Plan::nodes(2));
    let roles = |cluster: &Cluster| {
        let members = cluster.nodes[0].status()?.members();
        Ok::<_, String>(members.iter().map(|member| (member.id, member.voter)).collect::<Vec<_>>())
    };
    let wait_for_replica = |cluster: &Cluster, id| {
        eventually("the replica has the keys", REBUILT_LIMIT, || {
            let (found, applied) = (roles(cluster)?, cluster.nodes[1].status()?.number("/raft/applied"));
            let is_done =
                found.len() == 2 && found[1].0 >= id && applied == cluster.status(0).number("/raft/applied");
            let is_ready = cluster.send(1, &Request::get("/readyz")).is_ok_and(|answer| answer.status == 200);
            (is_done && is_ready).then(|| found.clone()).ok_or(format!("{found:?}"))
        })
    };
    cluster.start_node(0, None);
    cluster.nodes[1].flags.push("--learner".into());
    cluster.start_node(1, Some(&cluster.join_flag(0)));
    wait_for_replica(&cluster, 2);
    cluster.nodes[1].flags.pop();
    cluster.kill9(1);
    shorten_log(&cluster.nodes[1].data);
    cluster.restart(1);
    wait_for_replica(&cluster, 3);
    eventually("the rebuild is complete", REBUILT_LIMIT, || {
        cluster.nodes[1].log_text().contains("this node is rebuilt").then_some(()).ok_or(String::new())
    });
    assert!(!roles(&cluster).unwrap()[1].1, "the replica votes");

    cluster.kill9(1);
    shorten_log(&cluster.nodes[1].data);
    succeeds(&mut client(&cluster, &["members", "remove", "node1", "--yes"]));
    cluster.restart(1);
    assert_eq!(cluster.nodes[1].reap(REBUILT_LIMIT).code, Some(1));
    assert!(cluster.nodes[1].log_tail().contains("was removed"));
    assert_eq!(roles(&cluster), Ok(vec![(1, true)]));
}

#[test]
fn a_damaged_cluster_secret_is_found_and_written_again() {
    let mut cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(2) });
    cluster.terminate(1);
    cluster.nodes[1].flags.clear();
    let file = cluster.nodes[1].data.join("cluster-secret");
    let intact = fs::read(&file).unwrap();
    for is_deleted in [false, true] {
        flip_one(&cluster.nodes[1].data, "cluster-secret");
        if is_deleted {
            fs::remove_file(&file).unwrap();
        }
        check(&cluster, 1, UNFIT, &["secret: DAMAGED", "Start the node"]);
        cluster.restart(1);
        cluster.wait_formed();
        assert_eq!(fs::read(&file).unwrap(), intact);
        cluster.terminate(1);
    }
}
