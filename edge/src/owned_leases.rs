//! What only the owner of a lease may do with it. `E` is the error of the port.

use std::time::Instant;

use vaultdb_actors::{leases, WorkerHandle};
use vaultdb_kv::{Lease, LeaseId, LeaseTime, Need, ReadError, Revision, TxnError};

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
    let checked = leases::find_stale(worker, id).map(|lease| check_owner(caller, &lease)).transpose()?;
    // If this node has not applied the grant yet, the lease must not expire while it catches up. Only the answer waits.
    let time = leases::keep_alive(worker, id, deadline).await?;
    if checked.is_none() {
        check_owner(caller, &Box::pin(leases::find(worker, id, deadline)).await?)?;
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
        check_owner(caller, &leases::find(worker, id, deadline).await?)?;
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
        check_owner(caller, &lease)?;
    }
    Ok(lease)
}

fn check_owner(caller: &Caller, lease: &Lease) -> Result<(), Denied> {
    caller.check(&Need::LeaseOf(lease.terms.owner.as_deref()))
}
