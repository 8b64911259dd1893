//! Gives the keys that differ between two revisions their earlier values, one batch at a time.
//!
//! Invariant: a key is only written while it is as it was at the later revision, so a repeated undo does no harm.

use std::time::Instant;

use vaultdb_kv::bulk::{count_writes, Action, Batch, Change, Pass, Progress, STEPS_MAX};
use vaultdb_kv::limits::LIST_ITEMS_DEFAULT;
use vaultdb_kv::quota::Forecast;
use vaultdb_kv::{
    Consistency, Difference, Key, KeyBounds, KeySet, Limits, Overload, Revision, TxnError, Versioned,
    WriteError,
};
use vaultdb_storage::{History, ReadFailure};

use super::quotas;
use super::transactions::{read_history, transact, TxnOptions};
use crate::handle::WorkerHandle;

/// A batch whose guards fail is planned again. That finds the key that has changed, or that another attempt has restored it.
const BATCH_ATTEMPTS_MAX: usize = 4;

/// How far an undo has come. Any node can continue from here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UndoCursor {
    pub pass: Pass,
    /// This is the last key that the pass has done.
    pub after: Option<Key>,
    /// During [`Pass::Shrink`], this is the key after which both passes begin.
    pub grow_after: Option<Key>,
}

/// What one batch has done. The numbers count keys.
#[derive(Debug, Default)]
pub struct UndoneBatch {
    /// The state at this revision has the batch.
    pub revision: Revision,
    pub restored: u64,
    pub deleted: u64,
    pub already_undone: u64,
    pub leased: u64,
    pub is_last: bool,
}

#[derive(Debug)]
pub enum UndoOutcome {
    Applied(UndoneBatch),
    /// A quota has refused the batch. The cursor is now at a pass that makes room.
    Reordered,
    /// Somebody has changed a key since. The key is unknown if it changed during each attempt.
    Conflict(Option<Key>),
    /// This key cannot be undone because of a lease, and the caller has not asked to skip such keys.
    Leased(Key),
}

#[derive(Debug, Clone)]
pub struct Undo {
    keys: KeyBounds,
    from: Revision,
    to: Revision,
    cursor: UndoCursor,
    skips_leased: bool,
    /// Whether a plan reads its keys as they are now. After a batch without changed keys, that is left to the guards.
    looks_up: bool,
}

/// The first differences that fit into one batch.
#[derive(Default)]
struct Plan {
    batch: Batch,
    already_undone: u64,
    leased: u64,
    last_key: Option<Key>,
    has_more: bool,
}

impl Undo {
    pub fn new(
        keys: KeyBounds,
        from: Revision,
        to: Revision,
        cursor: UndoCursor,
        skips_leased: bool,
    ) -> Self {
        assert!(to <= from, "an undo leads back");
        Self { keys, from, to, cursor, skips_leased, looks_up: true }
    }

    pub fn cursor(&self) -> &UndoCursor {
        &self.cursor
    }

    pub fn skips_leased(&self) -> bool {
        self.skips_leased
    }

    /// Plans and writes the next batch. `reserve` is asked for the memory that its transaction takes.
    pub async fn advance<E: From<TxnError> + From<Overload>>(
        &mut self,
        worker: &WorkerHandle,
        limits: Limits,
        reserve: impl Fn(usize) -> Result<(), Overload>,
        deadline: Instant,
    ) -> Result<UndoOutcome, E> {
        // `--max-txn-ops` limits only the transactions that clients compose.
        let limits = Limits { txn_list_max: STEPS_MAX, ..limits };
        for _ in 0..BATCH_ATTEMPTS_MAX {
            let undo = self.clone();
            let planned = read_history(worker, Consistency::Linearizable.into(), deadline, move |history| {
                undo.plan(history)
            });
            let Plan { batch, already_undone, leased, last_key, has_more } =
                match planned.await.map_err(TxnError::from)? {
                    Ok(plan) => plan,
                    Err(obstacle) => return Ok(obstacle),
                };
            let (restored, deleted) = count_writes(batch.changes());
            let txn = batch.into_txn();
            reserve(txn.payload_bytes())?;
            let done =
                match transact(worker, txn, TxnOptions { limits, ..TxnOptions::default() }, deadline).await {
                    Err(TxnError::Write(WriteError::OverQuota(_))) if self.cursor.pass == Pass::All => {
                        self.check_result_fits(worker, deadline).await?;
                        self.cursor.pass = Pass::Shrink;
                        self.cursor.grow_after = self.cursor.after.clone();
                        return Ok(UndoOutcome::Reordered);
                    }
                    done => done?,
                };
            self.looks_up = !done.answer.succeeded || already_undone > 0;
            if done.answer.succeeded {
                let is_last = self.move_cursor(last_key, has_more);
                let revision = done.revision;
                return Ok(UndoOutcome::Applied(UndoneBatch {
                    revision,
                    restored,
                    deleted,
                    already_undone,
                    leased,
                    is_last,
                }));
            }
        }
        Ok(UndoOutcome::Conflict(None))
    }

    /// Returns whether the undo is complete.
    fn move_cursor(&mut self, last_key: Option<Key>, has_more: bool) -> bool {
        if !has_more && self.cursor.pass == Pass::Shrink {
            self.cursor.pass = Pass::Grow;
            self.cursor.after = self.cursor.grow_after.take();
            return false;
        }
        self.cursor.after = last_key;
        !has_more
    }

    /// The inner error names a key that cannot be undone.
    fn plan(&self, history: &History<'_>) -> Result<Result<Plan, UndoOutcome>, ReadFailure> {
        let (differences, has_more) = self.next_differences(history, STEPS_MAX)?;
        let mut plan = Plan { has_more, ..Plan::default() };
        for difference in differences {
            let Difference { key, before, after } = &difference;
            // An undo replaces `after` by `before`.
            if !self.cursor.pass.takes(size(after), size(before)) {
                // The other pass counts this key.
            } else if is_leased(&difference) {
                if !self.skips_leased {
                    return Ok(Err(UndoOutcome::Leased(difference.key)));
                }
                plan.leased += 1;
            } else {
                let action = Action::restore(before.as_ref().map(|old| old.value.clone()));
                let change = Change::guarded(key.clone(), after.as_ref(), action);
                match self.progress(history, &change)? {
                    Progress::Open if plan.batch.try_add(std::slice::from_ref(&change)) => {}
                    Progress::Open => return Ok(Ok(Plan { has_more: true, ..plan })),
                    Progress::Done => plan.already_undone += 1,
                    Progress::Conflict => return Ok(Err(UndoOutcome::Conflict(Some(difference.key)))),
                }
            }
            plan.last_key = Some(difference.key);
        }
        Ok(Ok(plan))
    }

    fn progress(&self, history: &History<'_>, change: &Change) -> Result<Progress, ReadFailure> {
        if !self.looks_up {
            return Ok(Progress::Open);
        }
        let now = history.key_at(&change.key, history.span().current)?;
        Ok(change.progress(now.as_ref().map(|now| (now.revision, &now.value))))
    }

    /// Also returns whether there are more.
    fn next_differences(
        &self,
        history: &History<'_>,
        count_max: usize,
    ) -> Result<(Vec<Difference>, bool), ReadFailure> {
        let rest = self.cursor.after.as_ref().map_or_else(|| self.keys.clone(), |last| self.keys.after(last));
        history.diff(&KeySet::Range(rest), self.to, self.from, count_max)
    }

    /// Deleting first must not begin unless the keys that come back have room afterwards.
    async fn check_result_fits(&self, worker: &WorkerHandle, deadline: Instant) -> Result<(), TxnError> {
        let mut forecast = Forecast::default();
        for used in quotas::measure(worker, |keys| keys.intersection(&self.keys).is_some(), deadline).await? {
            forecast.add_quota(used.prefix, used.quota, used.bytes, used.keys);
        }
        let mut rest = self.clone();
        loop {
            let page = rest.clone();
            let read = move |history: &History<'_>| {
                let (differences, has_more) = page.next_differences(history, LIST_ITEMS_DEFAULT)?;
                let last = differences.last().filter(|_| has_more).map(|last| last.key.clone());
                let writes = differences.into_iter().filter(|change| !is_leased(change)).map(|change| {
                    let now = history.key_at(&change.key, history.span().current)?;
                    Ok((change.key, size(&now), size(&change.before)))
                });
                Ok((writes.collect::<Result<Vec<_>, ReadFailure>>()?, last))
            };
            let (writes, last) = read_history(worker, Consistency::Stale.into(), deadline, read).await?;
            writes.into_iter().for_each(|(key, old, new)| forecast.add_write(key.as_bytes(), old, new));
            if last.is_none() {
                return forecast
                    .order()
                    .map(drop)
                    .map_err(|exceeded| WriteError::OverQuota(exceeded.into()).into());
            }
            rest.cursor.after = last;
        }
    }
}

/// Restoring such a key could bring back a lock of a dead client, and deleting it would take one from a live client.
/// A key that was permanent before is no lock, so it gets that state back.
fn is_leased(Difference { before, after, .. }: &Difference) -> bool {
    before.as_ref().or(after.as_ref()).is_some_and(|state| state.lease.is_some())
}

fn size(state: &Option<Versioned>) -> Option<usize> {
    state.as_ref().map(|state| state.value.len())
}
