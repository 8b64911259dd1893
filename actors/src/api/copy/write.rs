//! Writes one part of a copy or a move.
//!
//! Invariant: of all requests with the same id, at most one transaction succeeds. The attempts of a request have numbered idempotency
//! keys, and each is made only if all before it have failed.

use std::time::Instant;

use vaultdb_kv::bulk::STEPS_MAX;
use vaultdb_kv::transaction::{Operation, Txn};
use vaultdb_kv::{
    ApplyResult, Consistency, IdempotencyKey, Key, KeySet, Limits, Overload, ReadError, Refusal, Revision,
    TxnError, WriteError,
};
use vaultdb_storage::History;

use super::plan::{plan_part, CopiedPart, CopyObstacle, CopyOrder};
use super::recall::recall_part;
use crate::api::transactions::{read_history, transact, TxnOptions};
use crate::handle::WorkerHandle;

/// A part whose keys have changed between its plan and its write is planned again.
const PART_ATTEMPTS_MAX: usize = 32;

/// Plans and writes the next part. `reserve` is asked for the memory that its transaction takes.
pub async fn copy_part<E: From<TxnError> + From<Overload>>(
    worker: &WorkerHandle,
    mut order: CopyOrder,
    limits: Limits,
    mut reserve: impl FnMut(usize) -> Result<(), Overload>,
    deadline: Instant,
) -> Result<Result<CopiedPart, CopyObstacle>, E> {
    // A move compares and writes two keys for each one.
    let limits = Limits { txn_list_max: 2 * STEPS_MAX, ..limits };
    let request = order.idempotency_key();
    for _ in 0..PART_ATTEMPTS_MAX {
        let wanted = order.clone();
        let plan = move |history: &History<'_>| plan_part(history, &wanted);
        let planned = read_history(worker, Consistency::Linearizable.into(), deadline, plan).await;
        if let Ok(Ok((txn, _))) = &planned {
            reserve(txn.payload_bytes())?;
        }
        // The plan may have seen the work of an earlier request, so the search for that must come after it.
        let idempotency_key = match &request {
            None => None,
            Some(request) => match find_progress(worker, request, deadline).await? {
                Progress::Next(key) => Some(key),
                Progress::Applied { before, revision } => {
                    return Ok(recall(worker, order, before, revision, deadline).await?)
                }
                Progress::Unknown => return Err(TxnError::from(WriteError::response_discarded()).into()),
                Progress::Exhausted => break,
            },
        };
        let (mut txn, part) = match planned {
            Ok(Ok(planned)) => planned,
            Ok(Err(obstacle)) => return Ok(Err(obstacle)),
            // The compaction came during the plan. The next one does without that revision.
            Err(ReadError::Refused(Refusal::Compacted { .. })) if order.outlives_its_revision() => continue,
            Err(error) => return Err(TxnError::from(error).into()),
        };
        // A part whose keys are all equal or leased would skip the log, so its id would be forgotten.
        if idempotency_key.is_some() && txn.success.is_empty() && part.keys + part.leased > 0 {
            txn.success.push(write_that_never_runs(&order));
        }
        let options = TxnOptions { limits, idempotency_key, ..TxnOptions::default() };
        match transact(worker, txn, options, deadline).await {
            Ok(done) if done.answer.succeeded => {
                return Ok(Ok(CopiedPart { revision: done.revision, ..part }))
            }
            // The key is in use if the same request runs on another node, with another plan.
            Ok(_) | Err(TxnError::IdempotencyKeyReused) => order.revision = Some(part.began_at),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Err(CopyObstacle::Contended))
}

fn write_that_never_runs(order: &CopyOrder) -> Operation {
    let allowed_key = Key::new(order.target.lower.clone()).expect("it was given as a key");
    Operation::Txn(Txn { failure: vec![Operation::delete(KeySet::One(allowed_key))], ..Txn::default() })
}

/// What has become of the attempts of a request.
enum Progress {
    Next(IdempotencyKey),
    Applied {
        before: Revision,
        revision: Revision,
    },
    /// The response to an attempt has been discarded.
    Unknown,
    Exhausted,
}

async fn find_progress(
    worker: &WorkerHandle,
    request: &IdempotencyKey,
    deadline: Instant,
) -> Result<Progress, TxnError> {
    let request = request.clone();
    let find = move |history: &History<'_>| {
        for key in (0..PART_ATTEMPTS_MAX).map(|attempt| request.derive(&attempt)) {
            let Some(answer) = history.answer_to(&key)? else { return Ok(Progress::Next(key)) };
            let outcome = match answer.result {
                ApplyResult::Txn(outcome) => outcome,
                ApplyResult::ResponseDiscarded => return Ok(Progress::Unknown),
                _ => continue,
            };
            // The first step tells whether the comparisons have held.
            if outcome.steps.first() == Some(&1) {
                let before = answer.revision - Revision::from(outcome.changed);
                return Ok(Progress::Applied { before, revision: answer.revision });
            }
        }
        Ok(Progress::Exhausted)
    };
    // The plan has made the store fresh. An attempt that is applied later is found by its key.
    Ok(read_history(worker, Consistency::Stale.into(), deadline, find).await?)
}

async fn recall(
    worker: &WorkerHandle,
    order: CopyOrder,
    before: Revision,
    revision: Revision,
    deadline: Instant,
) -> Result<Result<CopiedPart, CopyObstacle>, TxnError> {
    let read = move |history: &History<'_>| recall_part(history, &order, before, revision);
    let recalled = read_history(worker, Consistency::Linearizable.into(), deadline, read).await;
    recalled.map_err(|cause| TxnError::ResultsUnavailable { revision, cause })
}
