//! Applies the rules of [`vaultdb_kv::lease_access`] to requests that the log does not decide: reads, keepalives, and writes whose
//! author it does not check. `E` is the error of the port.

use std::collections::BTreeSet;
use std::time::Instant;

use vaultdb_actors::{leases, WorkerHandle};
use vaultdb_kv::lease_access::{LeaseAccess, LeaseUse};
use vaultdb_kv::{Lease, LeaseId, LeaseTime, Need, ReadError, Refusal, Revision, TxnError};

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
        check::<E>(worker, caller, lease, LeaseUse::Control, deadline).await?;
    }
    // If this node has not applied the grant yet, the lease must not expire while it catches up. Only the answer waits.
    let time = leases::keep_alive(worker, id, deadline).await?;
    if known.is_none() {
        let lease = Box::pin(leases::find(worker, id, deadline)).await?;
        check::<E>(worker, caller, &lease, LeaseUse::Control, deadline).await?;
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
    let worker = &*caller.writer(worker);
    if !caller.is_unchecked() && !worker.checks_rights() {
        check::<E>(worker, caller, &leases::find(worker, id, deadline).await?, LeaseUse::Control, deadline)
            .await?;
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
    check(worker, caller, lease, LeaseUse::Control, deadline).await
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
    let ids = BTreeSet::from_iter(ids);
    if ids.is_empty() || caller.is_unchecked() || caller.writer(worker).checks_rights() {
        return Ok(());
    }
    for id in ids {
        // The owner of a lease never changes, but its keys do. So only they need a linearizable read.
        let known = leases::find_stale(worker, id);
        if known.is_some_and(|lease| access(worker, caller, &lease, LeaseUse::Attach) == LeaseAccess::Granted)
        {
            continue;
        }
        match Box::pin(leases::find(worker, id, deadline)).await {
            Ok(lease) => check::<E>(worker, caller, &lease, LeaseUse::Attach, deadline).await?,
            Err(ReadError::Refused(Refusal::LeaseNotFound)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn access(worker: &WorkerHandle, caller: &Caller, lease: &Lease, wanted: LeaseUse) -> LeaseAccess {
    let Some(principal) = caller.principal() else { return LeaseAccess::Denied };
    leases::by_rules(worker, |rules| rules.access(principal, &lease.terms, wanted))
}

async fn check<E>(
    worker: &WorkerHandle,
    caller: &Caller,
    lease: &Lease,
    wanted: LeaseUse,
    deadline: Instant,
) -> Result<(), E>
where
    E: From<Denied> + From<ReadError>,
{
    let principal = caller.principal().ok_or(Denied::NoToken)?;
    let writes_all =
        || Box::pin(leases::writes_all_keys(worker, principal.clone(), lease.terms.id, deadline));
    match access(worker, caller, lease, wanted) {
        LeaseAccess::Granted => Ok(()),
        LeaseAccess::ByKeys if writes_all().await? => Ok(()),
        // The error names no key, because the caller may not be allowed to know it.
        LeaseAccess::ByKeys => Err(Denied::NoGrant("writing all keys of the lease".into()).into()),
        LeaseAccess::Denied => Err(Denied::NoGrant(Need::LeaseOf(None).to_string()).into()),
    }
}
