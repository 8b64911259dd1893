//! Decides what a transaction does to a state, before anything is changed.
//!
//! No path of a valid transaction sets a key twice, or sets and deletes it. So all its writes depend only on the state before it.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};

use super::request::{Attach, Operation, Txn};
use crate::decode;
use crate::error::Refusal;
use crate::history::HistorySpan;
use crate::key::{Key, Value, Versioned};
use crate::key_set::KeySet;
use crate::lease::LeaseId;
use crate::limits::TXN_PARTS_MAX;

const STEPS_MAX: usize = TXN_PARTS_MAX + 1;

/// What a transaction did, without what it read: that follows from the history. Part of the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TxnOutcome {
    /// Whether it took a revision.
    pub changed: bool,
    /// In the order of execution: for each transaction 1 if its comparisons held, for each delete the number of keys.
    #[serde(deserialize_with = "decode::list::<STEPS_MAX, _, _>")]
    pub steps: Vec<u32>,
}

#[derive(Debug, Default)]
pub struct Plan {
    pub outcome: TxnOutcome,
    /// In order, each key once. `None` deletes a key that exists.
    pub writes: Vec<(Key, Option<Value>, Option<LeaseId>)>,
}

impl Plan {
    /// `select` returns the keys of a set that exist at `span.current`, in ascending order.
    ///
    /// # Errors
    /// Those of `select`, and a [`Refusal`] if an operation that would run is not possible.
    pub fn new<E: From<Refusal>>(
        txn: &Txn,
        span: HistorySpan,
        has_lease: &dyn Fn(LeaseId) -> bool,
        select: impl FnMut(&KeySet) -> Result<Vec<(Key, Versioned)>, E>,
    ) -> Result<Self, E> {
        let mut planner = Planner {
            select,
            has_lease,
            span,
            plan: Plan::default(),
            deleted: HashSet::new(),
            reads: Ok(()),
        };
        planner.add_txn(txn)?;
        planner.reads?;
        planner.plan.outcome.changed = !planner.plan.writes.is_empty();
        Ok(planner.plan)
    }
}

struct Planner<'l, S> {
    select: S,
    has_lease: &'l dyn Fn(LeaseId) -> bool,
    span: HistorySpan,
    plan: Plan,
    deleted: HashSet<Key>,
    /// The first read that is not possible. Like etcd, report it only if all writes are.
    reads: Result<(), Refusal>,
}

impl<E: From<Refusal>, S: FnMut(&KeySet) -> Result<Vec<(Key, Versioned)>, E>> Planner<'_, S> {
    fn add_txn(&mut self, txn: &Txn) -> Result<(), E> {
        let succeeded = self.holds(txn)?;
        self.plan.outcome.steps.push(u32::from(succeeded));
        let branch = if succeeded { &txn.success } else { &txn.failure };
        branch.iter().try_for_each(|operation| self.add_operation(operation))
    }

    fn holds(&mut self, txn: &Txn) -> Result<bool, E> {
        for compare in &txn.compare {
            let holds = match &(self.select)(&compare.keys)?[..] {
                [] => compare.holds(None),
                items => items.iter().all(|(_, found)| compare.holds(Some(found))),
            };
            if !holds {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn add_set(&mut self, key: &Key, mut value: Option<Value>, attach: Attach) -> Result<(), E> {
        let mut lease = None;
        if value.is_none() || attach == Attach::Unchanged {
            let (_, found) = (self.select)(&KeySet::One(key.clone()))?.pop().ok_or(Refusal::KeyNotFound)?;
            (value, lease) = (value.or(Some(found.value)), found.lease);
        }
        if let Attach::To(wanted) = attach {
            lease = wanted;
        }
        if !lease.is_none_or(self.has_lease) {
            return Err(Refusal::LeaseNotFound.into());
        }
        self.plan.writes.push((key.clone(), value, lease));
        Ok(())
    }

    fn add_operation(&mut self, operation: &Operation) -> Result<(), E> {
        match operation {
            Operation::Set { key, value, lease, .. } => self.add_set(key, value.clone(), *lease)?,
            Operation::Delete { keys, .. } => {
                let mut count = 0;
                for (key, _) in (self.select)(keys)? {
                    if self.deleted.insert(key.clone()) {
                        self.plan.writes.push((key, None, None));
                        count += 1;
                    }
                }
                self.plan.outcome.steps.push(count);
            }
            Operation::Get(get) => {
                self.reads =
                    self.reads.and(get.revision.map_or(Ok(()), |revision| self.span.check(revision)));
            }
            Operation::Txn(nested) => self.add_txn(nested)?,
        }
        Ok(())
    }
}
