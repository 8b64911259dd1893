//! Who may use a lease. `E` is the error of the port.
//!
//! Its owner always may. The lease of a user, or of a followed cluster, also belongs to every client that may write all its keys, as it
//! does in etcd. Nobody else may attach a key to it, because that would take it away from those clients.

use std::collections::BTreeSet;
use std::time::Instant;

use tokio::task::yield_now;
use vaultdb_actors::leases::{self, PAGE_ITEMS_MAX};
use vaultdb_actors::WorkerHandle;
use vaultdb_kv::{KeyBounds, Lease, LeaseId, LeaseTime, Need, ReadError, Refusal, Revision, TxnError};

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
    if caller.is_unchecked() {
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
    if !caller.is_unchecked() {
        check_owner::<E>(worker, caller, &leases::find(worker, id, deadline).await?, deadline).await?;
    }
    Ok(leases::revoke(worker, id, deadline).await?)
}

/// Operators may read the leases of others.
pub async fn check_reader<E>(
    worker: &WorkerHandle,
    caller: &Caller,
    lease: &Lease,
    deadline: Instant,
) -> Result<(), E>
where
    E: From<Denied> + From<ReadError>,
{
    if caller.may(&Need::ListLeases) {
        return Ok(());
    }
    check_owner(worker, caller, lease, deadline).await
}

/// Called before a write that attaches keys to these leases. That write reports a lease that does not exist.
pub async fn check_attach<E>(
    worker: &WorkerHandle,
    caller: &Caller,
    ids: impl IntoIterator<Item = LeaseId>,
    deadline: Instant,
) -> Result<(), E>
where
    E: From<Denied> + From<ReadError>,
{
    if caller.is_unchecked() {
        return Ok(());
    }
    let is_open = |lease: &Lease| is_owner(caller, lease) || !leases::is_of_user(worker, lease);
    for id in BTreeSet::from_iter(ids) {
        // The owner of a lease never changes, but its keys do. So only they need a linearizable read.
        if writes_all_keys(caller) || leases::find_stale(worker, id).is_some_and(|lease| is_open(&lease)) {
            continue;
        }
        match Box::pin(leases::find(worker, id, deadline)).await {
            Ok(lease) if !is_open(&lease) => Box::pin(check_keys::<E>(worker, caller, id, deadline)).await?,
            Ok(_) | Err(ReadError::Refused(Refusal::LeaseNotFound)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn is_owner(caller: &Caller, lease: &Lease) -> bool {
    caller.may(&Need::LeaseOf(lease.terms.owner.as_deref()))
}

fn writes_all_keys(caller: &Caller) -> bool {
    caller.may(&Need::WriteRange(&KeyBounds::prefix(&[])))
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
    if !is_owner(caller, lease) && leases::is_of_user(worker, lease) {
        return Box::pin(check_keys(worker, caller, lease.terms.id, deadline)).await;
    }
    Ok(caller.check(&Need::LeaseOf(lease.terms.owner.as_deref()))?)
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
    if writes_all_keys(caller) {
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
