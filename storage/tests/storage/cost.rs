//! Reads of the history and large revisions of a source cost in proportion to their keys, and compactions leave old values alone.
//! The tests count work, not time.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rocksdb::perf::{set_perf_stats, PerfContext, PerfMetric, PerfStatsLevel};
use vaultdb_kv::follow::{KeyChange, StagingKind};
use vaultdb_kv::transaction::{Compare, Operand, Operation, Relation, Txn};
use vaultdb_kv::{Command, Interest, Key, KeyBounds, KeySet, Revision, Write};
use vaultdb_storage::{ScanProgress, StateMachine, StoreOptions};

use crate::common::follow::{begin, commit, copy, put, run, stage_sorted, start};
use crate::common::history::{apply, delete_all, events, open_history, set, ALL, NEWEST};
use crate::common::store::{key, names, tiny, value};

const KEYS: u64 = 20_000;

fn open(dir: &Path) -> StateMachine {
    let store = StateMachine::open(dir, StoreOptions::default()).unwrap();
    apply(&store, &[NEWEST]);
    store
}

/// In the order of their keys.
fn numbers() -> Vec<u64> {
    let mut numbers: Vec<_> = (0..KEYS).collect();
    numbers.sort_by_cached_key(|number| key(*number));
    numbers
}

/// How often this thread asks RocksDB for a block of a file, or searches a memtable.
fn accesses(store: &StateMachine, work: impl FnOnce()) -> u64 {
    use PerfMetric::*;
    store.flush().unwrap();
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut context = PerfContext::default();
    context.reset();
    work();
    [BlockReadCount, BlockCacheHitCount, GetFromMemtableCount, SeekOnMemtableCount]
        .map(|id| context.metric(id))
        .iter()
        .sum()
}

#[test]
fn a_listing_before_a_delete_reads_each_block_of_events_once() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    apply(&store, &[set(numbers(), "v"), delete_all()]);
    for reverse in [false, true] {
        let mut listed = 0;
        let accesses = accesses(&store, || {
            let history = store.history().unwrap();
            let scanned = history.scan(&KeyBounds::default(), 2, reverse, |stored| {
                listed += u64::from(stored.value()? == "v");
                Ok(true)
            });
            scanned.unwrap();
        });
        assert_eq!(listed, KEYS);
        assert!((1..KEYS / 4).contains(&accesses), "{accesses} accesses");
    }
}

#[test]
fn a_listing_finds_the_events_that_are_written_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let store = StateMachine::open(dir.path(), tiny()).unwrap();
    apply(&store, &[NEWEST, set(0..1_000, "old"), set(0..1_000, "new")]);
    let (history, mut listed) = (store.history().unwrap(), 0);
    store.flush().unwrap();
    // The scan opens an iterator for every few hundred keys, so its later ones find changes that are newer than its first lookup.
    let scanned = history.scan(&KeyBounds::default(), 2, false, |stored| {
        if listed == 0 {
            apply(&store, &[set(0..1_000, "newer")]);
            store.flush().unwrap();
        }
        listed += u64::from(stored.value()? == "old");
        Ok(true)
    });
    scanned.unwrap();
    assert_eq!(listed, 1_000);
}

/// The keys of all pages, as an undo reads them, and the records and events that were passed.
fn diff_in_pages(store: &StateMachine, from: Revision, to: Revision) -> (Vec<Key>, u64) {
    let (progress, mut keys) = (Arc::new(ScanProgress::default()), Vec::new());
    let history = store.history().unwrap().reporting(progress.clone());
    loop {
        let rest = keys.last().map_or(ALL, |last| KeySet::Range(KeyBounds::default().after(last)));
        let (page, more) = history.diff(&rest, from, to, 128).unwrap();
        keys.extend(page.into_iter().map(|difference| difference.key));
        if !more {
            return (keys, progress.steps());
        }
    }
}

#[test]
fn all_pages_of_a_diff_cost_a_few_scans_of_its_keys() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    apply(&store, &[set(numbers(), "v")]);
    for step in [1, 7, 30, 5_000] {
        let (from, changed) = (store.revision(), Vec::from_iter(numbers().into_iter().step_by(step)));
        let writes = changed.chunks(128).map(|part| set(part.to_vec(), format!("{step}")));
        apply(&store, &Vec::from_iter(writes));
        let (keys, steps) = diff_in_pages(&store, from, store.revision());
        assert!(keys.into_iter().eq(changed.into_iter().map(key)));
        assert!(steps < 4 * KEYS, "{steps} steps for every {step}th key");
    }
    apply(&store, &[delete_all()]);
    let (keys, steps) = diff_in_pages(&store, store.revision() - 1, store.revision());
    assert!(keys.len() as u64 == KEYS && steps < 4 * KEYS, "{steps} steps after the delete");
}

/// Sets each key if all have the revisions given with them.
fn compare_and_set(expected: &[(u64, Revision)]) -> Command {
    let mut txn = Txn::default();
    for &(number, revision) in expected {
        let (keys, operand) = (KeySet::One(key(number)), Operand::Revision(revision.cast_signed()));
        txn.compare.push(Compare { keys, relation: Relation::Equal, operand });
        txn.success.push(Operation::set(key(number), "new".into()));
    }
    Write::Txn(Arc::new(txn)).into()
}

#[test]
fn a_transaction_reads_the_neighbours_that_it_compares_with_one_scan() {
    // Every third key is missing, and every fifth has a newer record in the write buffer.
    let is_stored = |number: &u64| !number.is_multiple_of(3);
    let revision = |number: u64| if number.is_multiple_of(5) { 3 } else { 2 * u64::from(is_stored(&number)) };
    for step in [1, 3, 100] {
        let dir = tempfile::tempdir().unwrap();
        let store =
            StateMachine::open(dir.path(), StoreOptions { header_bytes_max: 0, ..StoreOptions::default() })
                .unwrap();
        apply(&store, &[NEWEST, set((0..KEYS).filter(is_stored), "v")]);
        let expected =
            Vec::from_iter(numbers().into_iter().step_by(step).map(|number| (number, revision(number))));
        let accesses = accesses(&store, || {
            apply(&store, &[set((0..KEYS).step_by(5), "w")]);
            PerfContext::default().reset();
            expected.chunks(128).for_each(|part| drop(apply(&store, &[compare_and_set(part)])));
        });
        assert_eq!(store.revision(), 3 + expected.chunks(128).len() as u64, "all comparisons hold");
        assert!(accesses < KEYS / 4, "{accesses} accesses for every {step}th key");
    }
}

#[test]
fn a_standby_deletes_a_range_without_looking_up_its_keys() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    run(&store, start(7, 10));
    copy(&store, 10, (0..KEYS).map(|number| put(number, 10, "v")).collect());
    // The scan has to pass the keys that stay, and gives up at a large gap.
    let is_deleted = |(index, _): &(usize, u64)| {
        !index.is_multiple_of(5) && !(KEYS - 1_000..KEYS - 10).contains(&(*index as u64))
    };
    let deleted = numbers().into_iter().enumerate().filter(is_deleted);
    let deletes: Vec<_> = deleted.map(|(_, number)| KeyChange::delete(key(number), 11)).collect();
    let accesses = accesses(&store, || {
        run(&store, begin(&store, 11, StagingKind::Revision));
        deletes.chunks(2_000).for_each(|part| run(&store, stage_sorted(&store, part)));
        run(&store, commit(&store));
    });
    assert!((1..KEYS / 4).contains(&accesses), "{accesses} accesses");
    let events = events(&store, 11).unwrap();
    assert!(events.iter().all(|event| event.before.as_ref().is_some_and(|old| old.value == "v")));
    assert_eq!(
        store.history().unwrap().count(&KeyBounds::default(), 11).unwrap(),
        KEYS - deletes.len() as u64
    );
    assert!(events.into_iter().map(KeyChange::from).eq(deletes));
}

/// Writes four new values, and lets RocksDB compact them. Returns the sizes and names of all table files, the largest last.
fn write_and_compact(store: &StateMachine, dir: &Path, round: u64, value: &str) -> Vec<(u64, String)> {
    for number in 4 * round..4 * (round + 1) {
        apply(store, &[set([number], value.to_owned())]);
        store.flush().unwrap();
    }
    store.wait_for_compactions(Duration::from_secs(60)).unwrap();
    tables(dir)
}

fn tables(dir: &Path) -> Vec<(u64, String)> {
    let dir = dir.join("rocksdb/000001");
    let tables = names(&dir).into_iter().filter(|name| name.ends_with(".sst"));
    let mut tables =
        Vec::from_iter(tables.filter_map(|name| Some((dir.join(&name).metadata().ok()?.len(), name))));
    tables.sort();
    tables
}

#[test]
fn values_are_compressed_by_their_first_compaction_and_left_alone_by_later_ones() {
    let dir = tempfile::tempdir().unwrap();
    let (store, large) = (open(dir.path()), "v".repeat(1_000_000));
    let values = write_and_compact(&store, dir.path(), 0, &large).pop().unwrap();
    assert!((10_000..100_000).contains(&values.0), "{values:?}");
    for round in 1..3 {
        assert!(write_and_compact(&store, dir.path(), round, &large).contains(&values));
    }
    apply(&store, &[set([0], large)]);
    store.flush().unwrap();
    assert!(tables(dir.path()).pop().unwrap().0 > 1_000_000, "a flush does not compress");
}

#[test]
fn rare_large_values_do_not_pile_up_small_files() {
    let dir = tempfile::tempdir().unwrap();
    let (store, large) = (open(dir.path()), "v".repeat(1_000));
    let counts = (0..24).map(|round| {
        store.history().unwrap().reclaim().unwrap();
        write_and_compact(&store, dir.path(), round, &large).len()
    });
    assert!(counts.max() < Some(20));
    assert!((0..4 * 24).all(|number| value(&store, number).as_ref() == Some(&large)));
}

#[test]
fn previous_values_of_busy_keys_come_from_memory_up_to_a_limit() {
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions { pending_bytes_max: 100_000, ..StoreOptions::default() };
    let store = StateMachine::open(dir.path(), options).unwrap();
    let replace = |number, old: &[u8]| {
        store.flush().unwrap();
        apply(&store, &[set([number], "new")]);
        // The event is in the write buffer, and nothing has read the old value from its file.
        let read =
            |may_wait| open_history(&store, may_wait)?.events(store.revision(), |_| Interest::EventAndBefore);
        let is_in_memory = read(false).is_ok();
        assert_eq!(read(true).unwrap().events[0].before.as_ref().unwrap().value, old);
        is_in_memory
    };
    apply(&store, &[NEWEST]);
    apply(&store, &[set(0..3, "first")]);
    apply(&store, &[set([0], vec![0; 1_000]), set([1], vec![1; 1_000])]);
    assert!(replace(0, &[0; 1_000]));
    for (number, bytes) in [(2, 3_000), (3, 1_000)] {
        apply(&store, &[set([number], vec![2; bytes])]);
        assert!(!replace(number, &vec![2; bytes]), "large values and those of new keys are not kept");
    }
    apply(&store, &[set([1], vec![1; 1_000])]);
    for _ in 0..10 {
        apply(&store, &vec![set([0], vec![3; 1_000]); 10]);
        store.flush().unwrap();
    }
    assert!(!replace(1, &[1; 1_000]));
    assert!(replace(0, &[3; 1_000]));
}
