//! The answer to a transaction. The node that received the request builds it from the outcome and its own history, so that reads
//! never delay the application of log entries (ADR 19).

use super::plan::TxnOutcome;
use super::request::{Get, Operation, Txn};
use crate::key::{Key, Revision, Versioned};
use crate::key_set::KeySet;

pub type Item = (Key, Versioned);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnAnswer {
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// For each operation of the branch that ran: the revision of the state after it, and its answer.
    pub results: Vec<(Revision, OpAnswer)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpAnswer {
    Set { before: Option<Item> },
    Deleted { count: u64, before: Vec<Item> },
    Found(Found),
    Txn(TxnAnswer),
    Incremented { value: i64 },
}

/// The answer to a [`Get`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Found {
    pub items: Vec<Item>,
    /// The number of keys in the set, whatever the limit and the filters.
    pub count: u64,
    /// Whether the limit left out any.
    pub more: bool,
}

/// The state at `revision`, with the first `changes` changes of the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ReadPoint {
    pub revision: Revision,
    pub changes: u32,
}

impl From<Revision> for ReadPoint {
    fn from(revision: Revision) -> Self {
        Self { revision, changes: 0 }
    }
}

impl TxnAnswer {
    /// `revision` is that of the state after the transaction.
    ///
    /// # Errors
    /// Those of `read`.
    pub fn new<E>(
        txn: &Txn,
        outcome: &TxnOutcome,
        revision: Revision,
        read: impl FnMut(&Get, ReadPoint) -> Result<Found, E>,
    ) -> Result<Self, E> {
        let point = revision.saturating_sub(u64::from(outcome.changed)).into();
        Replay { steps: outcome.steps.iter(), point, read }.txn(txn)
    }
}

struct Replay<'o, R> {
    steps: std::slice::Iter<'o, u32>,
    point: ReadPoint,
    read: R,
}

impl<E, R: FnMut(&Get, ReadPoint) -> Result<Found, E>> Replay<'_, R> {
    fn txn(&mut self, txn: &Txn) -> Result<TxnAnswer, E> {
        let succeeded = self.step() == 1;
        let branch = if succeeded { &txn.success } else { &txn.failure };
        let mut results = Vec::with_capacity(branch.len());
        for operation in branch {
            let answer = self.operation(operation)?;
            results.push((self.point.revision + u64::from(self.point.changes > 0), answer));
        }
        Ok(TxnAnswer { succeeded, results })
    }

    fn operation(&mut self, operation: &Operation) -> Result<OpAnswer, E> {
        Ok(match operation {
            Operation::Set { key, with_before, .. } => {
                let wanted = with_before.then(|| KeySet::One(key.clone()));
                OpAnswer::Set { before: self.write(1, wanted)?.pop() }
            }
            Operation::Delete { keys, with_before } => {
                let count = self.step();
                let wanted = (*with_before && count > 0).then(|| keys.clone());
                OpAnswer::Deleted { count: count.into(), before: self.write(count, wanted)? }
            }
            Operation::Get(get) => {
                OpAnswer::Found((self.read)(get, get.revision.map_or(self.point, ReadPoint::from))?)
            }
            Operation::Increment { .. } => {
                let (high, low) = (self.step(), self.step());
                self.write(1, None)?;
                OpAnswer::Incremented { value: i64::from(high) << u32::BITS | i64::from(low) }
            }
            Operation::Txn(nested) => OpAnswer::Txn(self.txn(nested)?),
        })
    }

    /// Reads the wanted keys, then moves past the changes of a write.
    fn write(&mut self, changes: u32, wanted: Option<KeySet>) -> Result<Vec<Item>, E> {
        let before = wanted.map(|keys| (self.read)(&Get::new(keys), self.point)).transpose()?;
        self.point.changes += changes;
        Ok(before.unwrap_or_default().items)
    }

    fn step(&mut self) -> u32 {
        *self.steps.next().expect("the outcome is that of this transaction")
    }
}
