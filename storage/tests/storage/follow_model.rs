//! A following store has the states and events of its source, however the commands are cut, repeated and interrupted.

use std::collections::BTreeSet;

use vaultdb_kv::follow::{FollowOutcome, FollowStep, KeyChange, StagingKind};
use vaultdb_kv::{
    Applied, ApplyResult, Command, Difference, HistorySpan, Key, KeyBounds, KeyEvent, Refusal, Revision, Ttl,
};
use vaultdb_storage::{Cleanup, StateMachine};

use crate::common::follow::{begin, commit, stage, start, COPY};
use crate::common::history::{apply, clean, delete_all, events, reopen, set, state_at, ALL, NEWEST};
use crate::common::history_model::{Dice, HistoryModel, State};
use crate::common::store::{key, open, tiny, transfer};

/// Decides the commands, and applies them one by one in memory.
struct Leader {
    source: HistoryModel,
    store: StateMachine,
    dice: Dice,
    log: Vec<(Command, Applied)>,
    /// The changes that are not staged yet.
    rest: Vec<KeyChange>,
}

impl Leader {
    /// The store has used a few revisions, and keeps their history.
    fn new(seed: u64) -> Self {
        let (source, store) = (HistoryModel::new(), StateMachine::in_memory(tiny()));
        let mut leader = Self { source, store, dice: Dice(seed), log: Vec::new(), rest: Vec::new() };
        for command in [NEWEST, set(0..9, vec![1; 500]), delete_all()] {
            leader.append(command);
        }
        while leader.source.current() < 4 {
            leader.write_to_source();
        }
        leader.run(start(7, leader.source.current()));
        leader
    }

    fn append(&mut self, command: Command) -> ApplyResult {
        let applied = apply(&self.store, std::slice::from_ref(&command)).remove(0);
        self.log.push((command, applied.clone()));
        applied.result
    }

    fn run(&mut self, step: FollowStep) {
        let command = Command::follow(self.store.follow().epoch, step);
        assert_eq!(self.append(command.clone()), ApplyResult::Follow(FollowOutcome::Done), "{command:?}");
    }

    fn write_to_source(&mut self) {
        let command = self.dice.command(&self.source);
        drop(self.source.apply(&command));
    }

    fn changes(&self, after: Revision, until: Revision) -> Vec<KeyChange> {
        let events = self.source.events.iter().filter(|event| (after + 1..=until).contains(&event.revision));
        events.cloned().map(KeyChange::from).collect()
    }

    fn advance(&mut self) {
        (0..self.dice.below(3)).for_each(|_| self.write_to_source());
        let (state, after, newest) = (self.store.follow(), self.store.revision(), self.source.current());
        match self.dice.below(20) {
            0..3 => self.send_in_vain(),
            3 => {
                let pause =
                    [FollowStep::halt("why"), FollowStep::Stop][usize::from(state.copied_at > 0)].clone();
                self.run(pause);
                self.run(start(7, newest));
            }
            4 => {
                let leases = self.source.leases.iter().map(|id| (*id, Some(Ttl::MIN)));
                let ended =
                    Vec::from_iter(self.store.leases().after(None).map(|lease| (lease.terms.id, None)));
                self.run(FollowStep::SetLeases(ended.into_iter().chain(leases).collect()));
            }
            5 => drop(self.append(Command::ExpireHistory { revision: after.saturating_sub(3) })),
            6.. if after == newest => {}
            8.. if state.staging().is_some() => self.stage_or_commit(),
            roll if roll == 6 || roll == 8 || state.copied_at == 0 => self.begin_copy(newest),
            9..12 => {
                self.rest = self.changes(after, after + 1);
                self.run(begin(&self.store, after + 1, StagingKind::Revision));
            }
            _ => {
                let until = after + 1 + self.dice.below(newest - after);
                self.run(FollowStep::Apply { after, until, changes: self.changes(after, until) });
            }
        }
    }

    fn begin_copy(&mut self, revision: Revision) {
        let (old, new) =
            (state_at(&self.store, self.store.revision()).unwrap(), &self.source.states[revision as usize]);
        let change = |key: &Key| match new.get(key) {
            Some(record) => KeyChange::put(key.clone(), record.clone()),
            None => KeyChange::delete(key.clone(), revision),
        };
        let keys: BTreeSet<_> = old.keys().chain(new.keys()).collect();
        self.rest = keys.into_iter().filter(|key| old.get(*key) != new.get(*key)).map(change).collect();
        self.run(begin(&self.store, revision, COPY));
    }

    fn stage_or_commit(&mut self) {
        let count = self.rest.len().min(1 + self.dice.below(4) as usize);
        let part: Vec<_> = self.rest.drain(..count).collect();
        self.run(if part.is_empty() { commit(&self.store) } else { stage(&self.store, &part) });
    }

    /// Repeats an earlier command, or sends one of a client.
    fn send_in_vain(&mut self) {
        let before = (self.store.follow(), self.store.revision());
        match self.log[self.dice.below(self.log.len() as u64) as usize].0.clone() {
            Command::Follow(old) if !matches!(old.step, FollowStep::SetLeases(_)) => {
                assert_eq!(self.append(Command::Follow(old)), ApplyResult::Follow(FollowOutcome::Stale))
            }
            _ => {
                let write = self.dice.command(&self.source);
                assert_eq!(self.append(write), ApplyResult::Refused(Refusal::Following));
            }
        }
        assert_eq!((self.store.follow(), self.store.revision()), before);
    }
}

fn check(store: &StateMachine, source: &HistoryModel) {
    let (history, copied_at) = (store.history().unwrap(), store.follow().copied_at);
    let HistorySpan { oldest, current } = history.span();
    if copied_at == 0 {
        return assert_eq!(state_at(store, current), Ok(State::new()));
    }
    for revision in oldest..=current {
        assert_eq!(
            state_at(store, revision).as_ref(),
            Ok(&source.states[revision as usize]),
            "at {revision}"
        );
    }
    assert_eq!(state_at(store, copied_at - 1), Err(Refusal::Compacted { oldest }));
    let first = oldest.max(copied_at + 1);
    let untimed = |event: &KeyEvent| KeyEvent { time_ms: 0, ..event.clone() };
    let expected = source.events.iter().filter(|event| (first..=current).contains(&event.revision));
    let expected: Vec<_> = expected.map(untimed).collect();
    assert_eq!(Vec::from_iter(events(store, first).unwrap().iter().map(untimed)), expected);
    assert_eq!(events(store, copied_at), Err(Refusal::Compacted { oldest: first }));

    let [old, now] = [oldest, current].map(|revision| &source.states[revision as usize]);
    let mut differences = Vec::new();
    for key in (0..9).map(key) {
        let (before, after) = (old.get(&key).cloned(), now.get(&key).cloned());
        assert_eq!(store.get(&key).unwrap(), after);
        let later = expected.iter().rev().filter(|event| event.key == key && event.revision > oldest);
        let (versions, _) = history.versions(&key, current, usize::MAX).unwrap();
        let records = later.filter_map(|event| event.after.clone()).chain(before.clone());
        assert!(versions.into_iter().filter_map(|version| version.after).eq(records));
        let contents = [&before, &after]
            .map(|state| state.as_ref().map(|record| (&record.value, record.lease.is_some())));
        if contents[0] != contents[1] {
            differences.push(Difference { key, before, after });
        }
    }
    assert_eq!(history.diff(&ALL, oldest, current, 99).unwrap(), (differences, false));
    let leases = store.leases();
    let attached = leases.after(None).map(|lease| lease.terms.id).flat_map(|id| {
        let keys = history.lease_keys(id, None, usize::MAX).unwrap();
        assert_eq!(keys.len(), leases.key_count(id));
        keys.into_iter().map(move |key| (id, key))
    });
    let leased = now.iter().filter_map(|(key, record)| Some((record.lease?, key.clone())));
    assert_eq!(BTreeSet::from_iter(attached), BTreeSet::from_iter(leased));
    drop(leases);
    assert_eq!(store.stats().keys_estimate, now.len() as u64);
    assert!(store
        .measure(&KeyBounds::default())
        .unwrap()
        .is_none_or(|(size, _)| size.keys == now.len() as u64));
}

/// Applies the log from where the store is, in batches of any size.
fn catch_up(store: &StateMachine, log: &[(Command, Applied)], dice: &mut Dice) {
    let applied = store.applied().log_id.map_or(0, |id| id.index as usize);
    for batch in log[applied..].chunks(1 + dice.below(8) as usize) {
        let (commands, answers): (Vec<_>, Vec<_>) = batch.iter().cloned().unzip();
        assert_eq!(apply(store, &commands), answers);
    }
}

#[test]
fn a_follower_equals_its_source() {
    let mut copies = 0;
    for seed in 0..12 {
        let (on_disk, dirs) = (seed % 3 > 0, tempfile::tempdir().unwrap());
        let dir = |number: u64| dirs.path().join(number.to_string());
        let create = |number| if on_disk { open(&dir(number)) } else { StateMachine::in_memory(tiny()) };
        let (mut leader, mut store, mut number, mut dice) = (Leader::new(seed), create(0), 0, Dice(!seed));
        for _ in 0..40 {
            let copied_at = store.follow().copied_at;
            (0..=dice.below(8)).for_each(|_| leader.advance());
            catch_up(&store, &leader.log, &mut dice);
            copies += u64::from(store.follow().copied_at > copied_at);
            match dice.below(12) {
                0..3 => assert!(clean(&store, Cleanup::Always)),
                3 if on_disk => {
                    store = reopen(store, &dir(number));
                    catch_up(&store, &leader.log, &mut dice);
                }
                4 => {
                    number += 1;
                    let peer = create(number);
                    peer.install_snapshot(&transfer(&store.build_snapshot().unwrap(), &peer, 1 << 20))
                        .unwrap();
                    store = peer;
                }
                _ => {}
            }
            check(&store, &leader.source);
            assert_eq!(store.follow(), leader.store.follow());
            assert_eq!(*store.leases(), *leader.store.leases());
            assert_eq!(store.checkpoints().last(), leader.store.checkpoints().last(), "seed {seed}");
        }
        check(&leader.store, &leader.source);
        assert!(store.scrub(&mut |_| true).unwrap());
    }
    assert!(copies > 36, "only {copies} copies were committed");
}
