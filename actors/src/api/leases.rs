//! Implements leases for both ports. `vaultdb_edge::owned_leases` checks who may use one.

use std::time::Instant;

use vaultdb_kv::lease_access::{writes_all, LeaseRules};
use vaultdb_kv::{
    Applied, ApplyResult, Command, ConditionalWrite, Consistency, IdempotencyKey, Key, Lease, LeaseId,
    LeaseTerms, LeaseTime, Principal, ReadError, Refusal, Revision, TxnError, Write, WriteError,
};
use vaultdb_storage::History;

use crate::api::transactions::replicate;
use crate::handle::WorkerHandle;
use crate::store::blocking;

/// The limit for leases or keys that are read at once. Log entries may have to wait while leases are read.
pub const PAGE_ITEMS_MAX: usize = 1_000;

/// Grants a lease. Returns its id and the current revision, which a grant does not change.
///
/// A request that is repeated with the same idempotency key gets the id of its first attempt.
pub async fn grant(
    worker: &WorkerHandle,
    terms: LeaseTerms,
    idempotency_key: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<(LeaseId, Revision), TxnError> {
    replicate_grant(worker, Write::GrantLease(terms), idempotency_key, deadline).await
}

/// Like [`grant`], for a key that the caller is about to create. The lease ends when its last key leaves it.
pub async fn grant_implicit(
    worker: &WorkerHandle,
    terms: LeaseTerms,
    idempotency_key: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<(LeaseId, Revision), TxnError> {
    replicate_grant(worker, Write::GrantImplicitLease(terms), idempotency_key, deadline).await
}

async fn replicate_grant(
    worker: &WorkerHandle,
    write: Write,
    idempotency_key: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<(LeaseId, Revision), TxnError> {
    let write = ConditionalWrite::new(write, Vec::new(), idempotency_key);
    match replicate(worker, Command::ConditionalWrite(write.into()), deadline).await? {
        Applied { revision, result: ApplyResult::Leased { id } } => Ok((id, revision)),
        other => Err(WriteError::unknown(format!("unexpected result of a grant: {other:?}")).into()),
    }
}

/// Revokes a lease. Returns a revision at which all its keys are deleted.
pub async fn revoke(worker: &WorkerHandle, id: LeaseId, deadline: Instant) -> Result<Revision, TxnError> {
    let mut applied = replicate(worker, Command::RevokeLease { id }, deadline).await?;
    // The keys of a large lease are deleted in batches. The leader deletes batches, too, so it may be the one that finishes.
    while applied.result == (ApplyResult::Revoked { is_complete: false }) {
        let next = worker.submit(Command::RevokeLease { id }, deadline).await;
        applied = next
            .map_err(|_| WriteError::unknown("the lease is revoked, but not all its keys are deleted yet"))?
            .applied;
    }
    Ok(applied.revision)
}

/// Renews a lease. On success, the lease lives for at least its TTL after this call began.
pub async fn keep_alive(
    worker: &WorkerHandle,
    id: LeaseId,
    deadline: Instant,
) -> Result<LeaseTime, ReadError> {
    let _timer = worker.state().time_read(Consistency::Linearizable);
    worker.state().replica_with_history(deadline).await?.lease_time(id, true, deadline).await
}

pub async fn time_left(
    worker: &WorkerHandle,
    id: LeaseId,
    deadline: Instant,
) -> Result<LeaseTime, ReadError> {
    let _timer = worker.state().time_read(Consistency::Linearizable);
    worker.state().replica_with_history(deadline).await?.lease_time(id, false, deadline).await
}

/// Looks a lease up with a linearizable read.
pub async fn find(worker: &WorkerHandle, id: LeaseId, deadline: Instant) -> Result<Lease, ReadError> {
    worker.shared_read_barrier(Consistency::Linearizable.into(), deadline).await?;
    find_stale(worker, id).ok_or(Refusal::LeaseNotFound.into())
}

/// Looks a lease up in the local store, as far as this node has applied the log.
pub fn find_stale(worker: &WorkerHandle, id: LeaseId) -> Option<Lease> {
    worker.state().store()?.leases().get(id).cloned()
}

/// Calls `decide` with the rules of access to leases, as they follow from the local state.
pub fn by_rules<T>(worker: &WorkerHandle, decide: impl FnOnce(LeaseRules<'_>) -> T) -> T {
    let tokens = worker.state().replica().map(|replica| replica.tokens()).unwrap_or_default();
    decide(LeaseRules { tokens: &tokens, mode: worker.mode() })
}

/// Returns whether the principal may write all keys that the lease has in the local store.
pub async fn writes_all_keys(
    worker: &WorkerHandle,
    principal: Principal,
    id: LeaseId,
    deadline: Instant,
) -> Result<bool, ReadError> {
    let replica = worker.state().replica_with_history(deadline).await?;
    let read = move |history: &History<'_>| {
        writes_all(&principal, |after| Ok(history.lease_keys(id, after, 1)?.pop()))
    };
    blocking::read_history(replica, &worker.state().history_reads, deadline.into(), read).await
}

/// Returns the next leases of the local store in the order of their ids, without those that are ending.
pub fn page(worker: &WorkerHandle, after: Option<LeaseId>, items_max: usize) -> Vec<Lease> {
    let Some(replica) = worker.state().replica() else { return Vec::new() };
    replica
        .store()
        .leases()
        .after(after)
        .filter(|lease| !lease.is_ending())
        .take(items_max)
        .cloned()
        .collect()
}

/// Returns the next keys of a lease in the local store, in ascending order.
pub async fn keys(
    worker: &WorkerHandle,
    id: LeaseId,
    after: Option<Key>,
    items_max: usize,
    deadline: Instant,
) -> Result<Vec<Key>, ReadError> {
    let replica = worker.state().replica_with_history(deadline).await?;
    let read = move |history: &History<'_>| history.lease_keys(id, after.as_ref(), items_max);
    blocking::read_history(replica, &worker.state().history_reads, deadline.into(), read).await
}
