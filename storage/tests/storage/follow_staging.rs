//! The commit of the staging area is atomic at any size, for readers and across a crash, and leaves nothing on the disk.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use vaultdb_kv::follow::{fitting_changes, FollowOutcome, FollowStep, KeyChange, StagingKind};
use vaultdb_kv::limits::{FOLLOW_CHANGES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX_MAX};
use vaultdb_kv::transaction::Get;
use vaultdb_kv::{Command, Key, KeyBounds, ListQuery, PageRequest, Refusal, Revision, Value, Versioned};
use vaultdb_storage::{Cleanup, StateMachine, StoreOptions, View};

use crate::common::follow::{attempt, begin, commit, copy, put, run, stage, stage_all, start, COPY};
use crate::common::history::{apply, clean, events, get, refusal, ALL, NEWEST};
use crate::common::history_model::Dice;
use crate::common::store::{key, mix, open};

const CHILD: &str = "VAULTDB_TEST_COPY_CHILD";
const KEYS: u64 = 300;

fn started(store: StateMachine) -> StateMachine {
    apply(&store, &[NEWEST]);
    run(&store, start(7, 10));
    store
}

/// The keys of the source differ between odd and even tens of revisions.
fn differences(revision: Revision) -> Vec<KeyChange> {
    let change = |number: u64| match number % 2 == revision / 10 % 2 {
        true => put(number, revision - number % 3, vec![revision as u8; 500]),
        false => KeyChange::delete(key(number), revision),
    };
    (0..2 * KEYS).map(change).collect()
}

/// The first byte of each value.
fn values(view: &View) -> Result<Vec<u8>, Refusal> {
    let request = PageRequest {
        query: ListQuery::default(),
        after: None,
        items_max: usize::MAX,
        bytes_max: usize::MAX,
        encode: |item, out| out.push(item.value.unwrap()[0]),
    };
    view.page(&request).map(|page| page.body.to_vec()).map_err(refusal)
}

#[test]
fn a_crash_leaves_the_old_keys_or_the_new_ones() {
    if let Ok(dir) = std::env::var(CHILD) {
        let store = started(open(dir.as_ref()));
        return [10, 20].into_iter().for_each(|revision| copy(&store, revision, differences(revision)));
    }
    for (failpoint, revision) in [("bulk-written:2", 10), ("bulk-ingested:2", 20)] {
        let dir = tempfile::tempdir().unwrap();
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.args(["follow_staging::a_crash_leaves_the_old_keys_or_the_new_ones", "--exact"]);
        child.env(CHILD, dir.path()).env("VAULT_FAILPOINT", failpoint);
        assert_eq!(child.output().unwrap().status.code(), None, "it must abort");
        let store = open(dir.path());
        assert_eq!(values(&store.view().unwrap()), Ok(vec![revision; KEYS as usize]));
        if revision == 10 {
            run(&store, commit(&store));
        }
        assert_eq!(values(&store.view_at(20).unwrap()), Ok(vec![20; KEYS as usize]));
    }
}

#[test]
fn what_is_open_at_a_copy_keeps_its_state_or_fails() {
    let dir = tempfile::tempdir().unwrap();
    for store in [open(dir.path()), StateMachine::in_memory(StoreOptions::default())].map(started) {
        copy(&store, 10, differences(10));
        stage_all(&store, 20, COPY, differences(20));
        let (frozen, of_history, history) =
            (store.view().unwrap(), store.view_at(10).unwrap(), store.history().unwrap());
        assert_eq!(values(&of_history), Ok(vec![10; KEYS as usize]));
        run(&store, commit(&store));
        let compacted = Refusal::Compacted { oldest: 20 };
        assert_eq!((values(&frozen), values(&of_history)), (Ok(vec![10; KEYS as usize]), Err(compacted)));
        assert_eq!(
            history.scan(&KeyBounds::default(), 10, false, |_| Ok(true)).map_err(refusal),
            Err(compacted)
        );
        assert_eq!(events(&store, 11), Err(Refusal::Compacted { oldest: 21 }), "a watcher would miss events");
    }
}

#[test]
fn no_reader_sees_a_part_of_a_copy() {
    let dir = tempfile::tempdir().unwrap();
    let (store, done) = (started(open(dir.path())), AtomicBool::new(false));
    copy(&store, 10, differences(10));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                match get(&store, Get::new(ALL), usize::MAX) {
                    Ok(found) => {
                        let is_like_first =
                            |(_, record): &(_, Versioned)| record.value == found.items[0].1.value;
                        assert!(found.count == KEYS && found.items.iter().all(is_like_first));
                    }
                    Err(refusal) => assert!(matches!(refusal, Refusal::Compacted { .. }), "{refusal}"),
                }
                // Fills the cache.
                store.get(&key(1)).unwrap();
            }
        });
        let is_current = |tens: u64| {
            copy(&store, tens * 10, differences(tens * 10));
            store.get(&key(1)).unwrap().is_some() == (tens % 2 == 1)
        };
        let were_current = (2..14).all(is_current);
        done.store(true, Ordering::Relaxed);
        assert!(were_current);
    });
}

#[test]
fn neither_staged_parts_nor_replaced_values_stay_on_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut dice) = (started(open(dir.path())), Dice(1));
    let mut noise = || Value::from_iter((0..1_000).flat_map(|_| dice.below(u64::MAX).to_le_bytes()));
    for revision in 10..16 {
        let changes = (0..KEYS).map(|number| put(number, revision, noise())).collect();
        stage_all(&store, revision, COPY, changes);
        if revision < 15 {
            run(&store, commit(&store));
        }
    }
    let changes = vec![put(KEYS, 15, noise())];
    run(&store, FollowStep::Apply { after: 14, until: 16, changes });
    apply(&store, &[Command::ExpireHistory { revision: 16 }]);
    assert!(clean(&store, Cleanup::Always));
    let bytes = store.build_snapshot().unwrap().bytes();
    assert!(bytes < KEYS * 8_000 * 3 / 2, "{bytes} bytes");
}

fn amend(store: &StateMachine, until: Revision, changes: Vec<KeyChange>) -> FollowStep {
    FollowStep::Amend { sequence: store.follow().sequence, until, changes }
}

#[test]
fn the_last_event_of_a_key_replaces_what_is_staged_before_or_after_it() {
    let dir = tempfile::tempdir().unwrap();
    for store in [open(dir.path()), StateMachine::in_memory(StoreOptions::default())].map(started) {
        let (mut dice, mut source, mut revision) = (Dice(1), BTreeMap::<Key, KeyChange>::new(), 10);
        let mut all: Vec<_> = (0..KEYS).map(key).collect();
        all.sort();
        // The second copy replaces and deletes keys of the first.
        for _ in 0..2 {
            revision += 1;
            run(&store, begin(&store, revision, COPY));
            for keys in all.chunks(30) {
                run(
                    &store,
                    stage(&store, &Vec::from_iter(keys.iter().filter_map(|key| source.get(key).cloned()))),
                );
                let mut event = |_| {
                    revision += 1;
                    match (dice.below(KEYS), dice.below(4)) {
                        (number, 0) => KeyChange::delete(key(number), revision),
                        (number, size) => {
                            put(number, revision, vec![revision as u8; 10usize.pow(size as u32)])
                        }
                    }
                };
                let events: Vec<_> = (0..50).map(&mut event).collect();
                source.extend(events.iter().map(|event| (event.key.clone(), event.clone())));
                run(&store, amend(&store, revision, events));
            }
            run(&store, commit(&store));
            assert!(all
                .iter()
                .all(|key| store.get(key).unwrap() == source.get(key).and_then(KeyChange::after)));
            let keys = source.values().filter(|change| change.put.is_some()).count() as u64;
            assert_eq!((store.revision(), store.stats().keys_estimate), (revision, keys));
        }
    }
}

#[test]
fn a_copy_with_a_part_of_a_revision_is_not_committed() {
    let store = started(StateMachine::in_memory(StoreOptions::default()));
    stage_all(&store, 10, COPY, vec![put(1, 10, "a")]);
    assert_eq!(attempt(&store, amend(&store, 11, vec![put(2, 10, "old")])), FollowOutcome::Invalid);
    run(&store, amend(&store, 10, vec![put(2, 12, "b")]));
    run(&store, amend(&store, 11, Vec::new()));
    assert_eq!(attempt(&store, commit(&store)), FollowOutcome::Invalid);
    run(&store, amend(&store, 12, vec![put(3, 12, "c")]));
    run(&store, commit(&store));
    assert_eq!((store.revision(), store.stats().keys_estimate), (12, 3));
}

#[test]
fn a_large_revision_keeps_the_order_of_the_source() {
    let dir = tempfile::tempdir().unwrap();
    let store = started(StateMachine::open(dir.path(), StoreOptions::default()).unwrap());
    copy(&store, 10, Vec::new());
    // More than is sorted in memory at once.
    let puts: Vec<_> = (0..12_000).map(|number| put(mix(number), 11, vec![number as u8; 1_000])).collect();
    stage_all(&store, 11, StagingKind::Revision, puts.clone());
    run(&store, commit(&store));
    assert!(events(&store, 11).unwrap().into_iter().map(KeyChange::from).eq(puts.iter().cloned()));
    assert!(puts.iter().all(|put| store.get(&put.key).unwrap() == put.after()));
    let files = std::fs::read_dir(dir.path().join("rocksdb/000001")).unwrap().count();
    assert!(files < 50, "{files} files");
}

#[test]
fn the_largest_commands_are_applied() {
    let dir = tempfile::tempdir().unwrap();
    let store = started(open(dir.path()));
    let record = |revision| Versioned::new(vec![1; VALUE_BYTES_MAX_MAX].into(), revision);
    let largest =
        |byte, revision| KeyChange::put(Key::new(vec![byte; KEY_BYTES_MAX]).unwrap(), record(revision));
    copy(&store, 10, vec![largest(1, 10)]);
    let most = (0..FOLLOW_CHANGES_MAX as u64).map(|number| put(number, 12, "v")).collect();
    for (after, changes) in [(10, vec![largest(2, 11)]), (11, most)] {
        assert_eq!(fitting_changes(&changes), changes.len());
        run(&store, FollowStep::Apply { after, until: after + 1, changes });
    }
    apply(&store, &[Command::ExpireHistory { revision: 12 }]);
    assert!(clean(&store, Cleanup::Always));
    assert_eq!(store.stats().keys_estimate, FOLLOW_CHANGES_MAX as u64 + 2);
    assert!([largest(1, 10), largest(2, 11)].iter().all(|put| store.get(&put.key).unwrap() == put.after()));
}
