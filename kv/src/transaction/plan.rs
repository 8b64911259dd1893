//! Decides what a transaction does to a state, before anything is changed.
//!
//! No path of a valid transaction sets a key twice, or sets and deletes it. So all its writes depend only on the state before it.

use serde::{Deserialize, Serialize};

use super::request::{Attach, Compare, Operation, Txn};
use crate::decode;
use crate::error::Refusal;
use crate::history::HistorySpan;
use crate::key::{Key, Value, Versioned};
use crate::key_set::KeySet;
use crate::key_union::KeyUnion;
use crate::lease::LeaseId;
use crate::limits::{txn_parts_max, TXN_LIST_MAX_MAX};

const STEPS_MAX: usize = 2 * txn_parts_max(TXN_LIST_MAX_MAX) + 1;
/// A longer value is no counter, and is not read. This decides outcomes: a change needs a new cluster version.
const COUNTER_BYTES_MAX: usize = 64;

/// What a transaction did, without what it read: that follows from the history. Part of the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TxnOutcome {
    /// Whether it took a revision.
    pub changed: bool,
    /// In the order of execution: for each transaction 1 if its comparisons held, for each delete the number of keys, and for each
    /// increment the high and the low half of its sum. So a repeated request gets the same sum, even after a compaction.
    #[serde(deserialize_with = "decode::list::<STEPS_MAX, _, _>")]
    pub steps: Vec<u32>,
}

/// The state before a transaction.
pub trait KeyState {
    type Error: From<Refusal>;

    fn holds(&mut self, compare: &Compare) -> Result<bool, Self::Error>;
    /// Fails with [`Refusal::KeyNotFound`] if the key does not exist.
    fn lease_of(&mut self, key: &Key) -> Result<Option<LeaseId>, Self::Error>;
    /// Returns a key that exists. A value of more than `bytes_max` is returned as an empty one.
    fn short_value(&mut self, key: &Key, bytes_max: usize) -> Result<Option<Versioned>, Self::Error>;

    /// The number of existing keys in the set that were not deleted `earlier`.
    fn count_deleted(&mut self, keys: &KeySet, earlier: &KeyUnion) -> Result<u32, Self::Error>;
    fn takes_keys(&self, lease: LeaseId) -> bool;
}

#[derive(Debug)]
pub enum PlannedWrite {
    Set {
        key: Key,
        /// `None` keeps the value.
        value: Option<Value>,
        lease: Option<LeaseId>,
    },
    /// Those of the keys that still exist, in ascending order. There is at least one.
    Delete(KeySet),
}

/// Its size does not depend on the number of deleted keys.
#[derive(Debug, Default)]
pub struct Plan {
    pub outcome: TxnOutcome,
    /// In order.
    pub writes: Vec<PlannedWrite>,
}

impl Plan {
    /// `state` is that at `span.current`.
    ///
    /// # Errors
    /// Those of `state`, and a [`Refusal`] if an operation that would run is not possible.
    pub fn new<S: KeyState>(txn: &Txn, span: HistorySpan, state: &mut S) -> Result<Self, S::Error> {
        let mut planner =
            Planner { state, span, plan: Plan::default(), deleted: KeyUnion::default(), reads: Ok(()) };
        planner.add_txn(txn)?;
        planner.reads?;
        planner.plan.outcome.changed = !planner.plan.writes.is_empty();
        Ok(planner.plan)
    }
}

struct Planner<'s, S> {
    state: &'s mut S,
    span: HistorySpan,
    plan: Plan,
    deleted: KeyUnion,
    /// The first read that is not possible. Like etcd, report it only if all writes are.
    reads: Result<(), Refusal>,
}

impl<S: KeyState> Planner<'_, S> {
    fn add_txn(&mut self, txn: &Txn) -> Result<(), S::Error> {
        let succeeded = self.holds(txn)?;
        self.plan.outcome.steps.push(u32::from(succeeded));
        let branch = if succeeded { &txn.success } else { &txn.failure };
        branch.iter().try_for_each(|operation| self.add_operation(operation))
    }

    fn holds(&mut self, txn: &Txn) -> Result<bool, S::Error> {
        for compare in &txn.compare {
            if !self.state.holds(compare)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn add_set(&mut self, key: &Key, value: Option<Value>, attach: Attach) -> Result<(), S::Error> {
        let mut lease = None;
        if value.is_none() || attach == Attach::Unchanged {
            lease = self.state.lease_of(key)?;
        }
        if let Attach::To(wanted) = attach {
            lease = wanted;
        }
        if !lease.is_none_or(|id| self.state.takes_keys(id)) {
            return Err(Refusal::LeaseNotFound.into());
        }
        self.plan.writes.push(PlannedWrite::Set { key: key.clone(), value, lease });
        Ok(())
    }

    fn add_increment(&mut self, key: &Key, by: i64) -> Result<(), S::Error> {
        let old = self.state.short_value(key, COUNTER_BYTES_MAX)?;
        let count =
            old.as_ref().map_or(Some(0), |old| parse_counter(&old.value)).ok_or(Refusal::NotAnInteger)?;
        let sum = count.checked_add(by).ok_or(Refusal::Overflow)?;
        self.plan.outcome.steps.extend([(sum >> u32::BITS) as u32, sum as u32]);
        self.add_set(key, Some(sum.to_string().into()), Attach::To(old.and_then(|old| old.lease)))
    }

    fn add_operation(&mut self, operation: &Operation) -> Result<(), S::Error> {
        match operation {
            Operation::Set { key, value, lease, .. } => self.add_set(key, value.clone(), *lease)?,
            Operation::Delete { keys, .. } => {
                let count = self.state.count_deleted(keys, &self.deleted)?;
                if count > 0 {
                    self.deleted.add(keys);
                    self.plan.writes.push(PlannedWrite::Delete(keys.clone()));
                }
                self.plan.outcome.steps.push(count);
            }
            Operation::Get(get) => {
                self.reads =
                    self.reads.and(get.revision.map_or(Ok(()), |revision| self.span.check(revision)));
            }
            Operation::Increment { key, by } => self.add_increment(key, *by)?,
            Operation::Txn(nested) => self.add_txn(nested)?,
        }
        Ok(())
    }
}

/// Space around the number is ignored, because `echo 5 | vaultdb put KEY -` stores a line end.
fn parse_counter(value: &[u8]) -> Option<i64> {
    str::from_utf8(value.trim_ascii()).ok()?.parse().ok()
}
