//! Transactions, compactions and reads of the history, for all front ends.
//!
//! The log decides what a transaction does. What it reads is then taken from this node's history (ADR 19).

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{sleep, timeout_at};
use vaultdb_kv::limits::TXN_ANSWER_BYTES_MAX;
use vaultdb_kv::transaction::{Found, Get, OpAnswer, Operation, Txn, TxnAnswer, TxnOutcome};
use vaultdb_kv::{
    Applied, ApplyResult, Command, ConditionalWrite, Consistency, Freshness, IdempotencyKey, KeySet, Limits,
    ReadError, Refusal, Revision, TxnError, Write, WriteError,
};
use vaultdb_storage::{Cleanup, History, ReadFailure};

use crate::handle::WorkerHandle;
use crate::store::blocking;

/// An answer of this size needs no reservation: the number of requests limits their memory.
const SMALL_ANSWER_BYTES: usize = 16 << 10;
/// The size of an answer is unknown until it is read. A read that exceeds its reservation starts again with the next one.
const RESERVATIONS_BYTES: [usize; 3] = [256 << 10, 8 << 20, TXN_ANSWER_BYTES_MAX];
/// Lets reads that began before a compaction finish, if its cleanup is requested.
const CLEANUP_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Default)]
pub struct TxnOptions {
    pub limits: Limits,
    /// Only for a transaction that cannot write.
    pub freshness: Freshness,
    /// Only for one that can.
    pub idempotency_key: Option<IdempotencyKey>,
}

#[derive(Debug)]
pub struct Transacted {
    /// Of the state after the transaction.
    pub revision: Revision,
    pub answer: TxnAnswer,
    /// The share of a large answer in the node's memory for answers. Keep it until the answer is sent.
    pub reservation: Option<OwnedSemaphorePermit>,
}

impl Transacted {
    /// Takes the answer to the last operation that ran, if that is a read.
    pub fn last_found(&mut self) -> Found {
        let Some((_, OpAnswer::Found(found))) = self.answer.results.pop() else { return Found::default() };
        found
    }
}

/// Checks and runs a transaction. One that cannot write skips the log. The caller checks [`Txn::needs`].
pub async fn transact(
    worker: &WorkerHandle,
    txn: Txn,
    options: TxnOptions,
    deadline: Instant,
) -> Result<Transacted, TxnError> {
    options.limits.check_txn(&txn)?;
    let txn = Arc::new(txn);
    if txn.is_read_only() {
        return Ok(read_answer(worker, txn, None, options.freshness, deadline).await?);
    }
    let write = ConditionalWrite::new(Write::Txn(txn.clone()), Vec::new(), options.idempotency_key);
    let Applied { revision, result } =
        replicate(worker, Command::ConditionalWrite(write.into()), deadline).await?;
    let ApplyResult::Txn(outcome) = result else {
        return Err(WriteError::unknown(format!("unexpected result of a transaction: {result:?}")).into());
    };
    // Most transactions read nothing, and need not wait for the local store.
    if let Ok(answer) = TxnAnswer::new(&txn, &outcome, revision, |_, _| Err(())) {
        return Ok(Transacted { revision, answer, reservation: None });
    }
    let changed = outcome.changed;
    let applied_here = Freshness { min_revision: Some(revision), ..Consistency::Stale.into() };
    let read = read_answer(worker, txn, Some((revision, outcome.into())), applied_here, deadline).await;
    read.map_err(
        |cause| if changed { TxnError::ResultsUnavailable { revision, cause } } else { cause.into() },
    )
}

/// Discards the history before `revision` on all nodes. Returns the current revision.
pub async fn compact(
    worker: &WorkerHandle,
    revision: Revision,
    deadline: Instant,
) -> Result<Revision, TxnError> {
    replicate(worker, Command::Compact { revision }, deadline).await.map(|applied| applied.revision)
}

/// Removes the compacted history before `revision` from this node's disk, instead of leaving that to the background.
pub async fn clean_history(
    worker: &WorkerHandle,
    revision: Revision,
    deadline: Instant,
) -> Result<(), ReadError> {
    timeout_at(deadline.into(), sleep(CLEANUP_DELAY)).await.map_err(|_| ReadError::Overloaded)?;
    let clean = move |history: &History<'_>| history.clean(revision, Cleanup::Always).map(drop);
    read_history(worker, Consistency::Linearizable.into(), deadline, clean).await
}

/// Reads the history once the local store is as fresh as wanted. `read` runs on this thread, and again on the blocking pool if
/// it needs the disk.
pub async fn read_history<T: Send + 'static>(
    worker: &WorkerHandle,
    freshness: Freshness,
    deadline: Instant,
    read: impl Fn(&History<'_>) -> Result<T, ReadFailure> + Send + 'static,
) -> Result<T, ReadError> {
    let state = worker.state();
    let replica = state.replica_with_history(deadline).await?;
    worker.freshen_store(freshness, deadline).await?;
    blocking::read_history(replica, &state.history_reads, deadline, read).await
}

/// Replicates a command that older releases cannot decode. A refusal is an error.
pub async fn replicate(
    worker: &WorkerHandle,
    command: Command,
    deadline: Instant,
) -> Result<Applied, TxnError> {
    worker.state().replica_with_history(deadline).await?;
    let applied = worker.submit(command, deadline).await?.applied;
    match applied.result {
        ApplyResult::Refused(refusal) => Err(ReadError::from(refusal).into()),
        ApplyResult::IdempotencyKeyReused => Err(TxnError::IdempotencyKeyReused),
        _ => Ok(applied),
    }
}

/// Without `applied`, the transaction is read-only and runs on the current state.
async fn read_answer(
    worker: &WorkerHandle,
    txn: Arc<Txn>,
    applied: Option<(Revision, Arc<TxnOutcome>)>,
    freshness: Freshness,
    deadline: Instant,
) -> Result<Transacted, ReadError> {
    let read = |freshness, bytes_max| {
        let (txn, applied) = (txn.clone(), applied.clone());
        read_history(worker, freshness, deadline, move |history| {
            let revision = applied.as_ref().map_or(history.span().current, |(revision, _)| *revision);
            let (answer, bytes) = match &applied {
                Some((_, outcome)) => history.answer(&txn, outcome, revision, bytes_max)?,
                None => history.answer(&txn, &history.decide(&txn)?, revision, bytes_max)?,
            };
            Ok((Transacted { revision, answer, reservation: None }, bytes))
        })
    };
    let mut result = read(freshness, SMALL_ANSWER_BYTES).await.map(|(done, _)| done);
    let is_range = |operation: &_| matches!(operation, Operation::Get(Get { keys: KeySet::Range(_), .. }));
    for bytes_max in RESERVATIONS_BYTES {
        if !matches!(result, Err(ReadError::Refused(Refusal::AnswerTooLarge))) {
            break;
        }
        let is_listing = applied.is_none() && txn.operations().any(is_range);
        if is_listing && bytes_max == RESERVATIONS_BYTES[1] {
            Box::pin(worker.state().scan_limit.wait(worker.revision(), deadline)).await;
        }
        let reserve = worker.state().answer_bytes.clone().acquire_many_owned(bytes_max as u32);
        let mut reserved = timeout_at(deadline.into(), reserve)
            .await
            .ok()
            .and_then(Result::ok)
            .ok_or(ReadError::Overloaded)?;
        // The first attempt has waited for the store.
        let done = read(Consistency::Stale.into(), bytes_max).await;
        if let (Ok((_, bytes)), true) = (&done, is_listing) {
            worker.state().scan_limit.count(*bytes, worker.revision(), Instant::now());
        }
        result = done.map(|(done, bytes)| Transacted { reservation: reserved.split(bytes), ..done });
    }
    result
}
