//! Earlier releases have left large values in the records of their keys. Such a store takes every write, and converts itself.

use std::sync::Arc;

use vaultdb_kv::transaction::{Attach, Operation, Txn};
use vaultdb_kv::{Command, KeyBounds, LeaseChoice, LeaseId, LeaseTerms, Ttl, Value, Write};
use vaultdb_storage::{Cleanup, StateMachine};

use crate::common::history::{apply, clean, events, reopen, set, state_at, BEGIN, NEWEST};
use crate::common::store::{key, mix, open, tiny, transfer};

const CHILD: &str = "VAULTDB_TEST_OVERWRITE_CHILD";

/// A value that does not compress.
pub fn noise(seed: u64, bytes: u64) -> Value {
    (0..bytes / 8).flat_map(|word| mix(seed << 32 | word).to_le_bytes()).collect()
}

fn proc_number(file: &str, field: &str) -> u64 {
    let text = std::fs::read_to_string(file).unwrap();
    text.split_once(field).unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
}

/// What a listing without values reads from files.
pub fn listing_bytes(store: &StateMachine) -> u64 {
    store.flush().unwrap();
    let read = || proc_number("/proc/thread-self/io", "rchar:");
    let before = read();
    store.history().unwrap().scan(&KeyBounds::default(), store.revision(), false, |_| Ok(true)).unwrap();
    read() - before
}

/// Three writes of a few bytes for each key. They replace the keys from 0 to three times `count`.
fn overwrites(count: u64) -> [Command; 3] {
    let put = |number| Operation::Set {
        key: key(number),
        value: Some("t".into()),
        lease: Attach::To(None),
        with_before: false,
    };
    let lease = LeaseChoice::New(LeaseTerms { id: LeaseId::new(1).unwrap(), ttl: Ttl::MIN, owner: None });
    let pairs = (2 * count..3 * count).map(|number| (key(number), "l".into())).collect();
    [
        set(0..count, "s"),
        Write::Txn(Arc::new(Txn { success: (count..2 * count).map(put).collect(), ..Txn::default() })).into(),
        Write::SetLeased { pairs, lease }.into(),
    ]
}

/// In a process of its own, since other tests take memory, too.
#[test]
fn a_write_does_not_hold_the_values_that_it_replaces() {
    if let Ok(dir) = std::env::var(CHILD) {
        let (store, peak_kib) = (open(dir.as_ref()), || proc_number("/proc/self/status", "VmHWM:"));
        let before = peak_kib();
        apply(&store, &overwrites(64));
        store.flush().unwrap();
        let grown_kib = peak_kib() - before;
        return assert!(grown_kib < 48 << 10, "{grown_kib} KiB");
    }
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    for first in (0..192).step_by(8) {
        apply(&store, &[set(first..first + 8, vec![1; 1 << 20])]);
    }
    apply(&store, &[NEWEST]);
    drop(store);
    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    child.args(["inline_values::a_write_does_not_hold_the_values_that_it_replaces", "--exact"]);
    let output = child.env(CHILD, dir.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn events_in_files_have_the_replaced_values() {
    let dir = tempfile::tempdir().unwrap();
    let stores = [open(dir.path()), StateMachine::in_memory(tiny())];
    let [files, memory] = stores.map(|store| {
        apply(&store, &(0..15).map(|number| set([number], noise(number, 800))).collect::<Vec<_>>());
        let oldest = apply(&store, &[BEGIN])[0].revision + 1;
        // The first batch also replaces a record of its own, and writes a key twice.
        let first =
            [set([4], noise(99, 800)), Command::Compact { revision: oldest }, set([0, 1, 2, 1, 4], "v")];
        let answers = apply(&store, &[&first[..], &[NEWEST], &overwrites(5)].concat());
        let states: Vec<_> = (oldest..=store.revision()).map(|at| state_at(&store, at).unwrap()).collect();
        let history_bytes = store.history().unwrap().bytes_from(oldest).unwrap();
        (answers, states, events(&store, oldest).unwrap(), history_bytes, store.checkpoints().pop())
    });
    assert_eq!(files, memory);
}

#[test]
fn a_conversion_goes_on_after_restarts_and_snapshots_and_changes_nothing() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (mut store, expected) = (open(dirs[0].path()), StateMachine::in_memory(tiny()));
    let both = |store: &StateMachine, commands: &[Command]| {
        assert_eq!(apply(store, commands), apply(&expected, commands));
        let oldest = expected.history().map_or(0, |history| history.span().oldest);
        assert_eq!(events(store, oldest), events(&expected, oldest));
        assert_eq!(state_at(store, store.revision()), state_at(&expected, store.revision()));
        assert_eq!(store.checkpoints().last(), expected.checkpoints().last());
    };
    // Without a history, all keys of a write have the same position.
    let fill =
        |first| Command::Set { pairs: (first..first + 100).map(|n| (key(n), noise(n, 16_000))).collect() };
    both(&store, &[fill(0), fill(100), BEGIN, fill(200)]);
    assert!(!store.convert_values().unwrap(), "the previous release must be able to read it");
    both(&store, &[NEWEST]);
    assert!(listing_bytes(&store) > 4_000_000);
    let mut steps = 0;
    while store.convert_values().unwrap() {
        steps += 1;
        both(&store, &[set([steps, 100 + steps, 200 + steps], noise(steps, 1_000))]);
        if steps == 1 {
            store.flush().unwrap();
            store = reopen(store, dirs[0].path());
        } else if steps == 2 {
            let next = open(dirs[1].path());
            next.install_snapshot(&transfer(&store.build_snapshot().unwrap(), &next, 1 << 20)).unwrap();
            store = next;
        }
    }
    assert_eq!(steps, 6, "five scans and one compaction");
    assert!(listing_bytes(&store) < 100_000);
    both(&store, &[set(250..300, "v"), set([0], "v"), Command::Compact { revision: store.revision() + 2 }]);
    assert!(clean(&store, Cleanup::Always));
    both(&store, &[set([299], "w")]);
}
