//! Writes saved keys back into a cluster, in transactions that each compare the keys that they change.
//!
//! Invariant: a key is written only while it is as it was listed, and never if [`is_leased`] holds for it.

use vaultdb_client::{
    Cluster, KeyDiff, Keys, OpResult, Operation, Revisions, UndoPart, UndoReport, Versioned, WriteError,
};
use vaultdb_kv::bulk::{count_writes, Batch, Change, Pass, Progress};
use vaultdb_kv::quota::WriteOrder;
use vaultdb_kv::Revision;

use super::spool::SortedKeys;
use crate::commands::batch::{change_of, size, txn_of};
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
    pub skips_leased: bool,
}

enum Attempt {
    Applied(Revision),
    /// A comparison has failed. These are the current states of the keys.
    Changed(Vec<Option<Versioned>>),
}

impl SavedUndo<'_> {
    /// Adds what it does to `total`, and calls `tell` after each batch.
    pub async fn apply(
        &self,
        total: &mut UndoReport,
        tell: impl Fn(usize, &UndoPart) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut batch = Batch::default();
        for pass in Pass::all_for(self.choose_order(total).await?) {
            for difference in self.from.changes_to(self.to)? {
                let difference = difference?;
                if is_leased(&difference) || !pass.takes(size(&difference.before), size(&difference.after)) {
                    continue;
                }
                // If a guard fails, the transaction reads the keys instead.
                let read_bytes = difference.key.len() + size(&difference.before).unwrap_or(0);
                let step = [change_of(difference)?];
                while !batch.try_add_with(&step, read_bytes) {
                    self.write(std::mem::take(&mut batch), total, &tell).await?;
                }
            }
        }
        self.write(batch, total, &tell).await?;
        total.complete = true;
        Ok(())
    }

    /// Fails if the result would exceed a quota, or at a key with a lease. Also counts the keys that are skipped.
    async fn choose_order(&self, total: &mut UndoReport) -> Result<WriteOrder, Failure> {
        let mut forecast = forecast(self.cluster).await;
        let mut differences = self.current.changes_to(self.to)?.peekable();
        for planned in self.from.changes_to(self.to)? {
            let planned = planned?;
            if is_skipped(&planned, self.skips_leased)? {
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
        batch: Batch,
        total: &mut UndoReport,
        tell: &impl Fn(usize, &UndoPart) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut rest = batch.changes().to_vec();
        let mut keys_max = rest.len();
        while !rest.is_empty() {
            let count = keys_max.min(rest.len());
            match self.attempt(&rest[..count]).await {
                Ok(Attempt::Applied(revision)) => {
                    let (restored, deleted) = count_writes(rest.drain(..count).as_slice());
                    let part = UndoPart { revision, restored, deleted };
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

    async fn attempt(&self, changes: &[Change]) -> Result<Attempt, WriteError> {
        let mut txn = txn_of(changes);
        txn.otherwise =
            changes.iter().map(|change| Operation::get(Keys::one(change.key.as_bytes()))).collect();
        let answer = self.cluster.txn(&txn).await?;
        let state = |result| match result {
            OpResult::Get { mut items, .. } => items.pop().map(|entry| entry.found),
            _ => None,
        };
        Ok(match answer.succeeded {
            true => Attempt::Applied(answer.revision),
            false => Attempt::Changed(answer.results.into_iter().map(state).collect()),
        })
    }
}

/// Returns whether an undo leaves out a planned change. Without `--skip-leased`, such a change is an error.
pub fn is_skipped(planned: &KeyDiff, skips_leased: bool) -> Result<bool, Failure> {
    match is_leased(planned) {
        true if !skips_leased => Err(Failure::Other(format!(
            "not applied: {} has or had a lease, so it cannot be undone: to undo the other keys, add --skip-leased",
            show_key(&planned.key)
        ))),
        is_leased => Ok(is_leased),
    }
}

/// As on a node, a key is not restored if it had a lease, and not deleted if it has one. A plan leads to the earlier state, `after`.
fn is_leased(KeyDiff { before, after, .. }: &KeyDiff) -> bool {
    after.as_ref().or(before.as_ref()).is_some_and(|state| state.lease.is_some())
}

/// Leaves out the keys that have their saved value by now. Any other change of a key is a conflict.
fn still_open(
    changes: impl Iterator<Item = Change>,
    states: Vec<Option<Versioned>>,
) -> Result<Vec<Change>, Failure> {
    let mut open = Vec::new();
    for (change, current) in changes.zip(states) {
        match change.progress(current.as_ref().map(|current| (current.revision, &current.value))) {
            Progress::Open => open.push(change),
            Progress::Done => {}
            Progress::Conflict => {
                let key = show_key(change.key.as_bytes());
                return Err(Failure::Other(format!(
                    "not applied: conflict: {key} was changed meanwhile, and keeps that change"
                )));
            }
        }
    }
    Ok(open)
}
