//! Data that a node cannot use stay where they are, unless a majority of the others has the same.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};
use vaultdb_kv::{MemberAddr, Versions};
use vaultdb_storage::log::{LogStore, Payload};
use vaultdb_storage::{DiskLog, LogId, LogOptions, VersionedFile};

use super::*;
use crate::repair::known_members::tests::write as write_members;
use crate::{wal_dir, Autopilot, NodeMode, NodeOptions, RaftOptions, ScrubOptions, Stores, Timing};

const WAIT_LIMIT: Duration = Duration::from_secs(60);

fn options(dir: &Path) -> BootOptions {
    let raft_listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let raft = raft_listener.local_addr().unwrap().to_string();
    let node = NodeOptions {
        data_dir: Some(dir.to_owned()),
        mode: NodeMode::Native,
        site: Default::default(),
        raft: RaftOptions {
            timing: Timing {
                heartbeat_interval_ms: 50,
                election_timeout_ms_min: 250,
                election_timeout_ms_max: 400,
            },
            snapshot_logs_since_last: 5_000,
            snapshot_bytes_since_last: u64::MAX,
            snapshot_logs_to_keep: 5_000,
            snapshot_bytes_to_keep: u64::MAX,
            autopilot: Autopilot::default(),
            consistency_check_interval_ms: 0,
            scrub: ScrubOptions { interval_ms: 0, bytes_per_second_max: 1 },
            ..RaftOptions::default()
        },
        store: Default::default(),
        log: Default::default(),
        share_reads: true,
        disk_budget: Default::default(),
        faults: Default::default(),
    };
    BootOptions::new(node, "a".into(), MemberAddr { raft, http: "127.0.0.1:1".into() }, vec![raft_listener])
}

async fn until(mut condition: impl FnMut() -> bool) {
    let wait = async {
        while !condition() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(WAIT_LIMIT, wait).await.unwrap();
}

/// The data of a node that knows another one, which does not run.
async fn member(versions: Versions) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options(dir.path());
    options.node.store.versions = versions;
    let stores = options.node.clone();
    let node = boot(options).await.unwrap();
    until(|| node.status().version == versions.newest).await;
    let cluster_id = node.status().cluster_id;
    node.store().build_snapshot().unwrap();
    node.shutdown().await;
    drop(node);
    // Its last tasks may still write.
    until(|| Stores::open(&stores).is_ok()).await;
    write_members(dir.path(), &cluster_id, "a", &[("a", "127.0.0.1:1"), ("b", "127.0.0.1:2")]);
    dir
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut todo = vec![dir.to_owned()];
    while let Some(path) = todo.pop() {
        match fs::read_dir(&path) {
            Ok(entries) => todo.extend(entries.map(|entry| entry.unwrap().path())),
            Err(_) => drop(found.insert(path.clone(), fs::read(&path).unwrap())),
        }
    }
    found
}

async fn refusal(dir: &Path) -> BootError {
    let booted = timeout(WAIT_LIMIT, boot(options(dir))).await;
    booted.expect("it refuses its data").err().expect("it refuses its data")
}

/// An entry in a format that this version does not know.
#[derive(Debug, Clone)]
struct NewerEntry;

impl Payload for NewerEntry {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend([99, 0]);
    }

    fn decode(_: &[u8]) -> io::Result<Self> {
        Ok(NewerEntry)
    }

    fn weight(&self) -> usize {
        0
    }
}

/// As after a rollback. It is not corruption: the next start with the right version finds everything in place.
#[tokio::test(flavor = "multi_thread")]
async fn data_of_another_version_stay() {
    let names =
        ["identity.json", "members.json", "quarantine.json", "rocksdb/CURRENT-GENERATION", "META", "wal"];
    for name in names {
        let dir = member(Versions::of_this_build()).await;
        let dir = dir.path();
        if name == "wal" {
            let log = DiskLog::<NewerEntry>::open(&wal_dir(dir), LogOptions::default()).unwrap();
            let last = log.bounds().last.unwrap();
            let next = LogId { index: last.index + 1, ..last };
            log.append(vec![(next, NewerEntry)], Box::new(|result| result.unwrap())).unwrap();
        } else {
            let mut snapshots = fs::read_dir(dir.join("snapshots")).unwrap();
            let parent =
                if name == "META" { snapshots.next().unwrap().unwrap().path() } else { dir.to_owned() };
            let file = VersionedFile { name, format: 1 };
            let content = file.load::<Value>(&parent).unwrap().unwrap_or_else(|| serde_json::json!({}));
            VersionedFile { format: 99, ..file }.save(&parent, &content).unwrap();
        }
        let before = files(dir);
        let refused = refusal(dir).await;
        assert!(matches!(refused, BootError::Failed(_)), "{name}: {refused:?}");
        let text = refused.to_string();
        assert!(text.contains(name) && text.contains("format 99"), "{text}");
        assert!(files(dir) == before, "{name}: the data were changed");
    }
}

/// As after a rollback to a release that does not support the cluster version.
#[tokio::test(flavor = "multi_thread")]
async fn data_of_a_newer_cluster_stay() {
    let known = Versions::of_this_build();
    let dir = member(Versions { newest: known.newest + 1, ..known }).await;
    let before = files(dir.path());
    let refused = refusal(dir.path()).await;
    assert!(matches!(refused, BootError::Failed(_)), "{refused:?}");
    let expected = format!("cluster version {}, supported versions: {known}", known.newest + 1);
    assert!(refused.to_string().contains(&expected), "{refused}");
    assert!(files(dir.path()) == before, "the data were changed");
}

/// The other node may be corrupt, too, and then this one may have the better data.
#[tokio::test(flavor = "multi_thread")]
async fn corrupt_data_stay_without_a_majority() {
    let dir = member(Versions::of_this_build()).await;
    let dir = dir.path();
    fs::write(dir.join("identity.json"), "{").unwrap();
    let before = files(dir);
    let refused = refusal(dir).await;
    assert!(matches!(refused, BootError::Fatal(_)), "{refused:?}");
    let text = refused.to_string();
    assert!(text.contains("127.0.0.1:2: ") && text.contains("More than half of the nodes"), "{text}");
    assert!(files(dir) == before, "the data were changed");
}
