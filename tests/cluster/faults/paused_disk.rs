//! Another program takes the space of a node. The node pauses visibly, loses nothing, and resumes by itself.

use serde_json::json;

use super::small_disks::{key, Nodes, DISK_MIB, LIMIT, MIB};
use crate::support::{eventually, Request, Turn};

#[test]
fn a_running_node_keeps_its_ballast_so_that_its_next_start_can_flush_and_serve_reads() {
    let Some(mut nodes) = Nodes::start(&[DISK_MIB]) else { return };
    // Two values do not fill a memtable, so they are not flushed.
    assert!((0..2).all(|number| nodes.put(&key(number), number)));
    let ballast = nodes.cluster.nodes[0].data.join("ballast");
    let before = ballast.metadata().unwrap().len();
    nodes.pause(0);
    assert!(!nodes.put("refused", 0));
    assert_eq!(nodes.cluster.ask(0, &Request::delete("/v1/kv?prefix=odd/")).status, 507);
    assert_eq!(nodes.cluster.ask(0, &Request::get("/readyz")).status, 503);
    nodes.check(0, 1, 0);
    assert_eq!(ballast.metadata().unwrap().len(), before);
    nodes.cluster.kill9(0);
    nodes.disks[0].leave(0);

    nodes.cluster.restart(0);
    nodes.check(0, 1, 0);
    // A clean stop flushes.
    assert_eq!(nodes.cluster.terminate(0).code, Some(0));
    let log = nodes.rocksdb_log();
    assert!(!log.contains("No space left on device"), "{log}");
}

#[test]
fn a_start_without_any_space_waits_and_says_so() {
    let Some(mut nodes) = Nodes::start_with(&[DISK_MIB], &[("VAULTDB_BALLAST_BYTES", "0")]) else { return };
    nodes.write(1, 0);
    nodes.cluster.kill9(0);
    nodes.disks[0].leave(0);

    nodes.cluster.restart(0);
    eventually("it says why it waits", LIMIT, || {
        let ready = nodes.cluster.send(0, &Request::get("/readyz")).map_err(|error| format!("{error:?}"))?;
        ready.text().contains("waiting for disk space").then_some(()).ok_or_else(|| ready.text())
    });
    nodes.disks[0].clear();
    nodes.check(0, 3, 0);
    nodes.write(1, 1);
    nodes.assert_running();
}

#[test]
fn a_secure_node_starts_on_a_full_disk() {
    let secrets = tempfile::tempdir().unwrap();
    let file = secrets.path().join("secret");
    let old_secret = "q3Jx0mV8c1T+Zr5uLw9aHk2dYe7NfB4sGp6iXo/CtUM=";
    let new_secret = "7hWn2Kc9vRb4Xe1sLq8uZt5yAm3oDf6gJi0pNw/HkTE=";
    std::fs::write(&file, old_secret).unwrap();
    let Some(mut nodes) = Nodes::start(&[DISK_MIB]) else { return };
    let node = &mut nodes.cluster.nodes[0];
    node.env.push(("VAULTDB_CLUSTER_SECRET_FILE", file.to_str().unwrap().into()));
    let ballast = node.data.join("ballast");
    let authority = node.data.join("ca.pem");
    let authorities = || std::fs::read_to_string(&authority).unwrap().matches("BEGIN CERTIFICATE").count();
    let restart_on_full_disk = |nodes: &mut Nodes| {
        nodes.disks[0].leave(0);
        nodes.cluster.restart(0);
    };
    let wait_for = |nodes: &mut Nodes, text: &str, count: usize| {
        eventually(text, LIMIT, || {
            nodes.assert_running();
            let node = &nodes.cluster.nodes[0];
            (node.log_text().matches(text).count() >= count).then_some(()).ok_or_else(|| node.log_tail())
        });
    };

    // Without a ballast, the start cannot store the secret.
    nodes.cluster.kill9(0);
    std::fs::remove_file(&ballast).unwrap();
    restart_on_full_disk(&mut nodes);
    wait_for(&mut nodes, "waiting for disk space", 1);
    nodes.disks[0].clear();
    wait_for(&mut nodes, "ready: https://", 1);
    assert_eq!(authorities(), 1);

    // The ballast has grown back before the node is ready. A start that fails on a mistake does not spend it.
    nodes.cluster.kill9(0);
    let ballast_bytes = std::fs::metadata(&ballast).unwrap().len();
    nodes.cluster.nodes[0].env.push(("VAULTDB_TLS_CLIENT_CA", "missing.pem".into()));
    restart_on_full_disk(&mut nodes);
    assert_eq!(nodes.cluster.nodes[0].reap(LIMIT).code, Some(2));
    assert_eq!(std::fs::metadata(&ballast).unwrap().len(), ballast_bytes);
    nodes.cluster.nodes[0].env.pop();

    // The space of the ballast takes a new secret and its authority.
    std::fs::write(&file, format!("{old_secret}\n{new_secret}\n")).unwrap();
    restart_on_full_disk(&mut nodes);
    wait_for(&mut nodes, "ready: https://", 2);
    assert_eq!(authorities(), 2);
}

#[test]
fn a_leader_without_inodes_hands_over_and_resumes() {
    let Some(mut nodes) = Nodes::start(&[DISK_MIB; 3]) else { return };
    let leader = nodes.cluster.leader();
    let files = nodes.disks[leader].use_up_inodes();
    nodes.cluster.wait_for_leader_other_than(leader);
    let (state, reason) = nodes.cluster.status(leader).component("disk");
    assert!(state == "failed" && reason.contains("no inodes"), "{reason}");
    nodes.cluster.must_put((leader + 1) % 3, "meanwhile", "v");

    std::fs::remove_dir_all(files).unwrap();
    nodes.write(1, 0);
    nodes.check(leader, 3, 0);
    nodes.assert_running();
}

#[test]
fn a_brief_shortage_on_one_disk_or_on_all_keeps_the_history() {
    let Some(mut nodes) = Nodes::start(&[DISK_MIB; 3]) else { return };
    nodes.write(4, 0);
    nodes.delete("odd/");
    let leader = nodes.cluster.leader();
    nodes.pause(leader);
    // The transfer takes longer than the leader's checks of the history.
    nodes.cluster.wait_for_leader_other_than(leader);
    (0..3).for_each(|node| nodes.pause(node));
    nodes.disks.iter().for_each(|disk| disk.clear());

    nodes.write(1, 1);
    for node in 0..3 {
        assert_eq!(nodes.cluster.status(node).0["store"]["oldest_revision"], 0);
    }
    nodes.assert_running();
}

/// The log of the others has all that it lacks, also after the leader has changed and the store has shrunk.
#[test]
fn a_paused_follower_keeps_its_data_and_catches_up_from_the_log() {
    let Some(mut nodes) = Nodes::start(&[4 * DISK_MIB, 4 * DISK_MIB, DISK_MIB / 3]) else { return };
    nodes.write(16, 0);
    nodes.check(2, 63, 0);
    nodes.pause(2);
    nodes.write(1, 1);
    nodes.delete("odd/");
    nodes.compact();
    let successor = 1 - nodes.cluster.wait_for_leader(&[0, 1]);
    nodes.ask_until_accepted(&Request::post("/v1/leader", format!(r#"{{"name":"node{successor}"}}"#)));
    let stale = nodes.cluster.ask(2, &Request::get(format!("/v1/kv/{}?consistency=stale", key(63))));
    assert_eq!(stale.status, 200);

    nodes.disks[2].clear();
    nodes.check(2, 0, 1);
    assert!(!nodes.cluster.nodes[successor].log_text().contains("sending a snapshot"));
    nodes.assert_running();
}

/// Not even the description of the snapshot can be stored.
#[test]
fn a_follower_without_a_free_byte_names_what_it_lacks_for_a_snapshot() {
    let _turn = Turn::alone();
    let Some(mut nodes) = Nodes::start(&[DISK_MIB / 3; 3]) else { return };
    nodes.pause(2);
    nodes.write(DISK_MIB / 8, 0);
    eventually("health names the missing bytes", LIMIT, || {
        nodes.disks[2].leave(0);
        let (_, reason) = nodes.cluster.status(2).component("disk");
        reason.contains("MiB are missing for a snapshot").then_some(()).ok_or(reason)
    });
    nodes.disks[2].clear();
    nodes.check(2, 0, 0);
    nodes.assert_running();
}

/// A node whose compaction has found the disk full. Its values are under `most/`.
fn with_failed_compaction(env: &[(&'static str, &str)]) -> Option<Nodes> {
    // With so small a reserve, the node is only tight when its compaction fails.
    let mut nodes = Nodes::start_with(&[DISK_MIB], &[("VAULTDB_DISK_FREE_BYTES_MIN", "2MiB")])?;
    for number in 0..160 {
        let prefix = if number % 10 == 0 { "few" } else { "most" };
        assert!(nodes.put(&format!("{prefix}/{number}"), number));
    }
    nodes.delete("few/");
    // The stop flushes all values, so that it is a compaction that finds the disk full, and not a flush.
    nodes.cluster.terminate(0);
    nodes.cluster.nodes[0].env.extend(env.iter().map(|&(name, value)| (name, value.into())));
    nodes.cluster.restart(0);
    nodes.cluster.wait_formed();
    nodes.disks[0].leave(MIB);
    nodes.compact();
    eventually("RocksDB refuses compactions", LIMIT, || {
        nodes.disks[0].leave(MIB);
        let log = nodes.rocksdb_log();
        log.contains("Cannot clear soft error").then_some(()).ok_or(log)
    });
    Some(nodes)
}

#[test]
fn deletes_free_space_after_a_compaction_has_found_the_disk_full() {
    let Some(mut nodes) = with_failed_compaction(&[]) else { return };
    nodes.delete("most/");
    nodes.write(1, 1);
    nodes.assert_running();
}

/// RocksDB makes flushes wait for a compaction from 20 files in level 0 on.
#[test]
fn flushes_do_not_wait_for_a_compaction_that_cannot_succeed() {
    // Each snapshot flushes.
    let Some(mut nodes) = with_failed_compaction(&[("VAULTDB_SNAPSHOT_LOGS_SINCE_LAST", "1")]) else {
        return;
    };
    let tables = nodes.tables();
    eventually("many files are flushed", LIMIT, || {
        // The node may still be purging its log, after which the compaction would fit.
        nodes.disks[0].leave(MIB);
        let response = nodes.cluster.ask(0, &Request::delete("/v1/kv?prefix=none/"));
        (nodes.tables() >= tables + 30).then_some(()).ok_or_else(|| response.text())
    });
    nodes.disks[0].clear();
    nodes.write(10, 1);
    nodes.assert_running();
}

/// A node whose flush has found the disk full.
fn with_waiting_flush(env: &[(&'static str, &str)]) -> Option<Nodes> {
    let mut nodes = Nodes::start_with(&[DISK_MIB], env)?;
    // This is more log than a full disk may keep, so the node will flush to purge it.
    nodes.write(3, 0);
    nodes.cluster.must_put(0, "unflushed", "v");
    // The process is suspended while the disk fills. If it saw the disk nearly full, it would flush while there is still space.
    nodes.cluster.pause(0);
    nodes.disks[0].leave(0);
    nodes.cluster.resume(0);
    eventually("RocksDB finds the disk full", LIMIT, || {
        nodes.disks[0].leave(0);
        let node = &nodes.cluster.nodes[0];
        node.log_text()
            .contains(".sst: No space left on device (waiting")
            .then_some(())
            .ok_or_else(|| node.log_tail())
    });
    Some(nodes)
}

#[test]
fn a_node_exits_when_it_has_waited_too_long_for_space() {
    let Some(mut nodes) = with_waiting_flush(&[("VAULT_FAILPOINT", "space-wait-ms:500")]) else { return };
    let exit = eventually("it exits", LIMIT, || {
        nodes.disks[0].leave(0);
        nodes.cluster.nodes[0].exited().ok_or("it runs".into())
    });
    assert_eq!(exit, Some(70), "{}", nodes.cluster.nodes[0].log_tail());
    nodes.disks[0].clear();
    nodes.cluster.restart(0);
    nodes.check(0, 11, 0);
}

#[test]
fn a_node_exits_when_only_its_cleanup_has_waited_too_long_for_space() {
    let env = [("VAULT_FAILPOINT", "space-wait-ms:500")];
    let Some(mut nodes) = Nodes::start_with(&[DISK_MIB], &env) else { return };
    nodes.cluster.must_put(0, "key", "first");
    nodes.cluster.must_put(0, "key", "second");
    nodes.disks[0].leave(0);
    nodes.compact();
    let exit = eventually("it exits", LIMIT, || {
        nodes.disks[0].leave(0);
        nodes.cluster.nodes[0].exited().ok_or("it runs".into())
    });
    assert_eq!(exit, Some(70), "{}", nodes.cluster.nodes[0].log_tail());
}

#[test]
fn a_flush_that_finds_the_disk_full_goes_on_once_there_is_space() {
    let Some(mut nodes) = with_waiting_flush(&[]) else { return };
    nodes.disks[0].clear();
    nodes.write(10, 100);
    // A listing needs all writes in RocksDB.
    eventually("the keys are listed", LIMIT, || {
        match nodes.cluster.ask(0, &Request::get("/v1/kv?limit=1")) {
            response if response.status == 200 => Ok(()),
            response => Err(response.text()),
        }
    });
    nodes.assert_running();
}

#[test]
fn a_delete_whose_events_do_not_fit_is_refused_and_its_parts_are_not() {
    let Some(mut nodes) = Nodes::start(&[DISK_MIB]) else { return };
    nodes.write_long_names("");
    eventually("the node sees what is left", LIMIT, || {
        nodes.disks[0].leave(26 * MIB);
        if nodes.put("refused", 0) {
            Err("it takes values".into())
        } else {
            Ok(())
        }
    });
    let response = nodes.cluster.ask(0, &Request::delete("/v1/kv?prefix=long/"));
    assert_eq!((response.status, response.applied().as_str()), (507, "no"), "{}", response.text());
    // A compaction that began before the disk was filled may hold the rest of the space until it ends or fails. If a flush
    // fails meanwhile, RocksDB tries again only after five seconds, which is the timeout of a request.
    eventually("a tenth is deleted", LIMIT, || {
        let response = nodes.cluster.ask(0, &Request::delete("/v1/kv?prefix=long/0/"));
        assert!(matches!(response.status, 200 | 504 | 507), "{}", response.text());
        (response.status == 200).then_some(()).ok_or_else(|| response.text())
    });
    nodes.assert_running();
}

#[test]
fn many_small_keys_are_deleted_if_another_program_leaves_the_reserve() {
    let _turn = Turn::alone();
    let Some(mut nodes) = Nodes::start(&[DISK_MIB]) else { return };
    let mut dice = fastrand::Rng::with_seed(1);
    for first in (0..90_000).step_by(100) {
        let pairs = (first..first + 100).map(|number| {
            let value: String = (0..28).map(|_| format!("{:032x}", dice.u128(..))).collect();
            (format!("small/{}/{number}", number % 10), json!(value))
        });
        let body = serde_json::Value::Object(pairs.collect()).to_string();
        nodes.ask_until_accepted(&Request::post("/key", body));
    }
    // This is the free space at which the node's own values would end.
    let disk = &nodes.cluster.status(0).0["disk"];
    nodes.disks[0].leave(disk["free_bytes"].as_u64().unwrap() - disk["room_bytes"].as_u64().unwrap() - MIB);

    for prefix in 0..10 {
        nodes.ask_until_accepted(&Request::delete(format!("/v1/kv?prefix=small/{prefix}/")));
    }
    nodes.ask_until_accepted(&Request::put("/v1/kv/later", "v"));
    nodes.assert_running();
}
