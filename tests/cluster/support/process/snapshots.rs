//! Clusters whose snapshots take a while to send, and the reported state of transfers.

use std::time::Duration;

use crate::support::{eventually, Cluster, Dice, Plan, Request};

/// Size of each value that [`fill`] writes, in bytes.
const VALUE_BYTES: usize = 128 * 1024;
/// Number of these values.
/// A snapshot has each of them twice: as a key and in the history.
const VALUES: usize = 48;
/// Time limit for building a snapshot and purging the log.
const PURGE_LIMIT: Duration = Duration::from_secs(30);
/// Time limit for one acknowledged write.
const WRITE_LIMIT: Duration = Duration::from_secs(30);

/// Snapshots every 200 entries, and almost no log entries kept.
pub fn plan(nodes: usize, env: &[(&'static str, &str)]) -> Plan {
    let common = [
        ("VAULTDB_SNAPSHOT_LOGS_SINCE_LAST", "200"),
        ("VAULTDB_SNAPSHOT_LOGS_TO_KEEP", "10"),
        ("VAULTDB_WAL_SEGMENT_BYTES", "256KiB"),
        ("VAULTDB_SNAPSHOT_BYTES_TO_KEEP", "1MiB"),
    ];
    let env = common.iter().chain(env).map(|(name, value)| (*name, (*value).to_owned())).collect();
    Plan { env, ..Plan::nodes(nodes) }
}

fn large_value(number: usize) -> String {
    let mut dice = Dice::new(number as u64 + 1);
    (0..VALUE_BYTES / 8).map(|_| format!("{:08x}", dice.below(u64::from(u32::MAX)))).collect()
}

/// Repeats a write until it is acknowledged, since requests can time out on a busy machine.
pub fn put(cluster: &Cluster, node: usize, key: &str, value: &str) {
    eventually(&format!("{key} is written"), WRITE_LIMIT, || match cluster.put(node, key, value, "") {
        answer if answer.status == 200 => Ok(()),
        answer => Err(answer.text()),
    });
}

/// Writes several megabytes that do not compress well.
pub fn fill(cluster: &Cluster) {
    let leader = cluster.leader();
    for number in 0..VALUES {
        put(cluster, leader, &format!("large-{number}"), &large_value(number));
    }
}

/// Checks that the node has every value of [`fill`].
pub fn check_filled(cluster: &Cluster, node: usize) {
    for number in 0..VALUES {
        let answer = cluster.get(node, &format!("large-{number}"), "consistency=stale");
        assert_eq!(answer.status, 200, "large-{number} on node{node}: {}", answer.text());
        assert!(answer.text() == large_value(number), "large-{number} on node{node} is another one");
    }
}

/// Writes until the leader has purged all entries up to `last_log`, the end of a stopped node's log.
pub fn leave_behind(cluster: &Cluster, last_log: u64) {
    let leader = cluster.leader();
    let mut number = 0;
    eventually("the log is purged beyond what the node has", PURGE_LIMIT, || {
        for _ in 0..20 {
            put(cluster, leader, &format!("small-{}", number % 100), &number.to_string());
            number += 1;
        }
        match cluster.status(leader).number("/raft/purged") {
            purged if purged > last_log => Ok(()),
            purged => Err(format!("purged {purged}, it has {last_log}")),
        }
    });
}

/// The value of a metric without labels.
pub fn metric(cluster: &Cluster, node: usize, name: &str) -> u64 {
    try_metric(cluster, node, name).unwrap_or_else(|reason| panic!("{reason}"))
}

/// Like [`metric`], for a node that may still be starting.
pub fn try_metric(cluster: &Cluster, node: usize, name: &str) -> Result<u64, String> {
    let page = cluster.send(node, &Request::get("/metrics")).map_err(|failure| failure.to_string())?.text();
    let line = page.lines().find_map(|line| line.strip_prefix(&format!("{name} ")));
    line.and_then(|value| value.parse().ok()).ok_or_else(|| format!("no {name} in\n{page}"))
}

/// Transferred and total bytes from `raft.snapshot_transfers`.
pub fn transfer(cluster: &Cluster, node: usize, direction: &str) -> Option<(u64, u64)> {
    let status = cluster.nodes[node].status().ok()?;
    let rows = status.0["raft"]["snapshot_transfers"].as_array().expect("a list").clone();
    let row = rows.iter().find(|row| row["direction"] == direction)?;
    Some((row["bytes_done"].as_u64().unwrap(), row["bytes_total"].as_u64().unwrap()))
}
