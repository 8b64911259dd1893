//! Values that are read in batches, for ranges and for events, and the age of a revision.

use std::time::Duration;

use vaultdb_kv::{version, Command, Interest, KeyBounds, ListItem, Refusal, Revision};
use vaultdb_storage::{Cleanup, ReadFailure, StateMachine, StoreOptions, ValueBatch};

use crate::common::history::{apply, open_history, set};
use crate::common::store::{key, mix};

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

fn read_in_batches(store: &StateMachine, revision: Revision, reverse: bool) -> Pairs {
    let (history, mut batch, mut found) =
        (open_history(store, true).unwrap(), ValueBatch::default(), Vec::new());
    let mut keep = |item: &ListItem<'_>| found.push((item.key.to_vec(), item.value.unwrap().to_vec()));
    let bounds = KeyBounds::prefix(b"key-");
    history
        .scan(&bounds, revision, reverse, |stored| stored.read_with(&mut batch, &mut keep).map(|()| true))
        .unwrap();
    history.drain(batch, revision, keep).unwrap();
    found
}

#[test]
fn each_key_and_event_gets_its_own_value_from_a_record_from_memory_or_from_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = StateMachine::open(dir.path(), StoreOptions::default()).unwrap();
    apply(&store, &[Command::RaiseVersion { to: version::PEER_MIN }]);
    let numbers = 1_000..4_000;
    // Half of the values are inline. The first keys fill a batch by their number, and the others by their size.
    let value = |number: u64, round: u64| {
        let words_max = if number < 3_000 { 64 } else { 1_024 };
        mix(number << 1 | round).to_le_bytes().repeat((mix(number + round) % words_max) as usize)
    };
    let write = |store: &StateMachine, round: u64, step: usize| {
        apply(
            store,
            &Vec::from_iter(numbers.clone().step_by(step).map(|number| set([number], value(number, round)))),
        );
        store.revision()
    };
    let first = write(&store, 0, 1);
    // A store that is opened again has no value in memory.
    store.flush().unwrap();
    drop(store);
    store = StateMachine::open(dir.path(), StoreOptions::default()).unwrap();
    let second = write(&store, 1, 4);

    for revision in [first, second] {
        let round = |number: u64| u64::from(revision == second && number.is_multiple_of(4));
        let pair = |number| (key(number).as_bytes().to_vec(), value(number, round(number)));
        let mut expected = Pairs::from_iter(numbers.clone().map(pair));
        assert!(read_in_batches(&store, revision, false) == expected, "at {revision}");
        expected.reverse();
        assert!(read_in_batches(&store, revision, true) == expected, "in reverse at {revision}");
    }

    // The limit counts the blobs, although they are read last.
    let (history, bytes_max) = (open_history(&store, true).unwrap(), 100_000);
    let mut rewritten = numbers.step_by(4);
    let mut from = first + 1;
    while from <= second {
        let read = history.events_within(from, bytes_max, |_| Interest::EventAndBefore).unwrap();
        assert!(read.events.iter().map(|event| event.bytes()).sum::<usize>() < bytes_max + 20_000);
        for event in read.events {
            let number = rewritten.next().unwrap();
            assert!(event.before.unwrap().value == value(number, 0), "before {number}");
            assert!(event.after.unwrap().value == value(number, 1), "after {number}");
        }
        from = read.next;
    }
    assert_eq!(rewritten.next(), None);
}

#[test]
fn the_last_batch_of_a_scan_fails_if_its_revision_is_removed_meanwhile() {
    let store = StateMachine::in_memory(StoreOptions::default());
    apply(&store, &[Command::RaiseVersion { to: version::PEER_MIN }, set([1], vec![1; 1_000])]);
    let scanned = store.revision();
    let history = open_history(&store, true).unwrap();
    let mut batch = ValueBatch::default();
    let bounds = KeyBounds::prefix(b"key-");
    history
        .scan(&bounds, scanned, false, |stored| stored.read_with(&mut batch, |_| ()).map(|()| true))
        .unwrap();

    apply(&store, &[set([2], "v"), Command::Compact { revision: scanned + 1 }]);
    assert!(open_history(&store, true).unwrap().clean(scanned + 1, Cleanup::Always).unwrap());
    let drained = history.drain(batch, scanned, |_| ());
    assert!(matches!(drained, Err(ReadFailure::Refused(Refusal::Compacted { .. }))), "{drained:?}");
}

#[test]
fn a_revision_ages_from_the_time_of_the_next_one() {
    let store = StateMachine::in_memory(StoreOptions::default());
    apply(&store, &[Command::RaiseVersion { to: version::PEER_MIN }]);
    let revisions = [1_000, 60_000, 60_500].map(|unix_ms| {
        apply(&store, &[Command::Timed { unix_ms, command: set([1], "v").into() }]);
        store.revision()
    });
    let history = open_history(&store, true).unwrap();
    assert_eq!(
        revisions.map(|revision| history.age(revision).unwrap()),
        [500, 0, 0].map(Duration::from_millis)
    );
}
