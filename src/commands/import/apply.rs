//! Writes the changes of a plan. If they fit into one transaction, watchers see one revision.
//!
//! Invariant: a key is written only while it is as the plan has seen it.

use bytes::Bytes;
use vaultdb_client::{Cluster, Compare, KeyDiff, Keys, Moment, Relation, Revisions};
use vaultdb_kv::bulk::{Batch, Change, Pass};
use vaultdb_kv::limits::{BATCH_BYTES_MAX, TXN_LIST_MAX};
use vaultdb_kv::quota::WriteOrder;
use vaultdb_kv::Revision;

use super::plan::Plan;
use crate::commands::batch::{change_of, size, txn_of};
use crate::commands::cluster::quota::forecast;
use crate::commands::data::undo::{prefix_flag, undo_command};
use crate::commands::output::show_key;
use crate::failure::Failure;

/// A node takes this much in one request, however its JSON is escaped.
const ATOMIC_BYTES_MAX: usize = BATCH_BYTES_MAX / 2;
/// Programs that write keys with a lease into the folder make the first transaction fail, which is then tried again.
const ATTEMPTS_MAX: usize = 20;

/// The condition of `--if-revision`: nobody has changed the folder since the revision of a plan.
#[derive(Clone, Copy)]
pub struct Unchanged<'a> {
    pub folder: &'a [u8],
    pub since: Revision,
}

pub struct Apply<'a> {
    pub cluster: &'a Cluster,
    pub plan: &'a Plan<'a>,
    pub condition: Option<Unchanged<'a>>,
    /// The prefix that the user has named, if any. The command that reverts the import needs the right to its prefix.
    pub folder: &'a [u8],
    pub endpoints_flag: String,
    /// The undo of what was written so far: from the last write back to the state before the first.
    pub undo: Option<Revisions>,
}

/// Chooses the changes for one walk over the plan.
type Walk = fn(&KeyDiff) -> bool;

impl Apply<'_> {
    /// Writes the plan. After a failure, the message tells how to revert what was written.
    pub async fn run(&mut self) -> Result<(), Failure> {
        self.write_all().await.map_err(|failure| match self.revert_command() {
            Some(revert) => Failure::Other(format!(
                "{failure}\nthe import has written some or all of its changes. To finish it, run it again; to revert it: {revert}"
            )),
            None => failure,
        })
    }

    /// Returns `None` if nothing was written.
    pub fn revert_command(&self) -> Option<String> {
        // The prefix ends before a zero byte, which no argument of a command can have.
        let common = self.plan.common_prefix.split(|byte| *byte == 0).next().unwrap_or_default();
        let common_folder = &common[..common.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1)];
        let covers_all = !self.folder.is_empty() && common.starts_with(self.folder);
        let keys = prefix_flag(if covers_all { self.folder } else { common_folder });
        Some(undo_command(&format!("{}{keys}", self.endpoints_flag), self.undo?))
    }

    async fn write_all(&mut self) -> Result<(), Failure> {
        if let Some(condition) = self.condition {
            condition.check_replaced(self.plan)?;
        }
        let mut batch = Batch::with_bytes_max(ATOMIC_BYTES_MAX);
        for is_taken in self.choose_walks().await? {
            for difference in self.plan.changes()? {
                let difference = difference?;
                if !is_taken(&difference) {
                    continue;
                }
                let step = [change_of(difference)?];
                while !batch.try_add(&step) {
                    self.write(&std::mem::replace(&mut batch, Batch::with_bytes_max(ATOMIC_BYTES_MAX)))
                        .await?;
                }
            }
        }
        self.write(&batch).await
    }

    /// The deletes come last, so that readers always find the old or the new keys, unless a quota has no room for both.
    async fn choose_walks(&self) -> Result<[Walk; 2], Failure> {
        let mut forecast = forecast(self.cluster).await;
        for difference in self.plan.changes()? {
            let KeyDiff { key, before, after } = difference?;
            forecast.add_write(&key, size(&before), size(&after));
        }
        Ok(match forecast.order().map_err(|exceeded| Failure::Other(format!("not applied: {exceeded}")))? {
            WriteOrder::Any => [|change| change.after.is_some(), |change| change.after.is_none()],
            WriteOrder::ShrinkFirst => {
                [|change| takes(Pass::Shrink, change), |change| takes(Pass::Grow, change)]
            }
        })
    }

    async fn write(&mut self, batch: &Batch) -> Result<(), Failure> {
        match (self.condition.take(), batch.changes()) {
            (Some(condition), []) => condition.check(self.cluster).await.map(drop),
            (Some(condition), changes) => self.write_first(condition, changes).await,
            (None, []) => Ok(()),
            (None, changes) => match self.cluster.txn(&txn_of(changes)).await? {
                response if response.succeeded => {
                    self.note_written(response.revision);
                    Ok(())
                }
                _ => Err(conflict()),
            },
        }
    }

    /// Writes the first batch, in one step with the check that the folder is unchanged.
    async fn write_first(&mut self, condition: Unchanged<'_>, changes: &[Change]) -> Result<(), Failure> {
        // The comparison of the folder needs a place in the list. It also covers the last key, whose own comparison can therefore go.
        let mut txn = txn_of(changes);
        txn.when.truncate(TXN_LIST_MAX - 1);
        for _ in 0..ATTEMPTS_MAX {
            let checked_at = condition.check(self.cluster).await?;
            let mut txn = txn.clone();
            txn.when
                .push(Compare::revision(Keys::prefix(condition.folder), checked_at + 1).is(Relation::Less));
            let response = self.cluster.txn(&txn).await?;
            if response.succeeded {
                self.note_written(response.revision);
                // A comparison does not see a delete, so one that came just before the write can only be reported.
                let last_moment = Unchanged { since: checked_at, ..condition };
                return match last_moment.first_change(self.cluster, Some(response.revision - 1)).await? {
                    (_, Some(key)) => {
                        Err(Failure::Other(format!("{} was deleted just before the write", show_key(&key))))
                    }
                    (_, None) => Ok(()),
                };
            }
        }
        Err(conflict())
    }

    fn note_written(&mut self, revision: Revision) {
        self.undo =
            Some(Revisions { from: revision, to: self.undo.map_or(revision - 1, |earlier| earlier.to) });
    }
}

impl Unchanged<'_> {
    /// Fails if the folder has changed. Returns the current revision.
    async fn check(self, cluster: &Cluster) -> Result<Revision, Failure> {
        match self.first_change(cluster, None).await? {
            (revision, None) => Ok(revision),
            (_, Some(key)) => Err(self.refusal(&key)),
        }
    }

    /// Fails if the plan replaces a key with a lease that was written since. [`Unchanged::check`] ignores such keys.
    fn check_replaced(self, plan: &Plan<'_>) -> Result<(), Failure> {
        for change in plan.changes()? {
            let KeyDiff { key, before, .. } = change?;
            if before.is_some_and(|state| state.lease.is_some() && state.revision > self.since) {
                return Err(self.refusal(&key));
            }
        }
        Ok(())
    }

    fn refusal(self, key: &[u8]) -> Failure {
        let (key, since) = (show_key(key), self.since);
        Failure::Other(format!(
            "not applied: {key} has changed since revision {since}: make a new plan with --dry-run"
        ))
    }

    /// Returns the revision `until`, by default the current one, and the first key that differs there.
    ///
    /// Keys with a lease come and go with their programs, so a key counts only if it has been without one.
    async fn first_change(
        self,
        cluster: &Cluster,
        until: Option<Revision>,
    ) -> Result<(Revision, Option<Bytes>), Failure> {
        let mut diff = match cluster.diff(self.folder, Moment::Revision(self.since), until.map(Moment::Revision)).await {
            Err(error) if error.code() == Some("compacted") => {
                return Err(Failure::Other(format!(
                    "the history no longer tells whether the folder has changed since revision {}: make a new plan with --dry-run",
                    self.since
                )))
            }
            diff => diff?,
        };
        let revision = diff.revisions().to;
        let counts =
            |change: &KeyDiff| change.before.iter().chain(&change.after).any(|state| state.lease.is_none());
        while let Some(changes) = diff.next_page().await? {
            if let Some(change) = changes.into_iter().find(counts) {
                return Ok((revision, Some(change.key)));
            }
        }
        Ok((revision, None))
    }
}

fn conflict() -> Failure {
    Failure::Other(
        "not applied: somebody has just changed a key of this import, which keeps that change".into(),
    )
}

fn takes(pass: Pass, change: &KeyDiff) -> bool {
    pass.takes(size(&change.before), size(&change.after))
}
