//! Nodes with default settings whose own data fills their disks: they never exit, and need no operator.

use std::time::Duration;

use serde_json::json;
use tempfile::TempDir;

use crate::support::{eventually, skip, Cluster, Plan, Request, SmallDisk, Turn};

const MIB: u64 = 1 << 20;
const DISK_MIB: u64 = 192;
const VALUE_BYTES: usize = 256 << 10;
const LIMIT: Duration = Duration::from_secs(60);

/// The nodes are declared first, so that they end before their disks are unmounted.
struct Nodes {
    cluster: Cluster,
    disks: Vec<SmallDisk>,
    _dir: TempDir,
}

impl Nodes {
    /// `None` if this machine does not allow mounting.
    fn start(disks_mib: &[u64]) -> Option<Self> {
        Self::start_with(disks_mib, &[])
    }

    fn start_with(disks_mib: &[u64], env: &[(&'static str, &str)]) -> Option<Self> {
        let dir = tempfile::Builder::new().prefix("vaultdb-disks-").tempdir().unwrap();
        let mount = |(i, mib): (usize, &u64)| SmallDisk::mount(&dir.path().join(i.to_string()), *mib as u32);
        let disks: Result<Vec<_>, _> = disks_mib.iter().enumerate().map(mount).collect();
        let disks = disks.inspect_err(|why| skip("nodes that fill their disks", why)).ok()?;
        let mut cluster = Cluster::prepare(&Plan::nodes(disks.len()));
        for (node, disk) in cluster.nodes.iter_mut().zip(&disks) {
            node.data = disk.path.join("data");
            node.env.extend(env.iter().map(|&(name, value)| (name, value.into())));
        }
        cluster.start_node(0, None);
        let join = cluster.join_flag(0);
        (1..disks.len()).for_each(|i| cluster.start_node(i, Some(&join)));
        cluster.wait_formed();
        Some(Self { cluster, disks, _dir: dir })
    }

    /// Through the first node. Returns whether it had space.
    fn put(&self, key: &str, seed: u64) -> bool {
        let response = self.cluster.ask(0, &Request::put(format!("/v1/kv/{key}"), value(seed)));
        assert!(matches!(response.status, 200 | 507), "{}", response.text());
        response.status == 200
    }

    /// Writes `mib` MiB under two prefixes in turn. Refusals must end by themselves.
    fn write(&self, mib: u64, round: u64) {
        for number in 0..mib * MIB / VALUE_BYTES as u64 {
            eventually("there is space", LIMIT, || {
                self.put(&key(number), round + number).then_some(()).ok_or_else(|| format!("value {number}"))
            });
        }
    }

    /// Writes 10 MB of names that cannot be compressed, under ten prefixes.
    fn write_long_names(&self, query: &str) {
        let mut dice = fastrand::Rng::with_seed(1);
        for number in 0..2_500 {
            let name: String = std::iter::repeat_with(|| dice.alphanumeric()).take(4_000).collect();
            let response =
                self.cluster.ask(0, &Request::put(format!("/v1/kv/long/{}/{name}{query}", number % 10), "v"));
            assert_eq!(response.status, 200, "{}", response.text());
        }
    }

    fn check(&self, node: usize, number: u64, round: u64) {
        eventually("the value is readable", LIMIT, || {
            let request = Request::get(format!("/v1/kv/{}", key(number)));
            let response = self.cluster.send(node, &request).map_err(|error| format!("{error:?}"))?;
            (response.body == value(round + number)).then_some(()).ok_or(response.status.to_string())
        });
    }

    fn delete(&self, prefix: &str) {
        let response = self.cluster.ask(0, &Request::delete(format!("/v1/kv?prefix={prefix}")));
        assert_eq!(response.status, 200, "{}", response.text());
    }

    fn compact(&self) {
        let compaction = format!(r#"{{"revision":{}}}"#, self.cluster.status(0).revision());
        assert_eq!(self.cluster.ask(0, &Request::post("/v1/compact", compaction)).status, 200);
    }

    /// Repeats a request for as long as the node lacks space for it.
    fn ask_until_accepted(&self, request: &Request) {
        eventually("there is space", LIMIT, || {
            let response = self.cluster.ask(0, request);
            (response.status == 200).then_some(()).ok_or_else(|| response.text())
        });
    }

    /// What the first node's RocksDB has logged since its last start.
    fn rocksdb_log(&self) -> String {
        std::fs::read_to_string(self.cluster.nodes[0].data.join("rocksdb/000001/LOG")).unwrap()
    }

    /// Counts the tables of the first node's RocksDB.
    fn tables(&self) -> usize {
        let files = std::fs::read_dir(self.cluster.nodes[0].data.join("rocksdb/000001")).unwrap();
        files.flatten().filter(|file| file.path().extension().is_some_and(|kind| kind == "sst")).count()
    }

    fn assert_running(&mut self) {
        for node in &mut self.cluster.nodes {
            assert_eq!(node.exited(), None, "{}", node.log_tail());
        }
    }
}

fn key(number: u64) -> String {
    format!("{}/{number}", ["even", "odd"][number as usize % 2])
}

/// It cannot be compressed.
fn value(seed: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    fastrand::Rng::with_seed(seed).fill(&mut value);
    value
}

#[test]
fn most_of_the_disk_is_usable_and_one_delete_frees_it() {
    let _turn = Turn::alone();
    let Some(mut nodes) = Nodes::start(&[DISK_MIB]) else { return };
    nodes.write(DISK_MIB * 7 / 10, 0);
    let is_refused = (0..1_000).any(|number| !nodes.put(&format!("odd/more{number}"), number));
    assert!(is_refused);

    // Every file keeps half of its values, so all of them have to be rewritten.
    nodes.delete("odd/");
    for number in 0..DISK_MIB / 4 * MIB / VALUE_BYTES as u64 {
        eventually("the space is free", LIMIT, || {
            nodes.put(&format!("new/{number}"), number).then_some(()).ok_or_else(|| format!("value {number}"))
        });
    }
    nodes.check(0, 2, 0);
    nodes.assert_running();
}

#[test]
fn a_node_without_a_free_byte_starts_reads_deletes_and_recovers() {
    let Some(mut nodes) = Nodes::start(&[DISK_MIB]) else { return };
    nodes.write(40, 0);
    // Another program takes the last byte, and then what the running node releases.
    let ballast = nodes.cluster.nodes[0].data.join("ballast");
    let before = ballast.metadata().unwrap().len();
    eventually("the ballast is released", LIMIT, || {
        // The node also purges its log, which may free enough for values again.
        if ballast.metadata().unwrap().len() < before && !nodes.put("refused", 0) {
            return Ok(());
        }
        nodes.disks[0].leave(0);
        Err("it is whole, or the node has found other space".into())
    });
    nodes.assert_running();
    nodes.cluster.kill9(0);
    nodes.disks[0].leave(0);

    nodes.cluster.restart(0);
    nodes.check(0, 159, 0);
    nodes.delete("odd/");
    nodes.delete("even/");
    nodes.write(1, 1);
    nodes.assert_running();
}

/// The log is too short to be purged, so only the ballast can give the start its space.
#[test]
fn a_start_without_a_free_byte_can_flush_the_entries_that_it_applies_again() {
    let Some(mut nodes) = Nodes::start(&[DISK_MIB]) else { return };
    // Two values do not fill a memtable, so they are not flushed.
    assert!((0..2).all(|number| nodes.put(&key(number), number)));
    eventually("the ballast is released", LIMIT, || {
        nodes.disks[0].leave(0);
        let (_, reason) = nodes.cluster.status(0).component("disk");
        reason.contains("the ballast is released").then_some(()).ok_or(reason)
    });
    nodes.cluster.kill9(0);
    nodes.disks[0].leave(0);

    nodes.cluster.restart(0);
    nodes.check(0, 1, 0);
    // A clean stop flushes.
    assert_eq!(nodes.cluster.terminate(0).code, Some(0));
    let log = nodes.rocksdb_log();
    assert!(!log.contains("No space left on device"), "{log}");
}

/// A node that has no ballast to release, and whose compaction has found the disk full. Its values are under `most/`.
fn with_failed_compaction(env: &[(&'static str, &str)]) -> Option<Nodes> {
    let mut nodes = Nodes::start_with(&[DISK_MIB], &[("VAULTDB_BALLAST_BYTES", "0")])?;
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

#[test]
fn a_large_lease_ends_on_a_disk_that_another_program_has_filled() {
    let Some(mut nodes) = Nodes::start(&[DISK_MIB]) else { return };
    let granted = nodes.cluster.ask(0, &Request::post("/v1/leases", r#"{"ttl":"1h"}"#)).json();
    let lease = granted["lease"].as_str().unwrap();
    nodes.write_long_names(&format!("?lease={lease}"));
    nodes.disks[0].leave(0);

    eventually("the lease has ended", LIMIT, || {
        match nodes.cluster.ask(0, &Request::delete(format!("/v1/leases/{lease}"))) {
            response if matches!(response.status, 200 | 404) => Ok(()),
            response => Err(response.text()),
        }
    });
    // The lease ends in parts. Meanwhile a flush may wait for space, and requests with it.
    eventually("its keys are gone, and their space takes a value", LIMIT, || {
        let listed = nodes.cluster.ask(0, &Request::get("/v1/kv?prefix=long/&limit=1")).json();
        let written = nodes.cluster.put(0, "later", "v", "");
        (listed["items"] == json!([]) && written.status == 200).then_some(()).ok_or_else(|| written.text())
    });
    nodes.assert_running();
}

/// A node that has no ballast to release, and whose flush has found the disk full.
fn with_waiting_flush(env: &[(&'static str, &str)]) -> Option<Nodes> {
    let nodes = Nodes::start_with(&[DISK_MIB], &[&[("VAULTDB_BALLAST_BYTES", "0")], env].concat())?;
    // This is more log than a full disk may keep, so the node will flush to purge it.
    nodes.write(3, 0);
    nodes.cluster.must_put(0, "unflushed", "v");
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
    let env = [("VAULTDB_BALLAST_BYTES", "0"), ("VAULT_FAILPOINT", "space-wait-ms:500")];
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
        nodes.disks[0].leave(12 * MIB);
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
fn many_small_keys_are_deleted_on_a_disk_that_another_program_has_filled() {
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
    nodes.disks[0].leave(0);

    for prefix in 0..10 {
        nodes.ask_until_accepted(&Request::delete(format!("/v1/kv?prefix=small/{prefix}/")));
    }
    nodes.ask_until_accepted(&Request::put("/v1/kv/later", "v"));
    nodes.assert_running();
}

/// The last node is stopped with data that takes 60 % of its disk, and needs a snapshot of as much. Also returns its id.
fn with_outdated_follower() -> Option<(Nodes, Option<u64>)> {
    let mut nodes = Nodes::start(&[DISK_MIB; 3])?;
    let mib = DISK_MIB * 6 / 10;
    nodes.write(mib, 0);
    nodes.check(2, 4 * mib - 1, 0);
    let id = nodes.cluster.status(2).id();
    nodes.cluster.terminate(2);
    nodes.write(mib / 4, 1);
    Some((nodes, id))
}

#[test]
fn a_snapshot_arrives_although_the_old_data_takes_most_of_the_disk() {
    let _turn = Turn::alone();
    let Some((mut nodes, id)) = with_outdated_follower() else { return };
    nodes.cluster.restart(2);
    nodes.check(2, 0, 1);
    nodes.check(2, 400, 0);
    assert!(nodes.cluster.nodes[2].log_text().contains("does not fit beside the outdated data"));
    assert_eq!(nodes.cluster.status(2).id(), id);
    nodes.assert_running();
}

#[test]
fn a_follower_that_dies_after_it_has_removed_its_data_is_repaired() {
    let _turn = Turn::alone();
    let Some((mut nodes, id)) = with_outdated_follower() else { return };
    nodes.cluster.nodes[2].env.push(("VAULT_FAILPOINT", "snapshot-received:1".into()));
    nodes.cluster.restart(2);
    nodes.cluster.nodes[2].env.pop();
    eventually("it dies", LIMIT, || nodes.cluster.nodes[2].exited().ok_or("it runs".into()));

    nodes.cluster.restart(2);
    nodes.check(2, 0, 1);
    nodes.check(2, 400, 0);
    assert_eq!(nodes.cluster.status(2).id(), id);
    nodes.assert_running();
}

/// Not even the description of the snapshot can be stored.
#[test]
fn a_follower_without_a_free_byte_names_what_it_lacks_for_a_snapshot() {
    let _turn = Turn::alone();
    let Some(mut nodes) = Nodes::start(&[DISK_MIB / 3; 3]) else { return };
    eventually("the ballast is gone, too", LIMIT, || {
        nodes.disks[2].leave(0);
        let (_, reason) = nodes.cluster.status(2).component("disk");
        reason.contains("the ballast is released").then_some(()).ok_or(reason)
    });
    nodes.disks[2].leave(0);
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

#[test]
fn a_follower_with_a_smaller_disk_names_what_it_lacks_and_catches_up_after_a_delete() {
    let _turn = Turn::alone();
    let Some(mut nodes) = Nodes::start(&[DISK_MIB, DISK_MIB, DISK_MIB / 3]) else { return };
    nodes.write(DISK_MIB * 6 / 10, 0);
    eventually("health names the missing bytes", LIMIT, || match nodes.cluster.status(2).component("disk") {
        (_, reason) if reason.contains("MiB are missing for a snapshot") => Ok(()),
        (_, reason) => Err(reason),
    });
    nodes.assert_running();

    delete_all_and_check_follower(&mut nodes);
}

fn delete_all_and_check_follower(nodes: &mut Nodes) {
    nodes.delete("odd/");
    nodes.delete("even/");
    nodes.write(1, 1);
    nodes.compact();
    nodes.check(2, 0, 1);
    nodes.assert_running();
}

/// The last node has no space for a few values, which the logs of the others keep.
fn with_full_follower() -> Option<Nodes> {
    let nodes = Nodes::start(&[4 * DISK_MIB, 4 * DISK_MIB, DISK_MIB / 3])?;
    nodes.write(16, 0);
    nodes.check(2, 63, 0);
    eventually("the follower lags", LIMIT, || {
        nodes.disks[2].leave(0);
        nodes.cluster.put(0, "odd/small", "v", "");
        let (_, reason) = nodes.cluster.status(2).component("cluster");
        reason.contains("committed entries do not reach this node").then_some(()).ok_or(reason)
    });
    Some(nodes)
}

#[test]
fn a_delete_frees_a_full_follower_that_has_refused_the_values_before_it() {
    let Some(mut nodes) = with_full_follower() else { return };
    delete_all_and_check_follower(&mut nodes);
}

#[test]
fn a_delete_frees_a_full_follower_whose_log_the_new_leader_cannot_probe() {
    let Some(mut nodes) = with_full_follower() else { return };
    let successor = 1 - nodes.cluster.wait_for_leader(&[0, 1]);
    nodes.ask_until_accepted(&Request::post("/v1/leader", format!(r#"{{"name":"node{successor}"}}"#)));
    delete_all_and_check_follower(&mut nodes);
}

/// The follower has been sent every entry, so it must not remove its state for a snapshot that ends with the last of them.
#[test]
fn a_delete_frees_a_follower_whose_log_waits_for_space() {
    let env = [("VAULTDB_WAL_SEGMENT_BYTES", "64KiB"), ("VAULTDB_BALLAST_BYTES", "0")];
    let Some(mut nodes) = Nodes::start_with(&[4 * DISK_MIB, 4 * DISK_MIB, DISK_MIB / 3], &env) else {
        return;
    };
    nodes.cluster.must_put(0, "last/key", "v");
    nodes.write(16, 0);
    nodes.check(2, 63, 0);
    eventually("its log waits", LIMIT, || {
        nodes.disks[2].leave(0);
        nodes.delete("none/");
        let (_, reason) = nodes.cluster.status(2).component("wal");
        reason.contains("has waited for the disk for over 2000 ms").then_some(()).ok_or(reason)
    });

    nodes.delete("odd/");
    // A compaction keeps what its own revision has deleted.
    nodes.delete("last/");
    nodes.compact();
    nodes.check(2, 0, 0);
    nodes.assert_running();
}
