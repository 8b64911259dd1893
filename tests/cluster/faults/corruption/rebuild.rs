//! Plans of clusters that detect damage soon, and waits for the repair or the rebuild of a damaged node.

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use crate::support::{eventually, vaultdb, Cluster, Plan, Request};

pub const REBUILT_LIMIT: Duration = Duration::from_secs(60);
/// Exit code of a node that should be restarted.
pub const UNFIT: i32 = 70;

/// Frequent snapshots, small log segments, and a verification of all data every second.
pub fn plan(nodes: usize) -> Plan {
    let env = [
        ("VAULTDB_SNAPSHOT_LOGS_SINCE_LAST", "200"),
        ("VAULTDB_WAL_SEGMENT_BYTES", "256KiB"),
        ("VAULTDB_WAL_CACHE_BYTES", "64KiB"),
        ("VAULTDB_SCRUB_INTERVAL_MS", "1000"),
    ];
    Plan { env: env.map(|(name, value)| (name, value.to_owned())).to_vec(), ..Plan::nodes(nodes) }
}

/// Restarts the node whenever it exits with 70, until it is a voter under a new id.
pub fn supervise(cluster: &mut Cluster, victim: usize, old_id: u64, what: &str) -> u64 {
    let name = cluster.nodes[victim].name.clone();
    let others: Vec<usize> = (0..cluster.nodes.len()).filter(|i| *i != victim).collect();
    eventually(&format!("{name} is rebuilt: {what}"), REBUILT_LIMIT, || {
        keep_running(cluster, victim, what);
        let mut ids = vec![cluster.nodes[victim].status()?.id().ok_or("it has no id yet")?];
        for i in &others {
            let status = cluster.nodes[*i].status()?;
            let member = status.member(&name).filter(|member| member.voter).ok_or("it is no voter yet")?;
            if status.members().len() != cluster.nodes.len() {
                return Err(format!("{:?}", status.members()));
            }
            ids.push(member.id);
        }
        match ids.iter().all(|id| *id == ids[0] && *id != old_id) {
            true => Ok(ids[0]),
            false => Err(format!("ids {ids:?}, before {old_id}")),
        }
    })
}

/// Restarts the node whenever it exits with 70, until its process reports a repair. Returns its events.
pub fn wait_repaired(cluster: &mut Cluster, victim: usize) -> String {
    eventually(&format!("node{victim} is repaired"), REBUILT_LIMIT, || {
        keep_running(cluster, victim, "a repair");
        let events =
            cluster.send(victim, &Request::get("/v1/events")).map_err(|error| format!("{error:?}"))?.text();
        events.contains(r#""repaired""#).then(|| events.clone()).ok_or(events)
    })
}

fn keep_running(cluster: &mut Cluster, victim: usize, what: &str) {
    if let Some(code) = cluster.nodes[victim].exited() {
        assert_eq!(code, Some(UNFIT), "{what}:\n{}", cluster.nodes[victim].log_tail());
    }
    if !cluster.nodes[victim].runs() {
        cluster.restart(victim);
    }
}

/// Runs `vaultdb check` on a stopped node.
pub fn check(cluster: &Cluster, node: usize, code: i32, said: &[&str]) {
    let output = vaultdb().arg("check").arg(&cluster.nodes[node].data).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.code() == Some(code) && said.iter().all(|part| text.contains(part)), "{output:?}");
}

pub fn wait_healthy(cluster: &Cluster, victim: usize) {
    eventually("integrity is healthy", REBUILT_LIMIT, || {
        let status = cluster.nodes[victim].status()?;
        let components = status.0.pointer("/health/components").and_then(|found| found.as_array()).cloned();
        let found = components.into_iter().flatten().find(|component| component["name"] == "integrity");
        match found {
            Some(component) if component["state"] == "healthy" => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

/// The corruption marker for the next start.
pub fn noted(data: &Path) -> Value {
    read_json(&data.join("quarantine.json"))
}

pub fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}
