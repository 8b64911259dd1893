//! Files of another version of VaultDB are neither used nor removed, and never called corrupt.

use std::path::Path;

use serde_json::Value;
use vaultdb_storage::{StateMachine, StorageError, VersionedFile};

use crate::common::store::{at, names, open, set, tiny, value};

fn expect_unknown(what: &str, dir: &Path) {
    let opened = StateMachine::open(dir, tiny());
    assert!(matches!(opened, Err(StorageError::UnknownFormat { .. })), "{what}: {opened:?}");
}

#[test]
fn newer_files_are_refused_and_kept() {
    let (a, b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (from, to) = (open(a.path()), open(b.path()));
    from.apply(&[(at(1), set(&[(1, "one")]))]).unwrap();
    let snapshot = from.build_snapshot().unwrap();
    // An interrupted transfer leaves an OFFER.
    drop(to.receive_snapshot(snapshot.meta().clone()).unwrap());
    drop((from, snapshot, to));
    let only = |dir: &Path| dir.join(&names(dir)[0]);
    for (dir, path, name) in [
        (&a, a.path().join("rocksdb"), "CURRENT-GENERATION"),
        (&a, only(&a.path().join("snapshots")), "META"),
        (&b, only(&b.path().join("snapshots")), "OFFER"),
    ] {
        let file = VersionedFile { name, format: 1 };
        let content: Value = file.load(&path).unwrap().unwrap();
        VersionedFile { format: 2, ..file }.save(&path, &content).unwrap();
        let before = names(&path);
        expect_unknown(name, dir.path());
        assert_eq!(names(&path), before, "{name}");
        file.save(&path, &content).unwrap();
        drop(open(dir.path()));
    }
    let store = open(a.path());
    assert_eq!(value(&store, 1).as_deref(), Some("one"));
    assert!(store.current_snapshot().is_some());
}

/// Every write contains the applied log id and the state hash, so their versions tell before anything else is read.
#[test]
fn newer_data_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.apply(&[(at(1), set(&[(1, "one")]))]).unwrap();
    store.flush().unwrap();
    drop(store);
    let change = |key: &[u8], by: i8| {
        let db = rocksdb::DB::open_default(dir.path().join("rocksdb/000001")).unwrap();
        let mut stored = db.get(key).unwrap().unwrap();
        stored[0] = stored[0].wrapping_add_signed(by);
        db.put(key, stored).unwrap();
        db.flush().unwrap();
    };
    for key in [b"\0a", b"\0h"] {
        change(key, 1);
        expect_unknown(&key.escape_ascii().to_string(), dir.path());
        change(key, -1);
    }
    assert_eq!(value(&open(dir.path()), 1).as_deref(), Some("one"));
}
