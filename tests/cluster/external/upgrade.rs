//! A cluster is upgraded one node at a time under load and loses nothing. A node can go back until the cluster version rises;
//! after that, the old release refuses to start and leaves the data as it is. If it does not rise, the whole cluster can go back.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use vaultdb_kv::backup::{encode_record, BackupEncoder, BackupFormat, BackupHeader};
use vaultdb_kv::{ListItem, Versions};

use crate::core::backup::restore;
use crate::faults::corruption::rebuild::wait_repaired;
use crate::support::cluster::FORM_LIMIT;
use crate::support::commands::succeeds;
use crate::support::{eventually, skip, Cluster, Load, LoadPlan, Plan, Request};

const LOAD_LIMIT: Duration = Duration::from_secs(20);
const EXIT_LIMIT: Duration = Duration::from_secs(20);
/// A line for each release, the last one last: its version and its commit.
const RELEASES: &str = include_str!("../../../scripts/releases.txt");
/// The log is purged early, so that a node without data needs a snapshot.
const SETTINGS: [(&str, &str); 3] = [
    ("VAULTDB_BACKUP_CHANGES_INTERVAL", "100ms"),
    ("VAULTDB_SNAPSHOT_LOGS_SINCE_LAST", "300"),
    ("VAULTDB_SNAPSHOT_LOGS_TO_KEEP", "200"),
];

struct Release {
    binary: PathBuf,
    env: Vec<(&'static str, String)>,
}

fn this_tree() -> Release {
    Release { binary: env!("CARGO_BIN_EXE_vaultdb").into(), env: Vec::new() }
}

/// Waits until all nodes have the same cluster version, which is at least `min`.
fn wait_version(cluster: &Cluster, min: u64) -> u64 {
    eventually(&format!("the cluster version is {min} or higher"), FORM_LIMIT, || {
        let versions = [0, 1, 2].map(|node| cluster.status(node).number("/cluster/version"));
        match versions.iter().all(|version| *version == versions[0]) && versions[0] >= min {
            true => Ok(versions[0]),
            false => Err(format!("{versions:?}")),
        }
    })
}

fn env_of(release: &Release) -> Vec<(&'static str, String)> {
    release.env.iter().cloned().chain(SETTINGS.map(|(name, value)| (name, value.to_owned()))).collect()
}

/// Lets the node lead until it has archived the current revision.
fn archive_by(cluster: &Cluster, node: usize) {
    // On a busy machine, an election can leave the outcome of this write unknown. Any revision will do, so it is repeated.
    let revision = eventually(&format!("node{node} acknowledges a write"), FORM_LIMIT, || {
        let response = cluster.put(node, "archived", "v", "");
        assert!(matches!(response.status, 200 | 504), "{}", response.text());
        response.json()["revision"].as_u64().filter(|_| response.status == 200).ok_or(response.text())
    });
    eventually(&format!("node{node} has archived revision {revision}"), FORM_LIMIT, || {
        let led = cluster.ask(node, &Request::post("/v1/leader", format!(r#"{{"name":"node{node}"}}"#)));
        let backup = cluster.status(node).0["backup"].clone();
        (led.status == 200 && backup["revision"].as_u64() >= Some(revision))
            .then_some(())
            .ok_or(backup.to_string())
    });
}

fn assert_one_whole_line(reader: &Release, archive: &Path) {
    let backup = |words: &[&str]| {
        let output = Command::new(&reader.binary).arg("backup").args(words).arg(archive).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success() && errors.is_empty(), "{words:?}: {errors}");
        output.stdout
    };
    backup(&["verify"]);
    let listed: Value = serde_json::from_slice(&backup(&["list", "--output=json"])).unwrap();
    let lines = listed["clusters"].as_array().unwrap();
    assert!(lines.len() == 1 && lines[0]["gaps"][0].is_null(), "{listed}");
}

fn start(cluster: &mut Cluster, node: usize, release: &Release) {
    cluster.nodes[node].binary.clone_from(&release.binary);
    cluster.nodes[node].env = env_of(release);
    cluster.restart(node);
}

fn exchange(cluster: &mut Cluster, node: usize, release: &Release, load: &Load) {
    assert_eq!(cluster.terminate(node).code, Some(0), "exit code of node{node}");
    load.wait_acked(50, LOAD_LIMIT);
    start(cluster, node, release);
    cluster.wait_formed();
    archive_by(cluster, node);
    load.wait_acked(50, LOAD_LIMIT);
}

/// The node loses its disk, and gets a snapshot of `leader`. Then it leads.
fn rebuild(cluster: &mut Cluster, node: usize, leader: usize) {
    eventually(&format!("node{leader} has purged its log"), FORM_LIMIT, || {
        let raft = &cluster.status(leader).0["raft"];
        raft["purged"].as_u64().filter(|index| *index > 0).ok_or(raft.to_string())
    });
    archive_by(cluster, leader);
    cluster.kill9(node);
    cluster.wipe(node);
    cluster.start_node(node, Some(&cluster.join_flag(leader)));
    cluster.wait_formed();
    archive_by(cluster, node);
}

/// The node loses its state, and gets that of another member.
fn damage(cluster: &mut Cluster, node: usize) {
    cluster.kill9(node);
    for part in ["rocksdb", "snapshots"] {
        std::fs::remove_dir_all(cluster.nodes[node].data.join(part)).unwrap();
    }
    wait_repaired(cluster, node);
    cluster.wait_formed();
}

/// Leaves node2 stopped.
fn old_release_is_refused(cluster: &mut Cluster, old: &Release, version: u64) {
    cluster.kill9(2);
    start(cluster, 2, old);
    let node = &mut cluster.nodes[2];
    assert_eq!(node.reap(EXIT_LIMIT).code, Some(1), "{}", node.log_tail());
    let told = format!("cluster version {version}, supported ");
    assert!(node.log_text().contains(&told), "{}", node.log_tail());
}

/// `newest`: the newest cluster version that the new release supports.
fn upgrade_loses_nothing(old: &Release, new: &Release, newest: u32) {
    let archive = tempfile::tempdir().unwrap();
    let flags = vec![format!("--backup-to={}", archive.path().display())];
    let plan = Plan { binary: Some(old.binary.clone()), env: env_of(old), flags, ..Plan::nodes(3) };
    let mut cluster = Cluster::start_plan(&plan);
    // A new cluster begins with the newest version that its release supports.
    let (before, newest) = (wait_version(&cluster, 1), u64::from(newest));
    cluster.must_put(0, "old", "before");
    let load = Load::start(&cluster.ports(), &LoadPlan::new("upgrade", 4));
    load.wait_acked(100, LOAD_LIMIT);
    exchange(&mut cluster, 0, new, &load);
    // Each release installs a snapshot of the other. Meanwhile, node2 keeps the version from rising.
    rebuild(&mut cluster, 1, 0);
    rebuild(&mut cluster, 0, 1);
    damage(&mut cluster, 0);
    for (node, release) in [(1, new), (1, old), (2, new)] {
        exchange(&mut cluster, node, release, &load);
    }
    damage(&mut cluster, 2);
    assert_eq!(wait_version(&cluster, before), before, "node1 still has the old release");
    assert_one_whole_line(old, archive.path());
    exchange(&mut cluster, 1, new, &load);
    assert_eq!(wait_version(&cluster, newest), newest);
    if newest > before {
        old_release_is_refused(&mut cluster, old, newest);
        start(&mut cluster, 2, new);
        cluster.wait_formed();
        load.wait_acked(50, LOAD_LIMIT);
    } else {
        // No node of the old release has held the others back, and it must still read all that they have written.
        for node in 0..3 {
            exchange(&mut cluster, node, old, &load);
        }
        assert_one_whole_line(old, archive.path());
        for node in 0..3 {
            exchange(&mut cluster, node, new, &load);
        }
    }
    // The history reaches back to the version that the old release wrote.
    let revision = cluster.must_put(0, "old", "after");
    for node in 0..3 {
        assert_eq!(cluster.get(node, "old", &format!("revision={}", revision - 1)).text(), "before");
        assert_eq!(cluster.get(node, "old", "").header("vault-version"), Some("2"));
    }
    // A cron job may still run the old release.
    let from = format!("localhost:{}", cluster.port(0));
    succeeds(
        Command::new(&old.binary).args(["backup", "save", "--from", &from]).arg(cluster.dir().join("backup")),
    );
    let history = load.stop();
    println!("upgrade: {}", history.summary());
    archive_by(&cluster, 0);
    assert_one_whole_line(new, archive.path());
    cluster.wait_converged();
    history.verify(&cluster.ports());
    history.verify_same(&cluster.ports());
}

/// The new release is this one, which claims to support one version more.
#[test]
fn upgrade_to_the_next_version() {
    let env = vec![("VAULT_FAILPOINT", "next-version:1".to_owned())];
    let new = Release { env, ..this_tree() };
    upgrade_loses_nothing(&this_tree(), &new, Versions::of_this_build().newest + 1);
}

/// Requires the binary that `scripts/previous-release.sh` builds.
#[test]
fn upgrade_from_the_previous_release() {
    let last = RELEASES.lines().rfind(|line| !line.starts_with('#'));
    let Some((release, commit)) = last.and_then(|line| line.split_once(' ')) else {
        return skip("upgrade from the previous release", "scripts/releases.txt names none yet");
    };
    let this = this_tree();
    let target = this.binary.parent().and_then(Path::parent).expect("the binary is in target/debug");
    let binary = target.join("releases").join(commit).join("vaultdb");
    if !binary.exists() {
        let why = format!("scripts/previous-release.sh has not built {}", binary.display());
        return skip(&format!("upgrade from release {release}"), &why);
    }
    let old = Release { binary, env: Vec::new() };
    upgrade_loses_nothing(&old, &this, Versions::of_this_build().newest);
}

/// A backup in the format of release 0.2.0 has its cluster version, so the restore leaves the values in their records.
#[test]
fn a_node_converts_the_values_of_an_earlier_release() {
    let value = "v".repeat(5_000);
    let header = BackupHeader {
        cluster_id: "old".into(),
        node: "node0".into(),
        version: "0.2.0".into(),
        revision: 2,
        term: 1,
        log_index: 5,
        cluster_version: 1,
        created_ms: 0,
        mark: None,
        omitted: None,
        quotas: Default::default(),
    };
    let item = ListItem {
        key: b"large",
        value: Some(value.as_bytes()),
        revision: 2,
        created: 2,
        version: 1,
        lease: None,
        attribution: &[],
    };
    let mut record = Vec::new();
    encode_record(&item, &mut record);
    let (mut encoder, beginning) = BackupEncoder::begin(&header, BackupFormat::V1);
    let backup = [beginning, encoder.block(1, &record), encoder.end()].concat();
    let mut cluster = Cluster::prepare(&Plan::nodes(1));
    let file = cluster.dir().join("backup");
    std::fs::write(&file, backup).unwrap();
    assert!(restore(&cluster, 0, &file).status.success());
    cluster.restart(0);
    eventually("the value is converted", FORM_LIMIT, || {
        cluster.nodes[0].log_text().contains("converted 5000 bytes").then_some(()).ok_or("not yet".into())
    });
    assert_eq!(cluster.must_get(0, "large"), Some(value));
}
