//! Crashes of the process: nothing that the log acknowledged is lost, and snapshots are installed completely or not at
//! all.

use std::fs;
use std::path::Path;
use std::process::Command;

use vaultdb_storage::log::LogStore;
use vaultdb_storage::{DiskLog, LogOptions, StateMachine};

use crate::common::log::{append, Blob};
use crate::common::store::{self, at, mix, names, op, set, transfer, value, Model};

const CHILD: &str = "VAULTDB_TEST_CRASH_CHILD";
const ROUNDS: u64 = 8;

fn open_both(dir: &Path) -> (DiskLog<Blob>, StateMachine) {
    let options = LogOptions { segment_bytes: 4096, ..LogOptions::default() };
    (DiskLog::open(&dir.join("wal"), options).unwrap(), store::open(dir))
}

/// Applies the rest of the log, as a node does when it starts.
fn replay(log: &DiskLog<Blob>, store: &StateMachine) {
    let bounds = log.bounds();
    assert!(store.applied().log_id >= bounds.purged, "an entry that is needed was purged");
    let next = store.applied().log_id.map_or(1, |id| id.index + 1);
    let entries = log.read(next..u64::MAX, usize::MAX).unwrap();
    assert_eq!(entries.len() as u64, bounds.last.map_or(0, |last| last.index) + 1 - next);
    for (id, payload) in entries {
        store.apply(&[(id, decode(&payload))]).unwrap();
    }
}

/// The payload contains the seed and the index of the entry.
fn decode(payload: &Blob) -> vaultdb_storage::Op {
    let (seed, index) = payload.0.split_at(8);
    op(u64::from_le_bytes(seed.try_into().unwrap()), u64::from_le_bytes(index.try_into().unwrap()))
}

fn write_and_apply(dir: &Path, round: u64) {
    let (log, store) = open_both(dir);
    replay(&log, &store);
    for step in 0..mix(round) % 200 {
        let random = mix(round << 32 | step);
        let next = log.bounds().last.map_or(1, |last| last.index + 1);
        let upto = next + random % 20;
        let payload = |index: u64| Blob([7u64.to_le_bytes(), index.to_le_bytes()].concat());
        append(&log, (next..upto).map(|index| (at(index), payload(index))).collect());
        fs::write(dir.join("durable"), (upto - 1).to_string()).unwrap();
        let run: Vec<_> = (next..upto).map(|index| (at(index), op(7, index))).collect();
        store.apply(&run).unwrap();
        match random >> 32 & 63 {
            0 => store.flush().unwrap(),
            1 | 2 => {
                let snapshot = store.build_snapshot().unwrap();
                log.purge(snapshot.meta().applied.log_id.unwrap()).unwrap();
            }
            _ => {}
        }
    }
}

#[test]
#[ignore = "no test, but the process that the tests below start"]
fn crashing_process() {
    let arguments = std::env::var(CHILD).unwrap();
    let (step, dir) = arguments.split_once(':').unwrap();
    let dir = Path::new(dir);
    match step {
        "install" => {
            let (peer, store) = (store::open(&dir.join("peer")), store::open(&dir.join("store")));
            let snapshot = transfer(&peer.current_snapshot().unwrap(), &store, 1 << 20);
            store.install_snapshot(&snapshot).unwrap();
        }
        "build" => drop(store::open(&dir.join("store")).build_snapshot().unwrap()),
        round => write_and_apply(dir, round.parse().unwrap()),
    }
    std::process::abort();
}

/// Runs [`crashing_process`] with a failpoint: its name, and how often it is passed before the crash.
fn crash(step: &str, dir: &Path, failpoint: &str) {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["crash::crashing_process", "--exact", "--ignored", "--test-threads=1"])
        .env(CHILD, format!("{step}:{}", dir.display()))
        .env("VAULT_FAILPOINT", failpoint)
        .output()
        .unwrap();
    assert!(!output.status.success());
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!stderr.contains("panicked"), "{stderr}");
}

/// Key 1 is "new" in the snapshot of `peer`, and "old" in `store`.
fn peer_and_store() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let peer = store::open(&dir.path().join("peer"));
    peer.apply(&[(at(1), set(&[(1, "old")])), (at(2), set(&[(1, "new")]))]).unwrap();
    peer.build_snapshot().unwrap();
    let store = store::open(&dir.path().join("store"));
    store.apply(&[(at(1), set(&[(1, "old")]))]).unwrap();
    store.flush().unwrap();
    dir
}

/// Leftovers are removed, and the snapshot can be installed again.
#[test]
fn crash_during_installation_leaves_the_old_or_the_new_state() {
    // The fourth file that would be replaced atomically.
    const NEVER_REACHED: &str = "pointer-before-rename:4";
    let points = [
        ("install-half-filled:1", "old"),
        ("install-filled:1", "old"),
        ("install-opened:1", "old"),
        // The third file that is replaced atomically: after the two descriptions of the snapshot.
        ("pointer-before-rename:3", "old"),
        ("install-switched:1", "new"),
        (NEVER_REACHED, "new"),
    ];
    for (point, expected) in points {
        let dir = peer_and_store();
        crash("install", dir.path(), point);
        let store = store::open(&dir.path().join("store"));
        assert_eq!(value(&store, 1).as_deref(), Some(expected), "{point}");
        assert_eq!(store.applied().log_id, Some(at(if expected == "old" { 1 } else { 2 })), "{point}");
        let generations = names(&dir.path().join("store/rocksdb"));
        assert_eq!(generations.iter().filter(|name| name.parse::<u64>().is_ok()).count(), 1, "{point}");
        assert_eq!(store.current_snapshot().is_some(), point == NEVER_REACHED, "{point}");
        let peer = store::open(&dir.path().join("peer"));
        let snapshot = transfer(&peer.current_snapshot().unwrap(), &store, 1 << 20);
        store.install_snapshot(&snapshot).unwrap();
        assert_eq!(value(&store, 1).as_deref(), Some("new"), "{point}");
    }
}

#[test]
fn crash_during_building_leaves_no_snapshot() {
    let dir = peer_and_store();
    crash("build", dir.path(), "build-checkpointed:1");
    let store = store::open(&dir.path().join("store"));
    assert!(store.current_snapshot().is_none());
    assert_eq!(names(&dir.path().join("store/snapshots")).len(), 0);
    assert!(store.build_snapshot().is_ok());
}

/// After each of many crashes the log contains everything durable, and applying the rest of it gives the same state as
/// without a crash.
#[test]
fn replay_after_a_crash_gives_the_same_state() {
    let dir = tempfile::tempdir().unwrap();
    let mut replayed = 0;
    for round in 0..ROUNDS {
        crash(&round.to_string(), dir.path(), "none:0");
        let (log, store) = open_both(dir.path());
        let durable: u64 = fs::read_to_string(dir.path().join("durable")).map_or(0, |n| n.parse().unwrap());
        let last = log.bounds().last.map_or(0, |last| last.index);
        assert!(last >= durable, "{last} < {durable}");
        let mut model = Model::default();
        let recovered = store.applied().log_id.map_or(0, |id| id.index);
        for index in 1..=recovered {
            model.apply(at(index), &op(7, index));
        }
        model.check(&store);
        replay(&log, &store);
        for index in recovered + 1..=last {
            model.apply(at(index), &op(7, index));
        }
        model.check(&store);
        replayed += last - recovered;
        if let Some(snapshot) = store.current_snapshot() {
            assert!(snapshot.meta().applied.log_id.unwrap().index <= recovered);
        }
    }
    assert!(replayed > 0, "no crash lost a memtable, so this test proves nothing");
}
