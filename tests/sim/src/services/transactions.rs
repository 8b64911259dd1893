//! Sends random transactions over a few keys, and checks that they are serializable in the order of their revisions.
//!
//! Each revision of these keys must be what one transaction does to the revision before it. Each answer must be what its
//! transaction gives there. A branch that writes sets a key to the number of its transaction, which tells whose revision it is.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use vaultdb_actors::{transact, Transacted, TxnOptions};
use vaultdb_kv::transaction::{Attach, Compare, Get, Operand, Operation, Relation, Txn};
use vaultdb_kv::{
    IdempotencyKey, Key, KeyBounds, KeyEvent, KeySet, Limits, ReadError, Refusal, Revision, TxnError, Value,
};

use super::ledger::{Ledger, State};
use super::session::Session;
use super::txn_model;
use crate::events::{check, fail, record};
use crate::random::Random;

const PREFIX: &str = "t/";
/// Two groups, each of which is a range.
const KEYS: [&str; 6] = ["t/a0", "t/a1", "t/a2", "t/b0", "t/b1", "t/b2"];
const COUNTER: &str = "t/count";
const RANGES: [&str; 3] = ["t/a", "t/b", PREFIX];
/// For a transaction with an idempotency key.
const ATTEMPTS_MAX: u64 = 4;
/// How far back a read of the past goes.
const PAST_REVISIONS_MAX: u64 = 60;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// It may take effect at any time.
    Open,
    /// Its client was told that it changes nothing.
    Never,
    Applied(Revision),
}

pub struct Transactions {
    session: Rc<Session>,
    /// By number.
    sent: RefCell<BTreeMap<u64, (Txn, Fate)>>,
    /// The last revision that was checked.
    checked: Cell<Revision>,
}

impl Transactions {
    pub fn new(session: Rc<Session>) -> Self {
        Self { session, sent: RefCell::default(), checked: Cell::new(0) }
    }

    pub async fn send(&self, random: &mut Random) {
        let session = &self.session;
        if random.one_in(8) {
            return self.read_past(random).await;
        }
        let (number, oldest) = (session.number(), session.seen());
        let value = format!("{number:<width$}", width = session.scenario.value_bytes).into();
        let state = session.ledger().state(&range(PREFIX), oldest);
        let txn = Generator { random, state, value }.valid_txn();
        self.sent.borrow_mut().insert(number, (txn.clone(), Fate::Open));
        let name = random.one_in(3).then(|| IdempotencyKey::new(format!("t{number}")).expect("visible"));
        let attempts = if name.is_some() { random.between(1, ATTEMPTS_MAX) } else { 1 };
        // After that, a refused attempt does not mean that the transaction never takes effect.
        let mut maybe_applied = false;
        for _ in 0..attempts {
            let (txn, options) =
                (txn.clone(), TxnOptions { idempotency_key: name.clone(), ..TxnOptions::default() });
            let work = async move |worker, deadline| transact(&worker, txn, options, deadline).await;
            let outcome = session.call(session.any_node(random), work).await;
            self.check_revisions();
            match outcome {
                Some(Ok(done)) => {
                    record(&format!("transaction {number} is answered at revision {}", done.revision));
                    session.answered("transactions", done.revision, oldest);
                    check(self.check_answer(number, &done, oldest));
                }
                Some(Err(TxnError::ResultsUnavailable { revision, .. })) => {
                    check(self.settle(number, Fate::Applied(revision)));
                }
                Some(Err(TxnError::Write(error))) if !error.certainly_not_applied() => {}
                Some(Err(error @ (TxnError::Input(_) | TxnError::IdempotencyKeyReused))) => {
                    fail(&format!("a valid transaction is refused: {number}: {error}"))
                }
                Some(Err(_)) if !maybe_applied => return check(self.settle(number, Fate::Never)),
                Some(Err(_)) | None => {}
            }
            maybe_applied = true;
        }
    }

    /// Checks the revisions that were committed since the last call.
    pub fn check_revisions(&self) {
        let ledger = self.session.ledger();
        for (revision, change) in ledger.changes(self.checked.replace(ledger.revision()) + 1..=Revision::MAX)
        {
            if change.events.iter().any(|event| event.key.as_bytes().starts_with(PREFIX.as_bytes())) {
                check(self.check_revision(&ledger, revision, &change.events));
            }
        }
    }

    fn check_revision(&self, ledger: &Ledger, revision: Revision, events: &[KeyEvent]) -> Result<(), String> {
        let value = events
            .iter()
            .filter(|event| event.key.as_bytes() != COUNTER.as_bytes())
            .find_map(|event| event.after.as_ref());
        let number =
            value.and_then(|set| String::from_utf8_lossy(&set.value).trim().parse().ok()).unwrap_or(0);
        let mut sent = self.sent.borrow_mut();
        let (txn, fate) =
            sent.get_mut(&number).ok_or_else(|| format!("no transaction explains a revision: {events:?}"))?;
        if *fate != Fate::Open {
            return Err(format!(
                "a transaction takes effect although it is {fate:?}: {number} at {revision}"
            ));
        }
        *fate = Fate::Applied(revision);
        let (_, writes) = txn_model::run(txn, &ledger.state(&range(PREFIX), revision - 1), revision - 1);
        match events.iter().map(|event| (event.key.clone(), event.after.clone())).eq(writes.iter().cloned()) {
            true => Ok(()),
            false => {
                Err(format!("a transaction is not serializable: {txn:?} wrote {events:?}, not {writes:?}"))
            }
        }
    }

    fn check_answer(&self, number: u64, done: &Transacted, oldest: Revision) -> Result<(), String> {
        let (txn, fate) = self.sent.borrow()[&number].clone();
        let is_applied = matches!(fate, Fate::Applied(_));
        self.settle(number, if is_applied { Fate::Applied(done.revision) } else { Fate::Never })?;
        let before = done.revision - u64::from(is_applied);
        let (answer, writes) =
            txn_model::run(&txn, &self.session.ledger().state(&range(PREFIX), before), before);
        match answer == done.answer && writes.is_empty() != is_applied && before >= oldest {
            true => Ok(()),
            false => Err(format!("a transaction has a wrong answer: {txn:?} gave {done:?}, not {answer:?}")),
        }
    }

    /// Its client was told that this is its fate.
    fn settle(&self, number: u64, told: Fate) -> Result<(), String> {
        let mut sent = self.sent.borrow_mut();
        let (_, fate) = sent.get_mut(&number).expect("it was sent");
        if (*fate, told) == (Fate::Open, Fate::Never) {
            *fate = told;
        }
        match *fate == told {
            true => Ok(()),
            false => Err(format!("a client is told a wrong outcome: {told:?}, but {number} is {fate:?}")),
        }
    }

    /// A revision has one state for as long as it can be read.
    async fn read_past(&self, random: &mut Random) {
        let session = &self.session;
        let revision = session.seen().saturating_sub(random.below(PAST_REVISIONS_MAX)).max(1);
        let keys = any_keys(random);
        let txn = Operation::Get(Get { revision: Some(revision), ..Get::new(keys.clone()) }).into();
        let work =
            async move |worker, deadline| transact(&worker, txn, TxnOptions::default(), deadline).await;
        match session.call(session.any_node(random), work).await {
            Some(Ok(mut done)) => {
                let expected = txn_model::find(&session.ledger().state(&keys, revision), &keys, None);
                let found = done.last_found();
                if found != expected {
                    fail(&format!("a read of the past is wrong: {found:?} at {revision}, not {expected:?}"));
                }
                session.count("reads of the past");
            }
            Some(Err(TxnError::Read(ReadError::Refused(refusal)))) if refusal != Refusal::NoHistory => {
                if session.ledger().span().check(revision).is_ok() {
                    fail(&format!("a readable revision is refused: {revision}: {refusal}"));
                }
            }
            Some(Err(_)) | None => {}
        }
    }
}

fn range(prefix: &str) -> KeySet {
    KeySet::Range(KeyBounds::prefix(prefix.as_bytes()))
}

fn any_key(random: &mut Random) -> Key {
    Key::new(*random.pick(&KEYS)).expect("short")
}

/// One of the keys that transactions write, or a range of them.
pub fn any_keys(random: &mut Random) -> KeySet {
    match random.one_in(3) {
        true => range(random.pick::<&str>(&RANGES)),
        false => KeySet::One(any_key(random)),
    }
}

struct Generator<'r> {
    random: &'r mut Random,
    /// Comparisons are about this state, so that many hold unless another client is faster.
    state: State,
    value: Value,
}

impl Generator<'_> {
    /// Most attempts are valid: the others write a key twice.
    fn valid_txn(&mut self) -> Txn {
        let mut attempts = std::iter::repeat_with(|| self.txn(true));
        attempts.find(|txn| Limits::default().check_txn(txn).is_ok()).expect("the attempts have no end")
    }

    fn txn(&mut self, may_nest: bool) -> Txn {
        let compare = (0..self.random.below(3)).map(|_| self.compare()).collect();
        let (success_writes, failure_writes) = (!self.random.one_in(5), self.random.one_in(3));
        Txn {
            compare,
            success: self.branch(success_writes, may_nest),
            failure: self.branch(failure_writes, may_nest),
        }
    }

    fn compare(&mut self) -> Compare {
        let keys = any_keys(self.random);
        let found = self.state.iter().find(|(key, _)| keys.contains(key.as_bytes())).map(|(_, found)| found);
        let operand = match self.random.below(4) {
            0 => Operand::Revision(found.map_or(0, |found| found.revision.cast_signed())),
            1 => Operand::Created(found.map_or(0, |found| found.created.cast_signed())),
            2 => Operand::Version(found.map_or(0, |found| found.version.cast_signed())),
            _ => Operand::Value(found.map(|found| found.value.clone()).unwrap_or_default()),
        };
        let other = *self.random.pick(&[Relation::NotEqual, Relation::Less, Relation::Greater]);
        Compare { keys, relation: if self.random.one_in(4) { other } else { Relation::Equal }, operand }
    }

    fn branch(&mut self, writes: bool, may_nest: bool) -> Vec<Operation> {
        let mut operations = Vec::new();
        for _ in 0..self.random.below(4) {
            operations.push(match self.random.below(8) {
                0 | 1 if writes => self.set(),
                2 if writes => {
                    Operation::Delete { keys: any_keys(self.random), with_before: self.random.one_in(2) }
                }
                4 if writes => Operation::Increment { key: Key::new(COUNTER).expect("short"), by: 3 },
                3 if may_nest => Operation::Txn(self.txn(false)),
                _ => {
                    let limit = self.random.one_in(4).then_some(2);
                    Operation::Get(Get { limit, ..Get::new(any_keys(self.random)) })
                }
            });
        }
        if writes {
            let place = self.random.between(0, operations.len() as u64) as usize;
            operations.insert(place, self.set());
        }
        operations
    }

    fn set(&mut self) -> Operation {
        let (key, with_before) = (any_key(self.random), self.random.one_in(2));
        Operation::Set { key, value: Some(self.value.clone()), lease: Attach::To(None), with_before }
    }
}
