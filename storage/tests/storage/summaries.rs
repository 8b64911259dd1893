//! Counts and sizes equal those of a full scan, and cost far less than one.

use std::collections::BTreeMap;
use std::sync::Arc;

use vaultdb_kv::transaction::{Detail, Get, Operation, Txn};
use vaultdb_kv::{Command, Key, KeyBounds, KeySet, Revision, Write};
use vaultdb_storage::{Cleanup, History, ScanProgress, Size, StateMachine};

use crate::common::history::{apply, clean, get, reopen, set, BEGIN, NEWEST};
use crate::common::history_model::{Dice, HistoryModel};
use crate::common::store::{key, open, transfer};

const KEYS: u64 = 120;

fn bounds(dice: &mut Dice) -> KeyBounds {
    let name = key(dice.below(KEYS));
    match dice.below(4) {
        0 => KeyBounds::prefix(&name.as_bytes()[..5]),
        1 => KeyBounds { lower: name.as_bytes().to_vec(), upper: None },
        _ => KeyBounds {
            lower: name.as_bytes().to_vec(),
            upper: Some(key(dice.below(KEYS)).as_bytes().to_vec()),
        },
    }
}

fn command(dice: &mut Dice, model: &HistoryModel) -> Command {
    match dice.below(12) {
        0 => Command::Compact { revision: model.current() - dice.below(model.current().min(5)) },
        1 => {
            let deletes = [(); 2].map(|()| Operation::delete(KeySet::Range(bounds(dice))));
            let mut success =
                vec![Operation::set(Key::new("a").unwrap(), vec![1; dice.below(800) as usize].into())];
            success.extend(deletes);
            Write::Txn(Arc::new(Txn { success, ..Txn::default() })).into()
        }
        2..5 => Command::Delete { key: key(dice.below(KEYS)) },
        _ => {
            let pairs = (0..=dice.below(30))
                .map(|_| (key(dice.below(KEYS)), vec![0; dice.below(3) as usize * 250].into()));
            Command::Set { pairs: pairs.collect() }
        }
    }
}

fn check(store: &StateMachine, model: &HistoryModel, dice: &mut Dice) {
    for bounds in [KeyBounds::default(), bounds(dice), bounds(dice)] {
        let within = |revision: Revision| -> BTreeMap<_, _> {
            let state = model.state_at(revision).unwrap().clone();
            state.into_iter().filter(|(key, _)| bounds.contains(key.as_bytes())).collect()
        };
        let now = within(model.current());
        let bytes = now.iter().map(|(key, found)| (key.as_bytes().len() + found.value.len()) as u64).sum();
        assert_eq!(
            store.measure(&bounds).unwrap(),
            Some((Size { keys: now.len() as u64, bytes }, model.current()))
        );

        let revision = model.oldest + dice.below(model.current() - model.oldest + 1);
        let (expected, descending) = (within(revision), dice.below(2) == 0);
        let all = Get { revision: Some(revision), descending, ..Get::new(KeySet::Range(bounds.clone())) };
        let count = get(store, Get { detail: Detail::CountOnly, ..all.clone() }, 0).unwrap().count;
        assert_eq!(count, expected.len() as u64);
        let mut items = get(store, all, usize::MAX).unwrap().items;
        if descending {
            items.reverse();
        }
        assert_eq!(items, Vec::from_iter(expected));
    }
}

#[test]
fn counts_and_sizes_equal_a_full_scan() {
    for seed in 0..6 {
        let (dirs, mut number) = (tempfile::tempdir().unwrap(), 0);
        let dir = |number: u64| dirs.path().join(number.to_string());
        let (mut store, mut model, mut dice) = (open(&dir(0)), HistoryModel::new(), Dice(seed));
        let mut log = vec![if seed == 0 { BEGIN } else { NEWEST }];
        apply(&store, &log);
        for _ in 0..100 {
            log.push(command(&mut dice, &model));
            drop(model.apply(log.last().unwrap()));
            apply(&store, &log[log.len() - 1..]);
            match dice.below(20) {
                0..2 => assert!(clean(&store, Cleanup::Always)),
                2..9 => check(&store, &model, &mut dice),
                9 => {
                    store = reopen(store, &dir(number));
                    apply(&store, &log[store.applied().log_id.unwrap().index as usize..]);
                }
                10 => {
                    number += 1;
                    let peer = open(&dir(number));
                    peer.install_snapshot(&transfer(&store.build_snapshot().unwrap(), &peer, 1 << 20))
                        .unwrap();
                    store = peer;
                }
                _ => {}
            }
        }
        check(&store, &model, &mut dice);
    }
}

/// The records and events that a read passes.
fn steps(store: &StateMachine, read: impl FnOnce(&History<'_>)) -> u64 {
    let progress = Arc::new(ScanProgress::default());
    read(&store.history().unwrap().reporting(progress.clone()));
    progress.steps()
}

#[test]
fn counts_diffs_and_first_keys_pass_few_records() {
    let dir = tempfile::tempdir().unwrap();
    let (store, all) = (open(dir.path()), KeyBounds::default());
    apply(&store, &[NEWEST, set(0..2_000, "v"), set([999], "other"), set([2_000], "new")]);
    assert_eq!(steps(&store, |history| assert_eq!(history.count(&all, 4).unwrap(), 2_001)), 0);
    assert_eq!(steps(&store, |history| assert_eq!(history.count(&all, 2).unwrap(), 2_000)), 2);
    let diff = |history: &History<'_>| {
        assert_eq!(history.diff(&KeySet::Range(all.clone()), 2, 3, 9).unwrap().0.len(), 1)
    };
    assert_eq!(steps(&store, diff), 2);

    let below_last = KeyBounds { lower: Vec::new(), upper: Some(key(999).as_bytes().to_vec()) };
    apply(&store, &[Write::Txn(Arc::new(Operation::delete(KeySet::Range(below_last)).into())).into()]);
    let first = |history: &History<'_>| {
        history.scan(&all, 5, false, |found| Ok(found.item().key != key(999).as_bytes())).unwrap();
    };
    assert!((1..9).contains(&steps(&store, first)));
}

#[test]
fn an_edge_has_the_same_size_however_many_keys_lie_outside() {
    let dir = tempfile::tempdir().unwrap();
    let store = StateMachine::open(dir.path(), Default::default()).unwrap();
    let name = |number: u64| Key::new(format!("{number:04}")).unwrap();
    apply(&store, &[NEWEST, Command::Set { pairs: (0..1_000).map(|n| (name(n), "v".into())).collect() }]);
    apply(&store, &[3, 500, 998].map(|number| Command::Delete { key: name(number) }));
    for (lower, upper, keys) in
        [(0, 1_000, 997), (10, 990, 979), (64, 936, 871), (65, 936, 870), (400, 600, 199)]
    {
        let [lower, upper] = [lower, upper].map(|number| name(number).as_bytes().to_vec());
        let (size, _) = store.measure(&KeyBounds { lower, upper: Some(upper) }).unwrap().unwrap();
        assert_eq!(size, Size { keys, bytes: 5 * keys });
    }
}
