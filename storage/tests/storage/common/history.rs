//! Writes and reads for tests of a store with a history.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use vaultdb_kv::transaction::{Found, Get, OpAnswer, Operation};
use vaultdb_kv::{
    version, Applied, Command, Interest, KeyBounds, KeyEvent, KeySet, Refusal, Revision, Value, Write,
};
use vaultdb_storage::{Cleanup, History, Op, ReadFailure, StateMachine};

use super::history_model::State;
use super::store::{at, key, open, tiny};

pub const NEWEST: Command = Command::RaiseVersion { to: version::BLOBS };
pub const BEGIN: Command = Command::RaiseVersion { to: version::HISTORY };
pub const ALL: KeySet = KeySet::Range(KeyBounds { lower: Vec::new(), upper: None });

/// In one batch, as consensus does it.
pub fn apply(store: &StateMachine, commands: &[Command]) -> Vec<Applied> {
    let next = store.applied().log_id.map_or(1, |id| id.index + 1);
    let entries: Vec<_> = (next..)
        .zip(commands)
        .map(|(index, command)| (at(index), Op::Command(command.clone().into())))
        .collect();
    store.try_apply(&entries).unwrap().unwrap_or_else(|| store.apply(&entries).unwrap())
}

pub fn set(numbers: impl IntoIterator<Item = u64>, value: impl Into<Value>) -> Command {
    let value = value.into();
    Command::Set { pairs: numbers.into_iter().map(|number| (key(number), value.clone())).collect() }
}

pub fn delete_all() -> Command {
    Write::Txn(Arc::new(Operation::delete(ALL).into())).into()
}

/// Loses the buffered writes. Waits for the lock of the database, which the thread of the last view may still hold.
pub fn reopen(store: StateMachine, dir: &Path) -> StateMachine {
    drop(store);
    let attempt = |_| StateMachine::open(dir, tiny()).inspect_err(|_| sleep(Duration::from_millis(10))).ok();
    (0..1_000).find_map(attempt).unwrap_or_else(|| open(dir))
}

pub fn refusal(failure: ReadFailure) -> Refusal {
    let ReadFailure::Refused(refusal) = failure else { panic!("{failure}") };
    refusal
}

pub fn get(store: &StateMachine, get: Get, bytes_max: usize) -> Result<Found, Refusal> {
    let (history, txn) = (store.history().map_err(refusal)?, Operation::Get(get).into());
    let outcome = history.decide(&txn).map_err(refusal)?;
    let (mut answer, _) =
        history.answer(&txn, &outcome, history.span().current, bytes_max).map_err(refusal)?;
    let (_, OpAnswer::Found(found)) = answer.results.remove(0) else { panic!("not found") };
    Ok(found)
}

/// Reads pages of four keys, and checks their counts.
pub fn state_at(store: &StateMachine, revision: Revision) -> Result<State, Refusal> {
    let (mut state, mut totals) = (State::new(), BTreeSet::new());
    loop {
        let keys =
            state.last_key_value().map_or(ALL, |(last, _)| KeySet::Range(KeyBounds::default().after(last)));
        let page =
            get(store, Get { revision: Some(revision), limit: Some(4), ..Get::new(keys) }, usize::MAX)?;
        totals.insert(state.len() + page.count as usize);
        state.extend(page.items);
        if !page.more {
            assert_eq!(totals, [state.len()].into());
            return Ok(state);
        }
    }
}

pub fn open_history(store: &StateMachine, may_wait: bool) -> Result<History<'_>, ReadFailure> {
    match may_wait {
        true => store.history(),
        false => store.history_without_waiting(),
    }
}

pub fn events(store: &StateMachine, mut from: Revision) -> Result<Vec<KeyEvent>, Refusal> {
    let (mut events, last) = (Vec::new(), store.revision());
    while from <= last {
        let read = |may_wait| open_history(store, may_wait)?.events(from, |_| Interest::EventAndBefore);
        let read = read(false).or_else(|_| read(true)).map_err(refusal)?;
        events.extend(read.events);
        from = read.next;
    }
    Ok(events)
}

pub fn clean(store: &StateMachine, when: Cleanup) -> bool {
    store.history().unwrap().clean(Revision::MAX, when).unwrap()
}
