//! Building, installing and removing snapshots.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use vaultdb_kv::Versioned;
use vaultdb_storage::{
    AppliedState, Checkpoint, LogId, Op, SnapshotFile, StateHash, StateMachine, StorageError,
};

use crate::common::store::{at, key, names, open, refused, register, set, tiny, transfer, value};
use crate::restore::steps;

/// Limit for the removal of a replaced state.
const REMOVED_LIMIT: Duration = Duration::from_secs(10);

/// Keys, applied id, membership, registrations and the last node id.
#[test]
fn snapshot_contains_the_whole_state() {
    let (a, b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (from, to) = (open(a.path()), open(b.path()));
    let membership = Op::Membership(b"members".as_ref().into());
    from.apply(&[(at(0), membership), (at(1), register("n0", "x")), (at(2), set(&[(1, "one")]))]).unwrap();
    to.apply(&[(at(0), Op::Blank), (at(1), set(&[(1, "old"), (2, "gone")]))]).unwrap();
    assert_eq!(value(&to, 2).as_deref(), Some("gone"));
    let snapshot = from.build_snapshot().unwrap();
    to.install_snapshot(&transfer(&snapshot, &to, 1000)).unwrap();
    drop(from);
    let check = |store: &StateMachine| {
        assert_eq!(store.applied(), snapshot.meta().applied);
        assert_eq!(store.applied().membership.unwrap().1.as_ref(), b"members");
        assert_eq!((value(store, 1).as_deref(), value(store, 2)), (Some("one"), None));
        assert_eq!(store.registered("n0").unwrap().0, 1);
    };
    check(&to);
    drop(to);
    let to = open(b.path());
    check(&to);
    assert_eq!(to.current_snapshot().unwrap().meta(), snapshot.meta());
    let answers = to.apply(&[(at(3), register("n1", "y"))]).unwrap();
    assert_eq!(answers[0].result, vaultdb_kv::ApplyResult::NodeRegistered { id: 2 });
    // Data and snapshot of the first generation are removed.
    assert_eq!(names(&b.path().join("rocksdb")), ["000002", "CURRENT-GENERATION"]);
    assert_eq!(names(&b.path().join("snapshots")).len(), 1);
}

/// The correct chunk is still accepted.
#[test]
fn invalid_chunk_is_refused() {
    let (a, b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (from, to) = (open(a.path()), open(b.path()));
    from.apply(&[(at(1), set(&[(1, "one")]))]).unwrap();
    let snapshot = from.build_snapshot().unwrap();
    let file = snapshot.meta().files.iter().position(|file| file.name.ends_with(".sst")).unwrap();
    let mut receiver = to.receive_snapshot(snapshot.meta().clone()).unwrap();
    let chunk = snapshot.read_chunk(file, 0, 100).unwrap();
    let crc = crc32fast::hash(&chunk);
    assert!(refused(receiver.write_chunk(file, 0, &chunk, crc ^ 1)));
    let mut damaged = chunk.to_vec();
    damaged[7] ^= 1;
    assert!(refused(receiver.write_chunk(file, 0, &damaged, crc)));
    assert!(refused(receiver.write_chunk(file, 1, &chunk, crc)), "not the next chunk");
    assert!(refused(receiver.write_chunk(99, 0, &chunk, crc)), "no such file");
    receiver.write_chunk(file, 0, &chunk, crc).unwrap();
    let all = vec![0; 1 << 20];
    assert!(refused(receiver.write_chunk(file, 100, &all, crc32fast::hash(&all))), "longer than announced");
    assert!(refused(receiver.finish()), "incomplete");
    let receiver = to.receive_snapshot(snapshot.meta().clone()).unwrap();
    assert_eq!(receiver.received()[file], 100, "it is kept");
    assert_eq!(to.applied().log_id, None);
}

#[test]
fn unexpected_content_is_refused() {
    let (a, b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (from, to) = (open(a.path()), open(b.path()));
    from.apply(&[(at(1), set(&[(1, "one")]))]).unwrap();
    let snapshot = from.build_snapshot().unwrap();
    let mut meta = snapshot.meta().clone();
    meta.applied.log_id = Some(at(2));
    let mut receiver = to.receive_snapshot(meta).unwrap();
    for (file, described) in snapshot.meta().files.iter().enumerate() {
        let chunk = snapshot.read_chunk(file, 0, described.bytes as usize).unwrap();
        receiver.write_chunk(file, 0, &chunk, crc32fast::hash(&chunk)).unwrap();
    }
    assert!(refused(receiver.finish()));
    for bad in ["../etc", ".", "a/b", "", "META", "OFFER.tmp", "making-1"] {
        let mut meta = snapshot.meta().clone();
        if bad == "making-1" {
            meta.id = bad.into();
        } else {
            meta.files.push(SnapshotFile { name: bad.into(), bytes: 1, crc32: 0 });
        }
        assert!(refused(to.receive_snapshot(meta)), "{bad:?}");
    }
    let memory = StateMachine::in_memory(tiny());
    assert!(refused(memory.receive_snapshot(snapshot.meta().clone())));
    memory.apply(&[(at(5), Op::Blank)]).unwrap();
    assert!(refused(to.receive_snapshot(memory.build_snapshot().unwrap().meta().clone())));
    to.apply(&[(at(1), set(&[(1, "mine")]))]).unwrap();
    assert_eq!(value(&to, 1).as_deref(), Some("mine"), "the store is usable");
}

#[test]
fn old_snapshot_is_removed_with_its_last_reader() {
    let dir = tempfile::tempdir().unwrap();
    let snapshots = dir.path().join("snapshots");
    let store = open(dir.path());
    assert!(store.current_snapshot().is_none());
    store.apply(&[(at(1), set(&[(1, "one")]))]).unwrap();
    let first = store.build_snapshot().unwrap();
    assert_eq!(store.build_snapshot().unwrap().meta(), first.meta(), "nothing was applied");
    store.apply(&[(at(2), set(&[(1, "two")]))]).unwrap();
    let second = store.build_snapshot().unwrap();
    assert_eq!(names(&snapshots).len(), 2);
    assert!(first.read_chunk(0, 0, 10).is_ok());
    drop(first);
    assert_eq!(names(&snapshots), [second.meta().id.clone()]);
    drop(store);
    assert_eq!(names(&snapshots), [second.meta().id.clone()]);
    let store = open(dir.path());
    assert_eq!(store.current_snapshot().unwrap().meta(), second.meta());
    drop((store, second));
    // A damaged snapshot is not offered.
    let file = names(&snapshots).pop().unwrap();
    fs::remove_file(snapshots.join(file).join("CURRENT")).unwrap();
    let store = open(dir.path());
    assert!(store.current_snapshot().is_none());
    assert_eq!(value(&store, 1).as_deref(), Some("two"));
}

/// If a description cannot be read, its snapshot is neither reported as damaged nor removed.
#[test]
fn unreadable_description_is_not_damage() {
    let (a, b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (store, peer) = (open(a.path()), open(b.path()));
    store.apply(&[(at(1), set(&[(1, "one")]))]).unwrap();
    let snapshot = store.build_snapshot().unwrap();
    // An interrupted transfer leaves a part of the snapshot.
    drop(peer.receive_snapshot(snapshot.meta().clone()).unwrap());
    drop(peer);
    let is_io = |result| matches!(result, Err(StorageError::Io { .. }));

    let path = a.path().join("snapshots").join(&snapshot.meta().id);
    let (meta, hidden) = (path.join("META"), path.join("hidden"));
    // Reading a directory fails, but not because the file is missing.
    let hide = |file: &Path, hidden: &Path| {
        fs::rename(file, hidden).unwrap();
        fs::create_dir(file).unwrap();
    };
    let show = |file: &Path, hidden: &Path| {
        fs::remove_dir(file).unwrap();
        fs::rename(hidden, file).unwrap();
    };
    hide(&meta, &hidden);
    assert!(is_io(store.scrub(&mut |_| true).map(drop)));
    assert_eq!(store.damage(), None);
    drop((store, snapshot));
    assert!(is_io(StateMachine::open(a.path(), tiny()).map(drop)));
    show(&meta, &hidden);
    let store = open(a.path());
    assert!(store.current_snapshot().is_some());
    assert!(store.scrub(&mut |_| true).unwrap());
    fs::remove_file(&meta).unwrap();
    assert!(store.scrub(&mut |_| true).unwrap() && store.rebuilt_snapshot().is_some());

    let snapshots = b.path().join("snapshots");
    let incoming = names(&snapshots);
    let (offer, hidden) = (snapshots.join(&incoming[0]).join("OFFER"), b.path().join("hidden"));
    hide(&offer, &hidden);
    assert!(is_io(StateMachine::open(b.path(), tiny()).map(drop)));
    show(&offer, &hidden);
    drop(open(b.path()));
    assert_eq!(names(&snapshots), incoming, "it can be resumed");
}

/// A long scrub does not keep a state that is replaced meanwhile.
#[test]
fn state_is_replaced_during_a_scrub() {
    let (a, b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (from, to) = (open(a.path()), open(b.path()));
    from.apply(&[(at(1), set(&[(1, "one")])), (at(2), set(&[(1, "two")]))]).unwrap();
    to.apply(&[(at(1), set(&[(1, "one")]))]).unwrap();
    let received = transfer(&from.build_snapshot().unwrap(), &to, 1000);
    let mut installed = false;
    let is_complete = to.scrub(&mut |_| {
        if !std::mem::replace(&mut installed, true) {
            to.install_snapshot(&received).unwrap();
            // The thread that reads the statistics may use it for a moment.
            let end = Instant::now() + REMOVED_LIMIT;
            while names(&b.path().join("rocksdb")) != ["000002", "CURRENT-GENERATION"] {
                assert!(Instant::now() < end, "{:?}", names(&b.path().join("rocksdb")));
                std::thread::yield_now();
            }
        }
        true
    });
    assert!(is_complete.unwrap() && installed);
    assert_eq!(value(&to, 1).as_deref(), Some("two"));
    assert_eq!(names(&b.path().join("snapshots")).len(), 1, "the copy is removed");
}

#[test]
fn snapshot_during_writes_is_consistent() {
    let (a, b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let store = open(a.path());
    store.apply(&[(at(1), set(&[(1, "x")]))]).unwrap();
    let (store_ref, stop) = (&store, std::sync::atomic::AtomicBool::new(false));
    let snapshot = std::thread::scope(|scope| {
        let stop = &stop;
        scope.spawn(move || {
            let mut index = 2;
            while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                let pairs = (0..8).map(|number| (key(number), index.to_string().into())).collect();
                let op = Op::Command(vaultdb_kv::Command::Set { pairs }.into());
                store_ref.apply(&[(at(index), op)]).unwrap();
                index += 1;
            }
        });
        while store_ref.revision() < 50 {
            std::thread::yield_now();
        }
        let snapshot = store_ref.build_snapshot().unwrap();
        stop.store(true, std::sync::atomic::Ordering::Relaxed);
        snapshot
    });
    let index = snapshot.meta().applied.log_id.unwrap().index;
    assert_eq!(snapshot.meta().applied.revision, index);
    let peer = open(b.path());
    peer.install_snapshot(&transfer(&snapshot, &peer, 1 << 20)).unwrap();
    for number in 0..8 {
        assert_eq!(value(&peer, number), Some(index.to_string()));
    }
}

#[test]
fn older_snapshot_is_refused() {
    for store in [StateMachine::in_memory(tiny()), open(tempfile::tempdir().unwrap().path())] {
        store.apply(&[(at(1), set(&[(1, "one")]))]).unwrap();
        let snapshot = store.build_snapshot().unwrap();
        store.apply(&[(at(2), set(&[(1, "two")]))]).unwrap();
        assert!(refused(store.install_snapshot(&snapshot)));
        assert_eq!(value(&store, 1).as_deref(), Some("two"));
    }
}

/// Data whose pointer file is missing is not mistaken for a new directory.
#[test]
fn missing_pointer_file_is_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.apply(&[(at(1), set(&[(1, "one")]))]).unwrap();
    drop(store);
    let pointer = dir.path().join("rocksdb/CURRENT-GENERATION");
    let content = fs::read(&pointer).unwrap();
    fs::remove_file(&pointer).unwrap();
    assert!(matches!(StateMachine::open(dir.path(), tiny()), Err(StorageError::Corrupt { .. })));
    fs::write(&pointer, b"000009\n").unwrap();
    assert!(matches!(StateMachine::open(dir.path(), tiny()), Err(StorageError::Corrupt { .. })));
    fs::write(&pointer, b"rubbish").unwrap();
    assert!(matches!(StateMachine::open(dir.path(), tiny()), Err(StorageError::Corrupt { .. })));
    fs::write(&pointer, content).unwrap();
    assert_eq!(value(&open(dir.path()), 1).as_deref(), Some("one"));
}

/// The estimate is exact for a small store whose keys were written once.
#[test]
fn stats_count_keys_bytes_and_cache_hits() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    for index in 1..=3 {
        store.apply(&[(at(index), set(&[(index, "value")]))]).unwrap();
    }
    // Only the second read finds it in the cache.
    assert_eq!(value(&store, 1).as_deref(), Some("value"));
    assert_eq!(value(&store, 1).as_deref(), Some("value"));
    assert_eq!(value(&store, 20), None);
    let stats = store.stats();
    assert_eq!((stats.revision, stats.cache.hits, stats.cache.misses), (3, 1, 2));
    let deadline = Instant::now() + Duration::from_secs(10);
    while store.stats().keys_estimate != 3 {
        assert!(Instant::now() < deadline, "{:?}", store.stats());
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(store.stats().disk_bytes > 0);
}

/// Also after a restart. Only an empty store can be restored.
#[test]
fn restored_state_is_durable() {
    let dir = tempfile::tempdir().unwrap();
    let record = |number: u64, revision| {
        (key(number), Versioned::new(number.to_string().into(), revision), Default::default())
    };
    let log_id = LogId { term: 3, index: 100 };
    let membership = Some((log_id, b"m".as_ref().into()));
    let target = AppliedState { log_id: Some(log_id), membership, revision: 70, version: 1 };
    let store = open(dir.path());
    let blocks = vec![vec![record(1, 7), record(2, 9)], vec![record(3, 8)]];
    assert_eq!(store.restore(&target, steps(blocks, vec![]), 1).unwrap(), 3);
    drop(store);
    let store = open(dir.path());
    assert_eq!(store.applied(), target);
    assert_eq!(store.current_snapshot().unwrap().meta().applied, target);
    assert_eq!(store.checkpoints(), [Checkpoint { index: 100, version: 1, hash: StateHash::default() }]);
    for (number, revision) in [(1, 7), (2, 9), (3, 8)] {
        assert_eq!(store.get(&key(number)).unwrap(), Some(record(number, revision).1));
    }
    let other = AppliedState { log_id: Some(LogId { term: 3, index: 101 }), ..target };
    assert!(refused(store.restore(&other, steps(vec![vec![record(4, 1)]], vec![]), 1)));
    assert_eq!(value(&store, 4), None);
}

#[test]
fn a_thread_of_a_runtime_leaves_the_removal_of_a_snapshot_to_its_pool() {
    let dir = tempfile::tempdir().unwrap();
    let (store, snapshots) = (open(dir.path()), dir.path().join("snapshots"));
    let [old, _] = [1, 2].map(|index| {
        store.apply(&[(at(index), set(&[(1, "one")]))]).unwrap();
        store.build_snapshot().unwrap()
    });
    let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
    let (occupies_pool, released) = std::sync::mpsc::channel::<()>();
    runtime.spawn_blocking(move || released.recv());
    runtime.block_on(async { drop(old) });
    assert_eq!(names(&snapshots).len(), 2);
    drop(occupies_pool);
    runtime.block_on(runtime.spawn_blocking(|| ())).unwrap();
    assert_eq!(names(&snapshots).len(), 1);
}
