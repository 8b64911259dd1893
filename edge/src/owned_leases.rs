//! What only the owner of a lease may do with it. `E` is the error of the port.
//!
//! A lease that came from a followed cluster belongs to every client that may write all its keys, as it does in etcd.

use std::time::Instant;

use tokio::task::yield_now;
use vaultdb_actors::leases::{self, PAGE_ITEMS_MAX};
use vaultdb_actors::WorkerHandle;
use vaultdb_kv::{KeyBounds, Lease, LeaseId, LeaseTerms, LeaseTime, Need, ReadError, Revision, TxnError};

use crate::caller::Caller;
use crate::denied::Denied;

/// On success the lease lives for at least its TTL after this call began.
pub async fn keep_alive<E>(
    worker: &WorkerHandle,
    caller: &Caller,
    id: LeaseId,
    deadline: Instant,
) -> Result<LeaseTime, E>
where
    E: From<Denied> + From<ReadError>,
{
    if caller.is_trusted() {
        return Ok(leases::keep_alive(worker, id, deadline).await?);
    }
    let known = leases::find_stale(worker, id);
    if let Some(lease) = &known {
        check_owner::<E>(worker, caller, lease, deadline).await?;
    }
    // If this node has not applied the grant yet, the lease must not expire while it catches up. Only the answer waits.
    let time = leases::keep_alive(worker, id, deadline).await?;
    if known.is_none() {
        let lease = Box::pin(leases::find(worker, id, deadline)).await?;
        check_owner::<E>(worker, caller, &lease, deadline).await?;
    }
    Ok(time)
}

/// Returns a revision at which all keys of the lease are deleted.
pub async fn revoke<E>(
    worker: &WorkerHandle,
    caller: &Caller,
    id: LeaseId,
    deadline: Instant,
) -> Result<Revision, E>
where
    E: From<Denied> + From<ReadError> + From<TxnError>,
{
    if !caller.is_trusted() {
        check_owner::<E>(worker, caller, &leases::find(worker, id, deadline).await?, deadline).await?;
    }
    Ok(leases::revoke(worker, id, deadline).await?)
}

/// A linearizable read. Operators may read the leases of others.
pub async fn find<E>(
    worker: &WorkerHandle,
    caller: &Caller,
    id: LeaseId,
    deadline: Instant,
) -> Result<Lease, E>
where
    E: From<Denied> + From<ReadError>,
{
    let lease = leases::find(worker, id, deadline).await?;
    if !caller.may(&Need::ListLeases) {
        check_owner::<E>(worker, caller, &lease, deadline).await?;
    }
    Ok(lease)
}

async fn check_owner<E>(
    worker: &WorkerHandle,
    caller: &Caller,
    lease: &Lease,
    deadline: Instant,
) -> Result<(), E>
where
    E: From<Denied> + From<ReadError>,
{
    match lease.terms.owner.as_deref() {
        Some(LeaseTerms::SOURCE_OWNER) => {
            Box::pin(check_keys(worker, caller, lease.terms.id, deadline)).await
        }
        owner => Ok(caller.check(&Need::LeaseOf(owner))?),
    }
}

async fn check_keys<E>(
    worker: &WorkerHandle,
    caller: &Caller,
    id: LeaseId,
    deadline: Instant,
) -> Result<(), E>
where
    E: From<Denied> + From<ReadError>,
{
    if caller.may(&Need::WriteRange(&KeyBounds::prefix(&[]))) {
        return Ok(());
    }
    // For a lease without keys.
    caller.check(&Need::NewLease)?;
    let mut after = None;
    loop {
        let mut keys = leases::keys(worker, id, after, PAGE_ITEMS_MAX, deadline).await?;
        // The error names no key, because the caller may not be allowed to know it.
        if !keys.iter().all(|key| caller.may(&Need::WriteKey(key))) {
            return Err(Denied::NoGrant("writing all keys of the lease".into()).into());
        }
        if keys.len() < PAGE_ITEMS_MAX {
            return Ok(());
        }
        after = keys.pop();
        yield_now().await;
    }
}
