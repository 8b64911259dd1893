//! Writes saved keys back into a cluster, in transactions that each compare the keys that they change.
//!
//! Invariant: a key is written only while it is as it was listed, and never if it has a lease in one of the two states.

use vaultdb_client::{
    Cluster, Compare, KeyDiff, Keys, OpResult, Operation, Revisions, Txn, UndoPart, UndoReport, Versioned,
    WriteError,
};
use vaultdb_kv::limits::{BATCH_BYTES_MAX, TXN_LIST_MAX};
use vaultdb_kv::quota::WriteOrder;
use vaultdb_kv::Revision;

use super::spool::SortedKeys;
use crate::commands::cluster::quota::forecast;
use crate::commands::output::show_key;
use crate::failure::Failure;

/// An undo `from` the keys of the cluster `to` those of a source.
pub struct SavedUndo<'a> {
    pub cluster: &'a Cluster,
    pub from: &'a SortedKeys,
    pub to: &'a SortedKeys,
    /// The current keys. If `from` is an earlier state, some of the changes may have been made already.
    pub current: &'a SortedKeys,
}

enum Attempt {
    Applied(Revision),
    /// A comparison has failed. These are the current states of the keys.
    Changed(Vec<Option<Versioned>>),
}

impl SavedUndo<'_> {
    /// Adds what it does to `total`, and calls `tell` after each part.
    pub async fn apply(
        &self,
        total: &mut UndoReport,
        tell: impl Fn(usize, &UndoPart) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let passes: &[fn(&KeyDiff) -> bool] = match self.choose_order(total).await? {
            WriteOrder::Any => &[|_| true],
            WriteOrder::ShrinkFirst => &[|change| !grows(change), grows],
        };
        let (mut part, mut part_bytes) = (Vec::new(), 0);
        for is_in_pass in passes {
            for change in self.from.changes_to(self.to)? {
                let change = change?;
                if change.is_leased() || !is_in_pass(&change) {
                    continue;
                }
                // A transaction names the key three times, and may return its old value.
                let bytes = 3 * change.key.len()
                    + size(&change.before).unwrap_or(0)
                    + size(&change.after).unwrap_or(0);
                if part.len() == TXN_LIST_MAX || part_bytes + bytes > BATCH_BYTES_MAX {
                    self.write(std::mem::take(&mut part), total, &tell).await?;
                    part_bytes = 0;
                }
                part.push(change);
                part_bytes += bytes;
            }
        }
        self.write(part, total, &tell).await?;
        total.complete = true;
        Ok(())
    }

    /// Fails if the result would exceed a quota. Also counts the keys with a lease.
    async fn choose_order(&self, total: &mut UndoReport) -> Result<WriteOrder, Failure> {
        let mut forecast = forecast(self.cluster).await;
        let mut differences = self.current.changes_to(self.to)?.peekable();
        for planned in self.from.changes_to(self.to)? {
            let planned = planned?;
            if planned.is_leased() {
                total.leased += 1;
                continue;
            }
            // A planned change counts only if its key still differs.
            let is_later = |next: &Result<KeyDiff, _>| next.as_ref().is_ok_and(|next| next.key > planned.key);
            while let Some(difference) = differences.next_if(|next| !is_later(next)) {
                let KeyDiff { key, before, after } = difference?;
                if key == planned.key {
                    forecast.add_write(&key, size(&before), size(&after));
                }
            }
        }
        forecast.order().map_err(|exceeded| Failure::Other(format!("not applied: {exceeded}")))
    }

    /// Each turn of the loop writes keys, finds that some need no write, or halves a transaction.
    async fn write(
        &self,
        mut rest: Vec<KeyDiff>,
        total: &mut UndoReport,
        tell: &impl Fn(usize, &UndoPart) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut keys_max = rest.len();
        while !rest.is_empty() {
            let count = keys_max.min(rest.len());
            match self.attempt(&rest[..count]).await {
                Ok(Attempt::Applied(revision)) => {
                    let restored = rest.drain(..count).filter(|change| change.after.is_some()).count() as u64;
                    let part = UndoPart { revision, restored, deleted: count as u64 - restored };
                    total.parts.push(part);
                    // The revert also covers what an earlier run has written.
                    let began = if total.already_undone > 0 {
                        self.from.revision
                    } else {
                        total.parts[0].revision - 1
                    };
                    total.revert = Some(Revisions { from: revision, to: began });
                    tell(total.parts.len(), &part)?;
                }
                Ok(Attempt::Changed(states)) => {
                    let open = still_open(rest.drain(..count), states)?;
                    total.already_undone += (count - open.len()) as u64;
                    rest.splice(..0, open);
                }
                // A node may allow shorter transactions than by default.
                Err(WriteError::NotApplied(error))
                    if error.code() == Some("batch_too_large") && count > 1 =>
                {
                    keys_max = count / 2
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    async fn attempt(&self, changes: &[KeyDiff]) -> Result<Attempt, WriteError> {
        let mut txn = Txn::default();
        for KeyDiff { key, before, after } in changes {
            txn.when
                .push(Compare::revision(Keys::one(key), before.as_ref().map_or(0, |state| state.revision)));
            txn.then.push(match after {
                Some(state) => Operation::set(key, &state.value),
                None => Operation::delete(Keys::one(key)),
            });
            txn.otherwise.push(Operation::get(Keys::one(key)));
        }
        let answer = self.cluster.txn(&txn).await?;
        let state = |result| match result {
            OpResult::Get { mut items, .. } => items.pop().map(|entry| entry.found),
            OpResult::Delete { .. } | OpResult::Txn { .. } | OpResult::Set {} => None,
        };
        Ok(match answer.succeeded {
            true => Attempt::Applied(answer.revision),
            false => Attempt::Changed(answer.results.into_iter().map(state).collect()),
        })
    }
}

/// Leaves out the keys that have their saved value by now. Any other change of a key is a conflict.
fn still_open(
    changes: impl Iterator<Item = KeyDiff>,
    states: Vec<Option<Versioned>>,
) -> Result<Vec<KeyDiff>, Failure> {
    let revision = |state: &Option<Versioned>| state.as_ref().map(|state| state.revision);
    let mut open = Vec::new();
    for (change, current) in changes.zip(states) {
        if revision(&current) == revision(&change.before) {
            open.push(change);
        } else if current.as_ref().map(|state| &state.value)
            != change.after.as_ref().map(|state| &state.value)
        {
            let key = show_key(&change.key);
            return Err(Failure::Other(format!(
                "not applied: conflict: {key} was changed meanwhile, and keeps that change"
            )));
        }
    }
    Ok(open)
}

fn size(state: &Option<Versioned>) -> Option<usize> {
    state.as_ref().map(|state| state.value.len())
}

fn grows(change: &KeyDiff) -> bool {
    size(&change.after) > size(&change.before)
}
