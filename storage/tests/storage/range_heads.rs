//! The first key of a range is found in memory, and is always the one that a scan finds.

use vaultdb_kv::follow::StagingKind;
use vaultdb_kv::transaction::{Found, Get, OpAnswer, Operation, SortBy};
use vaultdb_kv::{version, Command, KeyBounds, KeySet, Revision};
use vaultdb_storage::{ReadFailure, StateMachine, StoreOptions};

use crate::common::follow;
use crate::common::history::{apply, delete_all, open_history, set};
use crate::common::store::{key, mix, tiny};

/// Reads as a transaction does that has left the state at `revision`.
fn read(store: &StateMachine, get: Get, revision: Revision, may_wait: bool) -> Result<Found, ReadFailure> {
    let (history, txn) = (open_history(store, may_wait)?, Operation::Get(get).into());
    let (mut answer, _) = history.answer(&txn, &history.decide(&txn)?, revision, 1 << 24)?;
    let (_, OpAnswer::Found(found)) = answer.results.remove(0) else { panic!("not found") };
    Ok(found)
}

fn first() -> Get {
    Get { limit: Some(1), ..Get::new(KeySet::Range(KeyBounds::prefix(b"key-1"))) }
}

/// Compares with a read of two keys, which scans. Returns whether the first key was found without waiting.
fn check(store: &StateMachine, get: Get, revision: Revision) -> bool {
    let quick = read(store, get.clone(), revision, false);
    let is_quick = quick.is_ok();
    let found = quick.or_else(|_| read(store, get.clone(), revision, true)).unwrap();
    let mut scanned = read(store, Get { limit: Some(2), ..get }, revision, true).unwrap();
    assert_eq!((found.count, found.more), (scanned.count, scanned.items.len() == 2), "at {revision}");
    scanned.items.truncate(1);
    assert_eq!(found.items, scanned.items, "at {revision}");
    is_quick
}

fn open(options: StoreOptions) -> (StateMachine, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let store = StateMachine::open(dir.path(), options).unwrap();
    apply(&store, &[Command::RaiseVersion { to: version::QUOTAS }]);
    (store, dir)
}

#[test]
fn a_long_queue_is_served_from_memory_until_it_is_empty() {
    let (store, _dir) = open(StoreOptions::default());
    apply(&store, &[set(1_000..1_500, "v")]);
    let mut quick = 0;
    for number in 1_000..1_600 {
        apply(&store, &[Command::Delete { key: key(number) }]);
        if number < 1_100 {
            apply(&store, &[set([number + 500], "v")]);
        }
        quick += usize::from(check(&store, first(), store.revision()));
    }
    assert!(quick > 550, "{quick}");
}

#[test]
fn heads_move_in_both_directions() {
    // The keys of the second store do not fit into a head.
    for (options, keys) in [(tiny(), 40), (StoreOptions::default(), 500)] {
        let (store, _dir) = open(options);
        apply(&store, &[set(990..990 + keys, "v")]);
        for step in 0..400 {
            let draw = |which: u64, end: u64| mix(step * 8 + which) % end;
            let number = 990 + draw(0, keys) / (1 + draw(1, 4));
            let command = match draw(2, 2) {
                _ if step == 300 => delete_all(),
                0 => Command::Delete { key: key(number) },
                _ => set([number, number + 1], vec![step as u8; draw(3, 400) as usize]),
            };
            apply(&store, &[command]);
            let revision = store.revision().saturating_sub(draw(4, 2) * draw(5, 9)).max(1);
            let get = match draw(6, 4) {
                0 => Get {
                    sort_by: SortBy::Created,
                    descending: true,
                    created_in: 0..=revision - 1,
                    ..first()
                },
                1 => Get { changed_in: revision..=revision, ..first() },
                _ => first(),
            };
            check(&store, get, revision);
        }
    }
}

#[test]
fn no_head_outlives_the_copy_of_a_standby() {
    let (store, _dir) = open(StoreOptions::default());
    follow::run(&store, follow::start(7, 10));
    for (revision, number) in [(10, 12), (20, 11)] {
        follow::copy(&store, revision, vec![follow::put(number, revision, "v")]);
        follow::stage_all(
            &store,
            revision + 1,
            StagingKind::Revision,
            vec![follow::put(number + 10, revision + 1, "v")],
        );
        follow::run(&store, follow::commit(&store));
        for _ in 0..3 {
            let found = read(&store, first(), store.revision(), true).unwrap();
            assert_eq!(found.items[0].0, key(number));
        }
    }
}
