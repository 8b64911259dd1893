//! A delete that is too large for memory is still one atomic revision.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

use vaultdb_kv::transaction::{Attach, Get, Operation, Txn};
use vaultdb_kv::{ApplyResult, Command, KeyBounds, KeySet, Write};
use vaultdb_storage::{StateMachine, StoreOptions};

use crate::common::history::{apply, delete_all, events, get, set, ALL, BEGIN, NEWEST};
use crate::common::store::{key, open, tiny};

const CHILD: &str = "VAULTDB_TEST_DELETE_CHILD";
const KEYS: u64 = 300;

fn count(store: &StateMachine) -> usize {
    get(store, Get::new(ALL), usize::MAX).unwrap().items.len()
}

#[test]
fn a_crash_leaves_all_keys_or_none() {
    let log = [NEWEST, set(0..KEYS, vec![1; 500]), delete_all()];
    if let Ok(dir) = std::env::var(CHILD) {
        return drop(apply(&open(dir.as_ref()), &log));
    }
    let expected = StateMachine::in_memory(tiny());
    apply(&expected, &log);
    for (failpoint, applied, keys) in [("bulk-written:1", 2, KEYS), ("bulk-ingested:1", 3, 0)] {
        let dir = tempfile::tempdir().unwrap();
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.args(["large_deletes::a_crash_leaves_all_keys_or_none", "--exact"]);
        child.env(CHILD, dir.path()).env("VAULT_FAILPOINT", failpoint);
        assert_eq!(child.output().unwrap().status.code(), None, "it must abort");
        let store = open(dir.path());
        assert!(!dir.path().join("rocksdb/000001/bulk").exists());
        assert_eq!((store.applied().log_id.unwrap().index, count(&store)), (applied, keys as usize));
        apply(&store, &log[applied as usize..]);
        assert_eq!(events(&store, 2), events(&expected, 2));
        assert_eq!(store.checkpoints().last(), expected.checkpoints().last());
    }
}

#[test]
fn the_keys_of_small_and_large_writes_are_counted() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    apply(
        &store,
        &[NEWEST, set(0..1, "v"), set(0..1, "w"), delete_all(), set(0..KEYS, vec![1; 500]), delete_all()],
    );
    assert_eq!((store.stats().sets, store.stats().deletes), (KEYS + 2, KEYS + 1));
}

#[test]
fn no_reader_sees_a_part() {
    let dir = tempfile::tempdir().unwrap();
    let (store, done) = (open(dir.path()), AtomicBool::new(false));
    apply(&store, &[NEWEST]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                assert!([0, KEYS as usize].contains(&count(&store)));
                let (size, revision) = store.measure(&KeyBounds::default()).unwrap().unwrap();
                assert_eq!(size.keys, if revision % 2 == 0 { KEYS } else { 0 });
                // Fills the cache.
                store.get(&key(1)).unwrap();
            }
        });
        let is_gone = |_| {
            apply(&store, &[set(0..KEYS, "v"), delete_all()]);
            store.get(&key(1)).unwrap().is_none()
        };
        let were_gone = (0..20).all(is_gone);
        done.store(true, Ordering::Relaxed);
        assert!(were_gone);
    });
}

/// At the cluster version of release 0.3.0 too, whose log entries may be applied after an upgrade.
#[test]
fn files_get_the_same_events_as_memory() {
    let keep = |number| Operation::Set {
        key: key(number),
        value: None,
        lease: Attach::To(None),
        with_before: false,
    };
    let delete = |prefix: &str| Operation::delete(KeySet::Range(KeyBounds::prefix(prefix.as_bytes())));
    let success = vec![keep(9), delete("key-21"), keep(8), delete("key-2"), delete("key-1")];
    let txn: Command = Write::Txn(Arc::new(Txn { success, ..Txn::default() })).into();
    for begin in [BEGIN, NEWEST] {
        let log = [
            begin,
            set(0..KEYS, vec![1; 500]),
            Command::Compact { revision: 2 },
            set([210], "v"),
            txn.clone(),
        ];
        let dir = tempfile::tempdir().unwrap();
        let [files, memory] = [tiny(), StoreOptions::default()].map(|options| {
            let dir = dir.path().join(options.thresholds.txn_bytes_max.to_string());
            let store = StateMachine::open(&dir, options).unwrap();
            let result = apply(&store, &log).pop().unwrap().result;
            assert!(matches!(result, ApplyResult::Txn(outcome) if outcome.steps == [1, 11, 100, 111]));
            (events(&store, 2), store.checkpoints().pop(), store.measure(&KeyBounds::default()).unwrap())
        });
        assert_eq!(files, memory);
    }
}

#[test]
fn the_statistics_show_a_delete_while_it_is_applied() {
    let store = StateMachine::in_memory(tiny());
    apply(&store, &[NEWEST, set(0..KEYS, "v")]);
    std::thread::scope(|scope| {
        let _paused = store.pause_applying();
        scope.spawn(|| apply(&store, &[delete_all()]));
        let patience = std::time::Instant::now() + std::time::Duration::from_secs(20);
        while store.stats().large_txn_age.is_zero() {
            assert!(std::time::Instant::now() < patience);
            std::thread::yield_now();
        }
    });
    assert!(store.stats().large_txn_age.is_zero());
}
