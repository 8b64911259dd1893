//! `POST /v1/incr/{key}?ttl=`: an increment that gives a new counter a lifetime.
//!
//! Invariant: the write that creates the counter also attaches its lease. A counter that exists costs one write and no lease.

use std::time::Instant;

use vaultdb_actors::{leases, transact, Transacted, TxnOptions};
use vaultdb_kv::transaction::{Attach, Compare, OpAnswer, Operation, Txn};
use vaultdb_kv::{IdempotencyKey, Key, ReadError, Refusal, Ttl, TxnError, WriteError};

use crate::worker::{Call, Worker};

/// A short lease may end before its counter is written, if a node fails in between.
const LEASES_MAX: usize = 4;

/// Each step has an idempotency key of its own, so a repeated request takes the same steps and gets the same answers.
pub(super) async fn increment_expiring(
    worker: &Worker,
    call: &Call<'_>,
    (key, by, ttl): (&Key, i64, Ttl),
    options: TxnOptions,
    deadline: Instant,
) -> Result<Transacted, TxnError> {
    let node = call.writer(worker);
    let key_of = |step: (&str, usize)| options.idempotency_key.as_ref().map(|key| key.derive(&step));
    let increment_or = async |create: Option<Operation>, idempotency_key: Option<IdempotencyKey>| {
        let txn = Txn {
            compare: vec![Compare::unchanged(key.clone(), None)],
            success: create.into_iter().collect(),
            failure: vec![Operation::Increment { key: key.clone(), by }],
        };
        transact(&node, txn, TxnOptions { idempotency_key, ..options.clone() }, deadline).await
    };
    let first = increment_or(None, options.idempotency_key.clone()).await?;
    if !first.answer.succeeded {
        return Ok(first);
    }
    for round in 0..LEASES_MAX {
        let terms = call.caller.new_lease(None, ttl);
        let (lease, _) = leases::grant(&node, terms, key_of(("grant", round)), deadline).await?;
        let value = Some(by.to_string().into());
        let create =
            Operation::Set { key: key.clone(), value, lease: Attach::To(Some(lease)), with_before: false };
        match increment_or(Some(create), key_of(("create", round))).await {
            Ok(mut done) if done.answer.succeeded => {
                done.answer.results = vec![(done.revision, OpAnswer::Incremented { value: by })];
                return Ok(done);
            }
            Err(TxnError::Read(ReadError::Refused(Refusal::LeaseNotFound))) => {}
            // Only after an answer from the log is it certain that no repetition has used the lease. If this fails, it expires.
            result @ (Ok(_) | Err(TxnError::Write(WriteError::OverQuota(_)))) => {
                let _ = leases::revoke(&node, lease, deadline).await;
                return result;
            }
            Err(error) => return Err(error),
        }
    }
    Err(ReadError::from(Refusal::LeaseNotFound).into())
}
