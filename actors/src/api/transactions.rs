//! Implements transactions, compactions and reads of the history for both ports.
//!
//! The log decides what a transaction does. What it reads is then taken from this node's history (ADR 19).

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{sleep, timeout_at};
use vaultdb_kv::limits::{KEY_BYTES_MAX, TXN_ANSWER_BYTES_MAX};
use vaultdb_kv::transaction::{Found, Get, OpAnswer, Operation, Txn, TxnAnswer, TxnOutcome};
use vaultdb_kv::{
    Applied, ApplyResult, Command, ConditionalWrite, Consistency, Freshness, IdempotencyKey, KeySet, Limits,
    ReadError, Refusal, Revision, TxnError, Write, WriteError,
};
use vaultdb_storage::{Cleanup, History, ReadFailure};

use crate::fairness::cost::KEY_COST;
use crate::fairness::Flow;
use crate::handle::WorkerHandle;
use crate::store::blocking::{self, as_bulk_work, reserve, yield_to_writes};
use crate::store::deadline::Deadline;

/// A response of up to this size needs no reservation, because the limit for requests bounds the memory of such responses.
pub const SMALL_ANSWER_BYTES: usize = 16 << 10;
/// The first reservation. The size of a response is unknown until it is read, so a read that exceeds its reservation starts again with a
/// larger one.
const RESERVATION_BYTES_MIN: usize = 256 << 10;
const RESERVATION_GROWTH: usize = 8;
/// A generous estimate of the size of an item without its value.
const ITEM_BYTES_MAX: usize = 2 * KEY_BYTES_MAX;
/// A requested cleanup waits this long, so that reads that began before the compaction can finish.
const CLEANUP_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug, Clone)]
pub struct TxnOptions {
    pub limits: Limits,
    /// The freshness applies only to a transaction that cannot write.
    pub freshness: Freshness,
    /// The key applies only to a transaction that can write.
    pub idempotency_key: Option<IdempotencyKey>,
    /// Larger results fail with [`ReadError::TooLarge`]. So do those that exceed the node's memory for responses.
    pub results_bytes_max: usize,
    /// The memory that the results and their encoding take at most, as a multiple of their size.
    pub copies: usize,
}

impl Default for TxnOptions {
    fn default() -> Self {
        Self {
            limits: Limits::default(),
            freshness: Freshness::default(),
            idempotency_key: None,
            results_bytes_max: TXN_ANSWER_BYTES_MAX,
            copies: 1,
        }
    }
}

#[derive(Debug)]
pub struct Transacted {
    /// The revision of the state after the transaction.
    pub revision: Revision,
    pub answer: TxnAnswer,
    /// The share of a large response in the node's memory for responses. Keep it until the response is sent.
    pub reservation: Option<OwnedSemaphorePermit>,
}

impl Transacted {
    /// Takes the result of the last operation that ran, if that is a read.
    pub fn last_found(&mut self) -> Found {
        let Some((_, OpAnswer::Found(found))) = self.answer.results.pop() else { return Found::default() };
        found
    }
}

/// Checks and runs a transaction. One that cannot write skips the log. The caller checks [`Txn::needs`].
pub async fn transact(
    worker: &WorkerHandle,
    txn: Txn,
    mut options: TxnOptions,
    deadline: impl Into<Deadline>,
) -> Result<Transacted, TxnError> {
    options.limits.check_txn(&txn)?;
    let txn = Arc::new(txn);
    let deadline = deadline.into();
    if txn.is_read_only() {
        return Ok(read_results(worker, txn, None, &options, deadline).await?);
    }
    let write = ConditionalWrite::new(Write::Txn(txn.clone()), Vec::new(), options.idempotency_key.take());
    let Applied { revision, result } =
        replicate(worker, Command::ConditionalWrite(write.into()), deadline.at()).await?;
    let ApplyResult::Txn(outcome) = result else {
        return Err(WriteError::unknown(format!("unexpected result of a transaction: {result:?}")).into());
    };
    // Most transactions read nothing, and need not wait for the local store. The closure fails at the first read.
    if let Ok(answer) = TxnAnswer::new(&txn, &outcome, revision, |_, _| Err(())) {
        return Ok(Transacted { revision, answer, reservation: None });
    }
    // The results come from the local history, so this node must first apply the transaction.
    let changed = outcome.changed;
    options.freshness = Freshness { min_revision: Some(revision), ..Consistency::Stale.into() };
    let read = read_results(worker, txn, Some((revision, outcome.into())), &options, deadline).await;
    // If the transaction has changed keys, the error must say so, or the client would take it for not applied.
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
    timeout_at(deadline.into(), sleep(CLEANUP_DELAY)).await.map_err(|_| ReadError::TimedOut)?;
    let clean = move |history: &History<'_>| history.clean(revision, Cleanup::Always).map(drop);
    read_history(worker, Consistency::Linearizable.into(), deadline, clean).await
}

/// Reads the history once the local store is as fresh as wanted. `read` runs on this thread, and again on the blocking pool if
/// it needs the disk.
pub async fn read_history<T: Send + 'static>(
    worker: &WorkerHandle,
    freshness: Freshness,
    deadline: impl Into<Deadline>,
    read: impl Fn(&History<'_>) -> Result<T, ReadFailure> + Send + 'static,
) -> Result<T, ReadError> {
    let state = worker.state();
    let deadline = deadline.into();
    let replica = state.replica_with_history(deadline.at()).await?;
    worker.shared_read_barrier(freshness, deadline.at()).await?;
    blocking::read_history(replica, &state.history_reads, deadline, read).await
}

/// Replicates a command. A refusal is an error.
pub async fn replicate(
    worker: &WorkerHandle,
    command: Command,
    deadline: Instant,
) -> Result<Applied, TxnError> {
    let applied = worker.submit(command, deadline).await?.applied;
    match applied.result {
        ApplyResult::Refused(refusal) => Err(ReadError::from(refusal).into()),
        ApplyResult::IdempotencyKeyReused => Err(TxnError::IdempotencyKeyReused),
        _ => Ok(applied),
    }
}

/// Reads the results of a transaction. Without `applied`, the transaction is read-only and runs on the current state.
async fn read_results(
    worker: &WorkerHandle,
    txn: Arc<Txn>,
    applied: Option<(Revision, Arc<TxnOutcome>)>,
    options: &TxnOptions,
    deadline: Deadline,
) -> Result<Transacted, ReadError> {
    let results = Results { txn, applied };
    // The first attempt reserves no memory, and is enough for most transactions.
    let small = results.clone();
    let bytes_max = SMALL_ANSWER_BYTES.min(options.results_bytes_max);
    let read = move |history: &History<'_>| small.read(history, bytes_max);
    match read_history(worker, options.freshness, deadline, read).await {
        Err(ReadError::Refused(Refusal::AnswerTooLarge)) => {
            Box::pin(read_large_results(worker, results, options, deadline)).await
        }
        done => {
            let (done, bytes) = done?;
            Flow::current().count_cost(KEY_COST + bytes as u64);
            Ok(done)
        }
    }
}

/// Reads large results, with a larger reservation of memory at each attempt. The caller has passed the read barrier.
async fn read_large_results(
    worker: &WorkerHandle,
    results: Results,
    options: &TxnOptions,
    deadline: Deadline,
) -> Result<Transacted, ReadError> {
    let state = worker.state();
    let replica = state.replica().ok_or(ReadError::Unavailable)?;
    let memory_bytes = state.options.shares.answer_bytes;
    // A single value can always be read. If it exceeds the memory for responses, it reserves all of that.
    let fitting = (memory_bytes / options.copies).max(options.limits.value_bytes_max + ITEM_BYTES_MAX);
    let limit = fitting.min(options.results_bytes_max);
    let is_listing = results.is_listing();
    let mut bytes_max = SMALL_ANSWER_BYTES;
    while bytes_max < limit {
        bytes_max = (bytes_max * RESERVATION_GROWTH).max(RESERVATION_BYTES_MIN).min(limit);
        let deadline = deadline.renewed(Instant::now());
        let is_bulk = is_listing && bytes_max > RESERVATION_BYTES_MIN;
        if is_bulk {
            yield_to_writes(&**replica, deadline.at()).await;
        }
        let needed = memory_bytes.min(bytes_max * options.copies);
        let mut reserved = reserve(&state.answer_bytes, needed, deadline.at()).await?;
        let results = results.clone();
        let paced = replica.clone();
        let read = move |history: &History<'_>| match is_bulk {
            true => as_bulk_work(&*paced, || results.read(history, bytes_max)),
            false => results.read(history, bytes_max),
        };
        match blocking::read_history(replica, &state.history_reads, deadline, read).await {
            Err(ReadError::Refused(Refusal::AnswerTooLarge)) => {}
            done => {
                let (done, bytes) = done?;
                Flow::current().count_cost(bytes as u64);
                // The response keeps only what it needs of the reservation. The rest is released here.
                return Ok(Transacted {
                    reservation: reserved.split(needed.min(bytes * options.copies)),
                    ..done
                });
            }
        }
    }
    Err(ReadError::TooLarge { bytes_max: limit })
}

/// What a transaction reads.
#[derive(Clone)]
struct Results {
    txn: Arc<Txn>,
    applied: Option<(Revision, Arc<TxnOutcome>)>,
}

impl Results {
    fn is_listing(&self) -> bool {
        let is_range =
            |operation: &_| matches!(operation, Operation::Get(Get { keys: KeySet::Range(_), .. }));
        self.applied.is_none() && self.txn.operations().any(is_range)
    }

    /// Returns the results and their size.
    fn read(&self, history: &History<'_>, bytes_max: usize) -> Result<(Transacted, usize), ReadFailure> {
        let revision = self.applied.as_ref().map_or(history.span().current, |(revision, _)| *revision);
        let (answer, bytes) = match &self.applied {
            Some((_, outcome)) => history.answer(&self.txn, outcome, revision, bytes_max)?,
            None => history.answer(&self.txn, &history.decide(&self.txn)?, revision, bytes_max)?,
        };
        Ok((Transacted { revision, answer, reservation: None }, bytes))
    }
}
