//! A comparison of a range has the outcome of a scan, whatever the store remembers of earlier ones.

use std::sync::Arc;

use vaultdb_kv::transaction::{Compare, Get, Operand, Operation, Relation, Txn};
use vaultdb_kv::{ApplyResult, Command, Key, KeyBounds, KeySet, Write};
use vaultdb_storage::{Op, StateMachine};

use crate::common::history::{apply, delete_all, get, set, NEWEST};
use crate::common::history_model::Dice;
use crate::common::store::{at, key, open};

fn range(number: u64) -> KeySet {
    KeySet::Range(KeyBounds::prefix(key(number).as_bytes()))
}

fn guarded(compare: Compare) -> Command {
    let success = vec![Operation::set(Key::new("~outside").unwrap(), "v".into())];
    Write::Txn(Arc::new(Txn { compare: vec![compare], success, failure: Vec::new() })).into()
}

fn compare(dice: &mut Dice, revision: u64) -> Compare {
    let relations = [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
    let recent = revision.saturating_sub(dice.below(60)) as i64;
    let operands = [
        Operand::Revision(recent),
        Operand::Created(recent),
        Operand::Version(dice.below(3) as i64),
        Operand::Lease(0),
    ];
    Compare {
        keys: range(1 + dice.below(3)),
        relation: relations[dice.below(4) as usize],
        operand: operands[dice.below(4) as usize].clone(),
    }
}

fn holds_by_scan(store: &StateMachine, compare: &Compare) -> bool {
    let items = get(store, Get::new(compare.keys.clone()), usize::MAX).unwrap().items;
    if items.is_empty() {
        return compare.holds(None);
    }
    items.iter().all(|(_, found)| compare.holds(Some(found)))
}

#[test]
fn every_kind_of_change_is_seen_also_within_a_batch() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut dice, mut outcomes) = (open(dir.path()), Dice(1), [0; 2]);
    apply(&store, &[NEWEST]);
    for step in 0..2_000 {
        let mut batch = match dice.below(40) {
            0 => vec![delete_all()],
            1 => vec![set(0..40, "many")],
            2..5 => vec![Command::Delete { key: key(dice.below(40)) }],
            5..10 => vec![set([dice.below(40)], "v")],
            _ => Vec::new(),
        };
        if !batch.is_empty() && dice.below(2) == 0 {
            apply(&store, &std::mem::take(&mut batch));
        }
        let compare = compare(&mut dice, store.revision());
        batch.push(guarded(compare.clone()));
        let ApplyResult::Txn(outcome) = apply(&store, &batch).pop().unwrap().result else {
            panic!("refused")
        };
        assert_eq!(outcome.changed, holds_by_scan(&store, &compare), "step {step}: {compare:?}");
        outcomes[usize::from(outcome.changed)] += 1;
    }
    assert!(outcomes.iter().all(|count| *count > 400), "{outcomes:?}");
}

#[test]
fn only_a_changed_range_is_scanned_again() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let exist =
        guarded(Compare { keys: range(1), relation: Relation::Greater, operand: Operand::Version(0) });
    let needs_scan = || {
        let next = at(store.applied().log_id.unwrap().index + 1);
        store.flush().unwrap();
        store.try_apply(&[(next, Op::Command(exist.clone().into()))]).unwrap().is_none()
    };
    for command in [NEWEST, set(0..40, "v"), exist.clone(), set([2], "elsewhere")] {
        apply(&store, &[command]);
    }
    assert!(!needs_scan());
    apply(&store, &[set([1], "within")]);
    assert!(needs_scan());
}
