//! The history has every state and every event since the last compaction, whatever happens to the store.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

use vaultdb_kv::limits::TXN_KEY_BYTES_MAX;
use vaultdb_kv::transaction::{Attach, Get, Operation};
use vaultdb_kv::{
    version, Applied, ApplyResult, Command, Difference, HistorySpan, Interest, KeyEvent, ListQuery,
    PageRequest, Refusal, Versioned, Write,
};
use vaultdb_storage::{Cleanup, Op, ReadFailure, ScanProgress, StateMachine};

use crate::common::history::{
    apply, clean, delete_all, events, get, refusal, reopen, set, state_at, ALL, BEGIN, NEWEST,
};
use crate::common::history_model::{txn_of, Dice, HistoryModel};
use crate::common::store::{at, key, open, tiny, transfer};

const CHILD: &str = "VAULTDB_TEST_CLEANUP_CHILD";

fn check(store: &StateMachine, model: &HistoryModel) {
    let (history, oldest, current) = (store.history().unwrap(), model.oldest, model.current());
    assert_eq!(history.span(), HistorySpan { oldest, current });
    assert!(store.leases().after(None).map(|lease| &lease.terms.id).eq(&model.leases));
    for id in &model.leases {
        let keys = history.lease_keys(*id, None, usize::MAX).unwrap();
        assert!(keys.iter().eq(model.keys_of(*id)) && store.leases().key_count(*id) == keys.len());
    }
    let readable: Vec<_> = model.events.iter().filter(|event| event.revision >= oldest).cloned().collect();
    assert_eq!(events(store, oldest).unwrap(), readable);
    for revision in oldest.saturating_sub(1)..=current + 1 {
        assert_eq!(state_at(store, revision), model.state_at(revision).cloned(), "at {revision}");
    }
    for time_ms in (0..model.time_ms + 2).step_by(7) {
        let last = readable.iter().rfind(|event| event.time_ms <= time_ms).map(|event| event.revision);
        let expected = last.or((oldest == 0).then_some(1)).ok_or(Refusal::Compacted { oldest });
        assert_eq!(history.revision_at(time_ms, model.time_ms).map_err(refusal), expected.map(Ok));
    }
    let middle = oldest.midpoint(current);
    let [old, new, now] = [oldest, middle, current].map(|revision| model.state_at(revision).unwrap());
    let mut differing: BTreeSet<_> = old.keys().chain(new.keys()).cloned().collect();
    let content = |found: &Versioned| (found.value.clone(), found.lease.is_some());
    differing.retain(|key| old.get(key).map(content) != new.get(key).map(content));
    let more = differing.len() > 5;
    let difference = |key| Difference { before: old.get(&key).cloned(), after: new.get(&key).cloned(), key };
    assert_eq!(
        history.diff(&ALL, oldest, middle, 5).unwrap(),
        (differing.into_iter().take(5).map(difference).collect(), more)
    );
    let request = PageRequest {
        query: ListQuery::default(),
        after: None,
        items_max: 99,
        bytes_max: usize::MAX,
        encode: |item, out| out.extend([&[item.version as u8], item.value.unwrap()].concat()),
    };
    for (view, state) in [(store.view().unwrap(), now), (store.view_at(middle).unwrap(), new)] {
        let expected = state.values().flat_map(|found| [&[found.version as u8], &found.value[..]].concat());
        assert!(view.page(&request).unwrap().body.into_iter().eq(expected));
    }
    assert_eq!(store.stats().keys_estimate, now.len() as u64);
}

/// Applies random commands in one batch and checks their answers.
fn advance(store: &StateMachine, model: &mut HistoryModel, dice: &mut Dice) -> Vec<Command> {
    let (mut commands, mut expected) = (Vec::new(), Vec::new());
    for _ in 0..=dice.below(12) {
        commands.push(dice.command(model));
        expected.push((model.apply(commands.last().unwrap()), model.current()));
    }
    for ((command, Applied { revision, result }), expected) in
        commands.iter().zip(apply(store, &commands)).zip(expected)
    {
        let history = store.history().unwrap();
        let answer = match result {
            ApplyResult::Txn(outcome) => {
                Ok(Some(history.answer(txn_of(command).unwrap(), &outcome, revision, usize::MAX).unwrap().0))
            }
            ApplyResult::Refused(refusal) => Err(refusal),
            _ => Ok(None),
        };
        assert_eq!((answer, revision), expected, "{command:?}");
    }
    commands
}

/// A second replica, which never removes history, must have the same hash. In etcd, nodes disagreed on whether a revision in a
/// transaction was compacted (etcd #18667).
#[test]
fn history_equals_the_model() {
    for seed in 0..16 {
        let on_disk = seed % 4 > 0;
        let dirs = tempfile::tempdir().unwrap();
        let create = |number: u64| {
            if on_disk {
                open(&dirs.path().join(number.to_string()))
            } else {
                StateMachine::in_memory(tiny())
            }
        };
        let (mut store, mut number, replica) = (create(0), 0, StateMachine::in_memory(tiny()));
        let (mut model, mut dice) = (HistoryModel::new(), Dice(seed));
        // As in a cluster, the clock is read before the first write.
        model.time_ms = 1;
        let begin = [BEGIN, Command::Timed { unix_ms: model.time_ms, command: BEGIN.into() }];
        assert_eq!(apply(&store, &begin), apply(&replica, &begin));
        for round in 0..60 {
            if round == seed * 3 {
                assert_eq!(apply(&store, &[NEWEST]), apply(&replica, &[NEWEST]));
            }
            advance(&store, &mut model, &mut dice)
                .into_iter()
                .for_each(|command| drop(apply(&replica, &[command])));
            match dice.below(24) {
                0..4 => assert!(clean(&store, Cleanup::Always)),
                4..7 => check(&store, &model),
                7 if on_disk => {
                    store.flush().unwrap();
                    store = reopen(store, &dirs.path().join(number.to_string()));
                }
                8 => {
                    number += 1;
                    let peer = create(number);
                    // Its headers must be forgotten.
                    apply(&peer, &[BEGIN, set(0..9, "other")]);
                    peer.install_snapshot(&transfer(&store.build_snapshot().unwrap(), &peer, 1 << 20))
                        .unwrap();
                    store = peer;
                }
                9..15 => drop(store.convert_values().unwrap()),
                _ => {}
            }
        }
        check(&store, &model);
        assert_eq!(store.checkpoints().last(), replica.checkpoints().last(), "seed {seed}");
        let [size, replica_size] =
            [&store, &replica].map(|store| store.history().unwrap().bytes_from(model.oldest).unwrap());
        assert_eq!(size, replica_size, "it decides how leases end");
    }
}

/// In etcd, the revision differed after a crash (etcd #13766), and fell after a crash during a compaction (etcd #17780).
#[test]
fn crash_during_cleanup_loses_nothing() {
    let (mut model, mut dice, mut log) = (HistoryModel::new(), Dice(1), vec![NEWEST]);
    for left in (0..400).rev() {
        log.push(match left {
            2 => set(0..9, "last"),
            1 => delete_all(),
            0 => Command::Compact { revision: model.current() },
            _ => dice.command(&model),
        });
        drop(model.apply(log.last().unwrap()));
    }
    if let Ok(dir) = std::env::var(CHILD) {
        let store = open(dir.as_ref());
        apply(&store, &log[..300]);
        store.flush().unwrap();
        apply(&store, &log[300..]);
        clean(&store, Cleanup::Always);
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    child
        .args(["history::crash_during_cleanup_loses_nothing", "--exact"])
        .env(CHILD, dir.path())
        .env("VAULT_FAILPOINT", "history-half-removed:1");
    assert_eq!(child.output().unwrap().status.code(), None, "it must abort");
    let store = open(dir.path());
    apply(&store, &log[store.applied().log_id.unwrap().index as usize..]);
    check(&store, &model);
    assert!(clean(&store, Cleanup::Always));
    store.flush().unwrap();
    check(&reopen(store, dir.path()), &model);
}

/// Even revisions set nine keys, odd ones delete them.
#[test]
fn reads_during_cleanup_are_right_or_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (store, done) = (open(dir.path()), AtomicBool::new(false));
    let value = vec![b'v'; 500];
    apply(&store, &[NEWEST, set(0..9, value.clone())]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..300 {
                apply(
                    &store,
                    &[
                        delete_all(),
                        set(0..9, value.clone()),
                        Command::Compact { revision: store.revision() },
                    ],
                );
            }
            done.store(true, Ordering::Relaxed);
        });
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                clean(&store, Cleanup::Always);
            }
        });
        while !done.load(Ordering::Relaxed) {
            let revision = store.stats().oldest_revision.max(2);
            match state_at(&store, revision).and_then(|state| Ok((state, events(&store, revision)?))) {
                Ok((state, events)) => {
                    assert_eq!(
                        Vec::from_iter(state.into_values()),
                        vec![Versioned::new(value.clone().into(), revision); 9]
                    );
                    assert!(events
                        .iter()
                        .zip(0..)
                        .all(|(event, count)| event.revision == revision + count / 9));
                    assert!(events.iter().all(|event| event.before.is_some() != event.after.is_some()));
                }
                Err(refusal) => assert!(store.stats().oldest_revision > revision, "{refusal}"),
            }
        }
    });
    assert_eq!(state_at(&store, store.revision()).unwrap().len(), 9);
}

#[test]
fn history_of_an_upgraded_store_begins_with_its_keys() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    apply(&store, &[set(0..3, "a"), set(1..3, "b")]);
    assert_eq!(apply(&store, &[delete_all()])[0].result, ApplyResult::Refused(Refusal::NoHistory));
    apply(&store, &[Command::Delete { key: key(0) }, BEGIN, BEGIN, set([1], "c")]);
    let (old, new) = (
        Versioned::new("b".into(), 2),
        Versioned { value: "c".into(), revision: 5, created: 2, version: 2, lease: None },
    );
    assert_eq!(state_at(&store, 4), Ok([(key(1), old.clone()), (key(2), old.clone())].into()));
    assert_eq!(events(&store, 3), Err(Refusal::Compacted { oldest: 4 }));
    assert_eq!(
        events(&store, 4),
        Ok(vec![KeyEvent {
            key: key(1),
            revision: 5,
            time_ms: 0,
            before: Some(old),
            after: Some(new),
            new_lease: None,
            author: None,
            note: None
        }])
    );
    assert_eq!(store.stats().keys_estimate, 2);

    apply(&store, &[Command::AdvanceRevision { by: 10 }]);
    assert_eq!(state_at(&store, 9), Err(Refusal::Compacted { oldest: 15 }), "a lost node may have used it");
}

#[test]
fn times_of_an_upgraded_store_begin_with_a_reading_of_the_clock() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    apply(&store, &[set([1], "a"), BEGIN, Command::RaiseVersion { to: version::CLOCK_JUMPS }]);
    assert!(store.history().unwrap().needs_reading(100));
    let mistake = Command::Timed { unix_ms: 200, command: delete_all().into() };
    apply(&store, &[Command::NoteTime { unix_ms: 100 }, mistake]);
    store.flush().unwrap();
    let store = reopen(store, dir.path());
    let history = store.history().unwrap();
    let found = [99, 100, 199, 200].map(|time_ms| history.revision_at(time_ms, 300).map_err(refusal));
    assert_eq!(found, [Err(Refusal::Compacted { oldest: 2 }), Ok(Ok(2)), Ok(Ok(2)), Ok(Ok(3))]);
    assert!(!history.needs_reading(300));
}

#[test]
fn cleanup_frees_the_disk_once_half_of_the_history_is_compacted() {
    [BEGIN, NEWEST].into_iter().for_each(check_freed_space);
}

fn check_freed_space(begin: Command) {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut dice) = (open(dir.path()), Dice(2));
    apply(&store, &[begin]);
    for _ in 0..100 {
        apply(
            &store,
            &[set([1], (0..5_000).flat_map(|_| dice.below(u64::MAX).to_le_bytes()).collect::<Vec<u8>>())],
        );
    }
    apply(&store, &[Command::Compact { revision: 40 }]);
    assert!(!clean(&store, Cleanup::IfLarge));
    assert!(store.build_snapshot().unwrap().bytes() > 4_000_000);
    apply(&store, &[Command::Compact { revision: 95 }]);
    assert!(clean(&store, Cleanup::IfLarge));
    assert!(store.build_snapshot().unwrap().bytes() < 1_000_000);
    assert_eq!(events(&store, 94), Err(Refusal::Compacted { oldest: 95 }));
}

#[test]
fn reads_and_deletes_are_limited() {
    let store = StateMachine::in_memory(tiny());
    apply(&store, &[BEGIN, set(0..16, vec![0; TXN_KEY_BYTES_MAX / 16]), set([99], "small")]);
    assert_eq!(
        apply(&store, &[delete_all()]),
        [Applied { revision: 3, result: ApplyResult::Refused(Refusal::TooManyKeys) }]
    );
    assert_eq!(get(&store, Get::new(ALL), 20 << 20).err(), Some(Refusal::AnswerTooLarge));
    assert_eq!(get(&store, Get { limit: Some(1), ..Get::new(ALL) }, 20 << 20).unwrap().count, 17);
    let read = store.history().unwrap().events(2, |_| Interest::Event).unwrap();
    assert_eq!((read.events.len(), read.next), (16, 3), "one whole revision");
    let deleted = apply(&store, &[NEWEST, delete_all()]).remove(1).result;
    assert!(matches!(deleted, ApplyResult::Txn(outcome) if outcome.steps == [1, 17]));
}

#[test]
fn a_scan_reports_progress_and_can_be_stopped() {
    let (store, progress) = (StateMachine::in_memory(tiny()), Arc::new(ScanProgress::default()));
    apply(&store, &[BEGIN, set(0..1_000, "v")]);
    let diff = || store.history().unwrap().reporting(progress.clone()).diff(&ALL, 1, 2, 1);
    assert!(diff().is_ok() && progress.steps() > 0);
    progress.stop();
    assert!(matches!(diff(), Err(ReadFailure::TimedOut)));
}

/// Otherwise a few kilobytes of requests would fill the memory of every node, again after each restart.
#[test]
fn small_commands_that_copy_large_values_are_written_in_parts() {
    let keep_value = Operation::Set { key: key(1), value: None, lease: Attach::To(None), with_before: false };
    let command = Arc::new(Command::from(Write::Txn(Arc::new(keep_value.into()))));
    let entries: Vec<_> = (3..103).map(|index| (at(index), Op::Command(command.clone()))).collect();
    let store = StateMachine::in_memory(tiny());
    apply(&store, &[BEGIN, set([1], vec![0; 100 << 10])]);
    assert_eq!((store.try_apply(&entries).unwrap(), store.revision()), (None, 2));
    assert!(store.apply(&entries).unwrap().iter().map(|answer| answer.revision).eq(3..103));
    assert_eq!(store.get(&key(1)).unwrap().unwrap().version, 101);
}
