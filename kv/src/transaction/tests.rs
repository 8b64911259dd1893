//! Limits and encoding. `storage/tests/storage/history.rs` compares the effects with a model.

use super::{Compare, Get, Operand, Operation, Relation, Txn};
use crate::limits::{BATCH_BYTES_MAX, TXN_DEPTH_MAX};
use crate::{BadInput, Command, Key, KeyBounds, KeySet, Limits, Need, Write};

fn key(name: &str) -> Key {
    Key::new(name.to_owned()).expect("a short key")
}

fn set(name: &str) -> Operation {
    Operation::set(key(name), "v".into())
}

fn delete(prefix: &str) -> Operation {
    Operation::delete(KeySet::Range(KeyBounds::prefix(prefix.as_bytes())))
}

fn txn(success: Vec<Operation>, failure: Vec<Operation>) -> Txn {
    Txn { compare: vec![], success, failure }
}

/// As the leader proposes it.
fn encode(txn: &Txn) -> Vec<u8> {
    let command = Command::from(Write::Txn(txn.clone().into())).into();
    postcard::to_vec(&Command::Timed { unix_ms: 9, command }).expect("encode")
}

/// Also checks that other nodes decode exactly what is valid with the highest limits.
fn check(txn: Txn) -> Result<(), BadInput> {
    let highest = Limits { txn_list_max: crate::limits::TXN_LIST_MAX_MAX, ..Limits::default() };
    assert_eq!(postcard::from_bytes::<Command>(&encode(&txn)).is_ok(), highest.check_txn(&txn).is_ok());
    Limits::default().check_txn(&txn)
}

#[test]
fn no_path_writes_a_key_twice() {
    let either = |a, b| Operation::Txn(txn(vec![a], vec![b]));
    for valid in
        [vec![set("a"), delete("b")], vec![delete("a"), delete("")], vec![either(set("a"), delete("a"))]]
    {
        assert_eq!(check(txn(valid, vec![set("a")])), Ok(()));
    }
    for invalid in [
        vec![set("a"), set("a")],
        vec![set("a"), delete("")],
        vec![delete("a"), either(set("b"), set("a"))],
        vec![either(set("a"), set("b")), either(set("c"), delete("a"))],
    ] {
        assert_eq!(check(txn(vec![], invalid)), Err(BadInput::DuplicateKey { key: "a".into() }));
    }
}

#[test]
fn limits_are_inclusive() {
    let flat = |count| txn(vec![delete("a"); count], vec![]);
    let wide = |count, each| txn(vec![Operation::Txn(flat(each)); count], vec![]);
    let deep = |depth| (1..depth).fold(flat(1), |inner, _| Operation::Txn(inner).into());
    for valid in [flat(128), wide(2, 126), wide(8, 63), deep(TXN_DEPTH_MAX)] {
        assert_eq!(check(valid), Ok(()));
    }
    for invalid in [flat(129), wide(2, 127), wide(9, 56), deep(TXN_DEPTH_MAX + 1)] {
        assert_eq!(check(invalid), Err(BadInput::TooManyOperations));
    }
    let four = |bytes| {
        txn(["a", "b", "c", "d"].map(|k| Operation::set(key(k), vec![0; bytes].into())).into(), vec![])
    };
    assert_eq!(check(four(BATCH_BYTES_MAX / 4 - 1)), Ok(()));
    assert_eq!(check(four(BATCH_BYTES_MAX / 4)), Err(BadInput::BatchTooLarge { bytes: BATCH_BYTES_MAX + 4 }));
}

#[test]
fn endless_nesting_does_not_overflow_the_stack() {
    for bytes in [[&[3, 2][..], &[0, 1, 3].repeat(1 << 20)].concat(), [8, 0].repeat(1 << 20)] {
        assert!(postcard::from_bytes::<Command>(&bytes).is_err());
    }
}

#[test]
fn needs_cover_all_branches_and_the_encoding_does_not_change() {
    let one = |name| KeySet::One(key(name));
    let compare = vec![Compare { keys: one("c"), relation: Relation::Less, operand: Operand::Version(2) }];
    let get = Operation::Get(Get { changed_in: 1..=2, created_in: 3..=4, ..Get::new(one("g")) });
    let nested = Txn { compare, success: vec![get], failure: vec![delete("d")] };
    let txn = txn(vec![set("s")], vec![Operation::Txn(nested)]);
    let (c, s, g, d) = (key("c"), key("s"), key("g"), KeyBounds::prefix(b"d"));
    assert!(txn.needs().eq([Need::ReadKey(&c), Need::WriteKey(&s), Need::ReadKey(&g), Need::WriteRange(&d)]));
    let expected: [&[u8]; 6] = [
        &[8, 9, 3, 2, 0],
        &[1, 0, 1, b's', 1, 1, b'v', 0, 0, 0],
        &[1, 3, 1, 0, 1, b'c', 2, 2, 4],
        &[1, 2, 0, 1, b'g', 0, 0, 0, 0, 0, 1, 2, 3, 4],
        &[1, 1, 1, 1, b'd', 1, 1, b'e', 0],
        &[0, 0],
    ];
    assert_eq!(encode(&txn), expected.concat());
}
