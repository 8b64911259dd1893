//! Replicas at the same index have the same state hash if and only if they applied the same entries to the same state.

use proptest::prelude::*;
use vaultdb_kv::{version, Command, Key};
use vaultdb_storage::{Checkpoint, Op, StateMachine};

use crate::common::store::{at, key, op, open, refused, set, tiny, transfer, value};

fn now(store: &StateMachine) -> Checkpoint {
    *store.checkpoints().last().unwrap()
}

/// Applies entries up to `end` in batches of these lengths.
fn apply(store: &StateMachine, seed: u64, end: u64, lengths: &[u64]) {
    let mut next = store.applied().log_id.map_or(1, |id| id.index + 1);
    for length in lengths.iter().cycle() {
        if next > end {
            return;
        }
        let last = (next + length - 1).min(end);
        let run: Vec<_> = (next..=last).map(|index| (at(index), op(seed, index))).collect();
        store.apply(&run).unwrap();
        next = last + 1;
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    /// Batching, restarts, snapshots and the kind of store make no difference.
    #[test]
    fn hash_depends_only_on_the_entries(
        seed in any::<u64>(),
        lengths in proptest::collection::vec(1..90u64, 1..6),
        first in 1..900u64,
        second in 1..900u64,
    ) {
        let end = first + second;
        let reference = StateMachine::in_memory(tiny());
        apply(&reference, seed, end, &[1]);

        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        apply(&store, seed, first, &lengths);
        let snapshot = store.build_snapshot().unwrap();
        drop(store);
        let store = open(dir.path());
        prop_assert_eq!(store.applied().log_id, Some(at(first)));
        apply(&store, seed, end, &lengths);
        prop_assert_eq!(now(&store), now(&reference));
        prop_assert_eq!(now(&store).index, end);

        let peer_dir = tempfile::tempdir().unwrap();
        let peer = open(peer_dir.path());
        apply(&peer, seed ^ 1, first / 2, &lengths);
        peer.install_snapshot(&transfer(&snapshot, &peer, 1 << 20)).unwrap();
        prop_assert_eq!(peer.checkpoints().len(), 1, "earlier ones are of another state");
        apply(&peer, seed, end, &[7]);
        prop_assert_eq!(now(&peer), now(&reference));
    }

    #[test]
    fn one_difference_changes_all_later_hashes(seed in any::<u64>(), place in 1..200u64, after in 0..200u64) {
        let (one, other) = (StateMachine::in_memory(tiny()), StateMachine::in_memory(tiny()));
        apply(&one, seed, place - 1, &[13]);
        apply(&other, seed, place - 1, &[29]);
        prop_assert_eq!(one.checkpoints(), other.checkpoints());
        one.apply(&[(at(place), set(&[(1, "value")]))]).unwrap();
        other.apply(&[(at(place), set(&[(1, "valuE")]))]).unwrap();
        for store in [&one, &other] {
            apply(store, seed, place + after, &[13]);
        }
        prop_assert_eq!(now(&one).index, now(&other).index);
        prop_assert!(now(&one).hash != now(&other).hash);
    }
}

#[test]
fn outcome_of_an_entry_is_part_of_the_hash() {
    let (one, other) = (StateMachine::in_memory(tiny()), StateMachine::in_memory(tiny()));
    let delete = || Op::Command(Command::Delete { key: key(1) }.into());
    one.apply(&[(at(1), set(&[(1, "a")])), (at(2), delete())]).unwrap();
    other.apply(&[(at(1), set(&[(2, "a")])), (at(2), delete())]).unwrap();
    assert_ne!(now(&one).hash, now(&other).hash);
}

#[test]
fn checkpoints_are_taken_within_batches() {
    let (by_one, by_many) = (StateMachine::in_memory(tiny()), StateMachine::in_memory(tiny()));
    apply(&by_one, 5, 5_000, &[1]);
    apply(&by_many, 5, 5_000, &[1_900]);
    let checkpoints = by_many.checkpoints();
    assert_eq!(checkpoints, by_one.checkpoints());
    let indexes: Vec<u64> = checkpoints.iter().map(|checkpoint| checkpoint.index).collect();
    assert_eq!(indexes, [1024, 2048, 3072, 4096, 5000]);
}

/// A batch that `try_apply` rejects leaves no trace.
#[test]
fn postponed_batch_counts_once() {
    let (dir, other_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (store, other) = (open(dir.path()), open(other_dir.path()));
    let run = [(at(1), op(3, 1)), (at(2), Op::Membership("m".into()))];
    assert_eq!(store.try_apply(&run).unwrap(), None, "a membership is written to RocksDB at once");
    assert!(store.checkpoints().is_empty());
    store.apply(&run).unwrap();
    other.apply(&run).unwrap();
    assert_eq!(store.checkpoints(), other.checkpoints());
}

/// The hash and a value differ at once, after a restart, and after more entries.
#[test]
fn flipped_state_stays_different() {
    let (dir, other_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (store, other) = (open(dir.path()), open(other_dir.path()));
    assert!(refused(store.flip_state()));
    for store in [&store, &other] {
        store.apply(&[(at(1), set(&[(1, "a"), (2, "b")]))]).unwrap();
    }
    assert_eq!(value(&store, 1).as_deref(), Some("a"));
    store.flip_state().unwrap();
    assert_eq!((value(&store, 1).as_deref(), value(&store, 2).as_deref()), (Some("`"), Some("b")));
    let differs = |store: &StateMachine| {
        assert_eq!(store.applied(), other.applied());
        assert_eq!(now(store).index, now(&other).index);
        assert_ne!(now(store).hash, now(&other).hash);
    };
    differs(&store);
    store.flush().unwrap();
    drop(store);
    let store = open(dir.path());
    assert_eq!(value(&store, 1).as_deref(), Some("`"));
    differs(&store);
    for store in [&store, &other] {
        store.apply(&[(at(2), set(&[(1, "c")]))]).unwrap();
    }
    differs(&store);
}

#[test]
fn state_without_keys_can_be_flipped() {
    let store = StateMachine::in_memory(tiny());
    store.apply(&[(at(1), Op::Blank)]).unwrap();
    let before = now(&store);
    store.flip_state().unwrap();
    assert_ne!(now(&store), before);
    let pairs = vec![(Key::new("empty").unwrap(), bytes::Bytes::new())];
    store.apply(&[(at(2), Op::Command(Command::Set { pairs }.into()))]).unwrap();
    store.flip_state().unwrap();
    assert_eq!(store.get(&Key::new("empty").unwrap()).unwrap().unwrap().value.len(), 0);
}

/// Nodes of release 0.1.0 arrive with different hashes. The clusters of releases 0.2.0 and 0.3.0 never begin again.
#[test]
fn hash_begins_again_with_the_first_version() {
    let agree = |versions: &[u32]| {
        let [a, b] = ["one encoding", "another"].map(|membership| {
            let store = StateMachine::in_memory(tiny());
            store.apply(&[(at(1), Op::Membership(membership.into()))]).unwrap();
            for (index, to) in (2..).zip(versions) {
                store.apply(&[(at(index), Op::Command(Command::RaiseVersion { to: *to }.into()))]).unwrap();
            }
            now(&store)
        });
        a == b
    };
    assert!(agree(&[version::HASH_RESTART]));
    assert!(!agree(&[1]) && !agree(&[2]) && !agree(&[2, version::HASH_RESTART]));
}
