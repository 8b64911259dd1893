//! A compaction frees the large values that its own revision has replaced. That revision stays readable, with its events.

use std::path::Path;

use vaultdb_kv::{Command, Interest, KeyEvent, Refusal, Revision};
use vaultdb_storage::{Cleanup, StateMachine};

use crate::common::history::{apply, clean, delete_all, events, refusal, reopen, set, state_at, ALL, NEWEST};
use crate::common::history_model::Dice;
use crate::common::store::{key, open, tiny, transfer};

const CHILD: &str = "VAULTDB_TEST_REPLACED_CHILD";
/// The cleanup needs two steps for this many keys.
const KEYS: u64 = 5_000;
const VALUE_BYTES: usize = 904;
const ALL_BYTES: u64 = KEYS * VALUE_BYTES as u64;
/// This revision replaces the values, which revision 2 has written.
const REPLACED_AT: Revision = 3;
const COMPACT: Command = Command::Compact { revision: REPLACED_AT };

/// The values cannot be compressed.
fn fill(keys: u64) -> Command {
    let mut dice = Dice(1);
    let mut value = || Vec::from_iter((0..VALUE_BYTES / 8).flat_map(|_| dice.below(u64::MAX).to_le_bytes()));
    Command::Set { pairs: (0..keys).map(|number| (key(number), value().into())).collect() }
}

fn compacted_at_delete(dir: &Path, keys: u64) -> StateMachine {
    let store = open(dir);
    apply(&store, &[NEWEST, fill(keys), delete_all(), COMPACT]);
    store
}

fn disk_bytes(store: &StateMachine) -> u64 {
    store.build_snapshot().unwrap().bytes()
}

/// Counts the events of the compaction revision, and those among them that have a previous value.
fn count_events(store: &StateMachine) -> (u64, u64) {
    let events = events(store, REPLACED_AT).unwrap();
    (events.len() as u64, events.iter().filter(|event| event.before.is_some()).count() as u64)
}

#[test]
fn a_compaction_at_a_large_delete_frees_its_values() {
    // With an earlier cleanup, no event is left to remove. The order decides whether the size of the delete includes the values.
    let earlier = Command::Compact { revision: REPLACED_AT - 1 };
    for log in [vec![delete_all()], vec![earlier.clone(), delete_all()], vec![delete_all(), earlier]] {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        apply(&store, &[NEWEST, fill(KEYS)]);
        apply(&store, &log);
        clean(&store, Cleanup::Always);
        assert!(disk_bytes(&store) > ALL_BYTES);
        assert_eq!(count_events(&store), (KEYS, KEYS));

        apply(&store, &[COMPACT]);
        let history = store.history().unwrap();
        let counted_bytes = history.bytes_from(REPLACED_AT).unwrap();
        assert!(history.holds_more(REPLACED_AT, ALL_BYTES / 4).unwrap());
        assert!(clean(&store, Cleanup::IfLarge));
        assert!(disk_bytes(&store) < ALL_BYTES / 4);
        assert!(!history.holds_more(REPLACED_AT, ALL_BYTES / 4).unwrap());
        assert_eq!(history.bytes_from(REPLACED_AT).unwrap(), counted_bytes, "all nodes must count alike");
        assert_eq!((store.revision(), count_events(&store)), (REPLACED_AT, (KEYS, 0)));
        assert_eq!(state_at(&store, REPLACED_AT), Ok([].into()));
    }
}

#[test]
fn a_compaction_at_a_small_delete_keeps_its_values() {
    let dir = tempfile::tempdir().unwrap();
    let store = compacted_at_delete(dir.path(), KEYS / 5);
    assert!(clean(&store, Cleanup::Always));
    assert_eq!(count_events(&store), (KEYS / 5, KEYS / 5));
}

#[test]
fn later_states_and_events_stay_whole_also_after_a_restart_and_in_a_snapshot() {
    let (dir, peer_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let store = open(dir.path());
    apply(&store, &[NEWEST, fill(KEYS), set(0..KEYS, vec![1; 500]), set(0..9, "later"), COMPACT]);
    let read = |store: &StateMachine| {
        let history = store.history().unwrap();
        let diff = history.diff(&ALL, REPLACED_AT, REPLACED_AT + 1, 99).unwrap();
        let versions = history.versions(&key(0), REPLACED_AT + 1, 99).unwrap();
        (history.key_at(&key(0), REPLACED_AT).unwrap(), diff, versions)
    };
    let expected = read(&store);
    let mut expected_events = events(&store, REPLACED_AT).unwrap();
    expected_events.iter_mut().take(KEYS as usize).for_each(|event| event.before = None);
    let check = |store: &StateMachine| {
        assert_eq!(read(store), expected);
        assert!(events(store, REPLACED_AT).unwrap() == expected_events);
    };
    assert!(clean(&store, Cleanup::Always));
    check(&store);
    let peer = StateMachine::open(peer_dir.path(), tiny()).unwrap();
    peer.install_snapshot(&transfer(&store.build_snapshot().unwrap(), &peer, 1 << 20)).unwrap();
    check(&peer);
    check(&reopen(store, dir.path()));
}

#[test]
fn a_read_of_the_state_before_is_refused_and_never_misses_keys() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let before = REPLACED_AT - 1;
    apply(&store, &[NEWEST, fill(KEYS), delete_all(), Command::Compact { revision: before }]);
    let begun = store.history().unwrap();
    apply(&store, &[COMPACT]);
    assert!(clean(&store, Cleanup::Always));
    let failures = [
        begun.key_at(&key(0), before).err(),
        begun.count(&Default::default(), before).err(),
        begun.diff(&ALL, before, REPLACED_AT, 9).err(),
        begun.versions(&key(0), REPLACED_AT, 9).err(),
    ];
    for failure in failures {
        assert_eq!(failure.map(refusal), Some(Refusal::Compacted { oldest: REPLACED_AT }));
    }
}

#[test]
fn a_pin_of_the_revision_keeps_its_values() {
    let dir = tempfile::tempdir().unwrap();
    let store = compacted_at_delete(dir.path(), KEYS);
    let pin = store.history().unwrap().pin(REPLACED_AT);
    assert!(!clean(&store, Cleanup::Always));
    assert_eq!(count_events(&store), (KEYS, KEYS));
    drop(pin);
    assert!(clean(&store, Cleanup::IfLarge));
    assert_eq!(count_events(&store), (KEYS, 0));
}

#[test]
fn a_cleanup_during_a_read_of_the_events_does_not_end_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = compacted_at_delete(dir.path(), KEYS);
    let mut has_before = Vec::new();
    let visit = |event: KeyEvent| {
        if has_before.is_empty() {
            assert!(clean(&store, Cleanup::Always));
        }
        has_before.push(event.before.is_some());
        true
    };
    let history = store.history().unwrap();
    history.visit_events(REPLACED_AT, 0..u32::MAX, |_, _| Interest::EventAndBefore, visit).unwrap();
    assert!(has_before.into_iter().eq((0..KEYS).map(|index| index == 0)));
}

#[test]
fn a_crash_during_the_removal_loses_no_event_and_leaks_no_value() {
    if let Ok(dir) = std::env::var(CHILD) {
        let store = compacted_at_delete(dir.as_ref(), 3 * KEYS);
        store.flush().unwrap();
        clean(&store, Cleanup::Always);
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    child.args(["replaced_values::a_crash_during_the_removal_loses_no_event_and_leaks_no_value", "--exact"]);
    child.env(CHILD, dir.path()).env("VAULT_FAILPOINT", "replaced-half-removed:2");
    assert_eq!(child.output().unwrap().status.code(), None, "it must abort");
    let store = open(dir.path());
    assert_eq!(count_events(&store).0, 3 * KEYS);
    assert!(clean(&store, Cleanup::IfLarge));
    assert_eq!(count_events(&store), (3 * KEYS, 0));
    assert!(disk_bytes(&store) < ALL_BYTES / 2);
}
