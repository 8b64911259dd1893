//! Runs a request for a lock in a task of its own, which cleans up after it, even if its client or the quorum is gone.

use std::future::{pending, Future};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use vaultdb_kv::{LeaseChoice, ReadError, Refusal, TxnError, Value, WriteError};

use super::contender::{Contender, LockOutcome, LockRequest};
use crate::api::leader_contact::leader_found;
use crate::api::leases;
use crate::fairness::Flow;
use crate::handle::WorkerHandle;

/// Keepalives per TTL for the new lease of a request that waits.
const KEEPALIVES_PER_TTL: u32 = 3;
const CLEANUP_PAUSE: Duration = Duration::from_millis(200);
const CLEANUP_TIME_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Waits for the lock until `give_up` resolves or this future is dropped. The caller checks that its client may write the keys of
/// the lock. A waiting request counts as two watchers instead of holding its permit.
pub async fn acquire(
    worker: &WorkerHandle,
    request: LockRequest,
    (value, permit): (Value, impl Sized + 'static),
    give_up: impl Future<Output = ()> + 'static,
) -> Result<LockOutcome, TxnError> {
    let contender = Contender::new(worker, request, value)?;
    let (mut caller, outcome) = oneshot::channel();
    actix_rt::spawn(Flow::current().run(async move {
        if let LeaseChoice::New(terms) = &contender.request.lease
            && let Err(error) =
                leases::grant(&contender.of_client, terms.clone(), None, contender.deadline()).await
        {
            // If the lease exists all the same, it has no key and expires.
            return drop(caller.send(Err(error)));
        }
        let ended = async {
            tokio::select! { () = give_up => {} () = caller.closed() => {} }
        };
        let outcome = run(&contender, permit, ended).await;
        let is_acquired = matches!(outcome, Ok(LockOutcome::Acquired { .. }));
        if !(caller.send(outcome).is_ok() && is_acquired) {
            clean_up(&contender).await;
        }
    }));
    outcome.await.unwrap_or_else(|_| Err(WriteError::unknown("the request for the lock was aborted").into()))
}

async fn run(
    contender: &Contender,
    permit: impl Sized,
    give_up: impl Future<Output = ()>,
) -> Result<LockOutcome, TxnError> {
    let contend = async {
        contender.enqueue(&contender.of_client).await?;
        drop(permit);
        match contender.wait(give_up).await {
            left @ (Ok(LockOutcome::GaveUp) | Err(_)) => {
                contender.leave().await.map_err(still_queued)?.map_or(left, Ok)
            }
            done => done,
        }
    };
    let outcome =
        tokio::select! { outcome = contend => outcome?, () = keep_alive(contender) => LockOutcome::Removed };
    if let (LeaseChoice::New(terms), LockOutcome::Acquired { .. }) = (&contender.request.lease, &outcome) {
        leases::keep_alive(&contender.worker, terms.id, contender.deadline()).await.map_err(still_queued)?;
    }
    Ok(outcome)
}

/// Renews a new lease. Returns if it has ended.
async fn keep_alive(contender: &Contender) {
    let LeaseChoice::New(terms) = &contender.request.lease else { return pending().await };
    loop {
        sleep(terms.ttl.duration() / KEEPALIVES_PER_TTL).await;
        let renewed = leases::keep_alive(&contender.worker, terms.id, contender.deadline()).await;
        if renewed == Err(Refusal::LeaseNotFound.into()) {
            return;
        }
    }
}

/// Removes what the request has left, as soon as there is a quorum. Counts as a watcher meanwhile, which limits the number of these
/// tasks. Without room for one, it tries once.
async fn clean_up(contender: &Contender) {
    let place = contender.worker.watchers.totals.admit();
    let attempts = async {
        while !try_clean_up(contender).await && place.is_ok() {
            sleep(CLEANUP_PAUSE).await;
            leader_found(&contender.worker).await;
        }
    };
    drop(timeout(CLEANUP_TIME_MAX, attempts).await);
}

/// Returns whether nothing is left to try.
async fn try_clean_up(contender: &Contender) -> bool {
    let outcome = match &contender.request.lease {
        LeaseChoice::New(terms) => {
            leases::revoke(&contender.worker, terms.id, contender.deadline()).await.map(drop)
        }
        LeaseChoice::Existing(_) => contender.leave().await.map(drop),
    };
    matches!(
        outcome,
        Ok(())
            | Err(TxnError::Input(_)
                | TxnError::IdempotencyKeyReused
                | TxnError::Read(ReadError::Refused(_))
                | TxnError::ResultsUnavailable { cause: ReadError::Refused(_), .. })
    )
}

fn still_queued(cause: impl std::fmt::Display) -> WriteError {
    WriteError::unknown(format!(
        "the request stays in the queue of the lock until this node has a quorum again: {cause}"
    ))
}
