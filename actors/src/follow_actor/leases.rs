//! Keeps the leases equal to those of the source. Watches show neither grants nor the end of a lease without keys.
//!
//! Invariant: a lease that has keys ends only once this cluster has all that the source had written when it reported the end. Those
//! writes may have given the keys another lease, and until they arrive, a promotion must not delete the keys.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use futures::{stream, StreamExt, TryStreamExt};
use tokio::task::yield_now;
use tokio::time::sleep;
use vaultdb_kv::follow::{FollowStep, KeyChange, SourceLease};
use vaultdb_kv::limits::{LEASE_UPDATES_MAX, TTL_SECONDS_MAX};
use vaultdb_kv::{LeaseId, Ttl};

use super::connection::{Connection, CALL_TIMEOUT};
use super::failure::Failure;
use super::session::Session;
use super::standby::STEP_TIMEOUT;

/// A forced promotion loses the leases without keys that were granted since the last sweep.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Questions to the source at once.
const LOOKUPS_MAX: usize = 64;

/// Called before the changes are proposed. An implicit lease comes with its first event, so the source is not asked for it.
pub(super) async fn add_new(
    session: &Session<'_>,
    connection: &Connection,
    changes: &[KeyChange],
) -> Result<(), Failure> {
    let without_ttl = changes.iter().filter(|change| change.implicit_lease().is_none());
    let mut ids: BTreeSet<_> = without_ttl.filter_map(KeyChange::lease).collect();
    ids.retain(|id| local_ttl(session, *id).is_none());
    update(session, connection, ids).await.map(drop)
}

/// Regularly updates the leases that live on only one side.
pub(super) async fn sweep(session: &Session<'_>, connection: &Connection) -> Infallible {
    loop {
        let swept = async {
            let (mut ended, mut listed) = list(session, connection).await?;
            // First, since new leases may be refused until there is room for them.
            ended.retain(|id| !listed.contains(id));
            let in_use = update(session, connection, ended.clone()).await?;
            // The id of an orphan may be granted again.
            listed.retain(|id| local_ttl(session, *id).is_none_or(|ttl| ttl == forever()));
            update(session, connection, listed).await?;
            end_after_catching_up(session, connection, in_use).await?;
            keep_orphans(session, connection, ended).await
        };
        if let Err(failure) = swept.await {
            log::warn!("cannot compare the leases with those of the source: {failure} (retrying)");
        }
        sleep(SWEEP_INTERVAL).await;
    }
}

/// Also finds a lease that was granted again with another TTL.
pub(super) async fn update_all(session: &Session<'_>, connection: &Connection) -> Result<(), Failure> {
    let (mut ids, mut listed) = list(session, connection).await?;
    ids.append(&mut listed);
    let in_use = update(session, connection, ids.clone()).await?;
    end_after_catching_up(session, connection, in_use).await?;
    keep_orphans(session, connection, ids).await
}

/// What the source says about these leases, in any order.
pub(super) async fn look_up(
    connection: &Connection,
    ids: impl Iterator<Item = LeaseId>,
) -> Result<Vec<SourceLease>, Failure> {
    let ask = |id| async move {
        connection.call(CALL_TIMEOUT, connection.client.lease(id)).await.map(|ttl| (id, ttl))
    };
    stream::iter(ids).map(ask).buffer_unordered(LOOKUPS_MAX).try_collect().await
}

/// etcd can forget a lease and keep its keys for ever; 3.4 does so with negative ids when it restarts. A promotion would delete
/// the keys of an ended lease, so such a lease gets the longest TTL. A VaultDB deletes them in parts, but always does.
async fn keep_orphans(
    session: &Session<'_>,
    connection: &Connection,
    mut ids: BTreeSet<LeaseId>,
) -> Result<(), Failure> {
    let is_orphan = |id: &LeaseId| local_ttl(session, *id).is_none() && has_keys(session, *id);
    ids.retain(is_orphan);
    if ids.is_empty() || connection.first_head.is_vaultdb {
        return Ok(());
    }
    // etcd ends a lease and deletes its keys in one step, so this revision has the deletes if there are any.
    session.standby.catch_up(connection.head().await?.revision).await?;
    let orphans: Vec<_> = ids.into_iter().filter(is_orphan).map(|id| (id, Some(forever()))).collect();
    for leases in orphans.chunks(LEASE_UPDATES_MAX) {
        session.propose(FollowStep::SetLeases(leases.to_vec())).await?;
        log::warn!("the source has lost the lease {} but keeps its keys: they will not expire", leases[0].0);
    }
    Ok(())
}

/// The local leases, and those of the source.
async fn list(
    session: &Session<'_>,
    connection: &Connection,
) -> Result<(BTreeSet<LeaseId>, BTreeSet<LeaseId>), Failure> {
    let mut local = BTreeSet::new();
    loop {
        // In pages, because log entries wait while the leases are read.
        let (count, after) = (local.len(), local.last().copied());
        local.extend(
            session
                .standby
                .replica
                .store()
                .leases()
                .after(after)
                .take(LEASE_UPDATES_MAX)
                .map(|it| it.terms.id),
        );
        if local.len() == count {
            break;
        }
        yield_now().await;
    }
    Ok((local, connection.call(STEP_TIMEOUT, connection.client.leases()).await?.into_iter().collect()))
}

/// Takes over what the source says about these leases. Returns those that have ended there but still have keys here, which stay.
async fn update(
    session: &Session<'_>,
    connection: &Connection,
    ids: BTreeSet<LeaseId>,
) -> Result<Vec<LeaseId>, Failure> {
    let mut in_use = Vec::new();
    // No question is open while an entry is replicated: its time limit would pass.
    for ids in Vec::from_iter(ids).chunks(LEASE_UPDATES_MAX) {
        let mut leases = look_up(connection, ids.iter().copied()).await?;
        let ended_with_keys = leases.extract_if(.., |(id, ttl)| ttl.is_none() && has_keys(session, *id));
        in_use.extend(ended_with_keys.map(|(id, _)| id));
        leases.retain(|(id, ttl)| match ttl {
            Some(_) => local_ttl(session, *id) != *ttl,
            None => session.standby.replica.store().leases().get(*id).is_some(),
        });
        set_leases(session, leases).await?;
    }
    Ok(in_use)
}

/// Ends the leases that still have keys once this cluster has caught up. The source is then deleting these keys in parts, or has lost
/// their lease.
async fn end_after_catching_up(
    session: &Session<'_>,
    connection: &Connection,
    mut ids: Vec<LeaseId>,
) -> Result<(), Failure> {
    let is_alive = |id: &LeaseId| local_ttl(session, *id).is_some_and(|ttl| ttl != forever());
    ids.retain(is_alive);
    if ids.is_empty() {
        return Ok(());
    }
    session.standby.catch_up(connection.head().await?.revision).await?;
    ids.retain(is_alive);
    for ids in ids.chunks(LEASE_UPDATES_MAX) {
        // A client may have granted one of the ids again meanwhile.
        let mut leases = look_up(connection, ids.iter().copied()).await?;
        leases.retain(|(_, ttl)| ttl.is_none());
        set_leases(session, leases).await?;
    }
    Ok(())
}

async fn set_leases(session: &Session<'_>, leases: Vec<SourceLease>) -> Result<(), Failure> {
    if leases.is_empty() {
        return Ok(());
    }
    session.propose(FollowStep::SetLeases(leases)).await
}

fn forever() -> Ttl {
    Ttl::covering(Duration::from_secs(TTL_SECONDS_MAX))
}

fn has_keys(session: &Session<'_>, id: LeaseId) -> bool {
    session.standby.replica.store().leases().key_count(id) > 0
}

/// `None` if the lease is unknown or has ended.
fn local_ttl(session: &Session<'_>, id: LeaseId) -> Option<Ttl> {
    session
        .standby
        .replica
        .store()
        .leases()
        .get(id)
        .filter(|lease| !lease.is_ending())
        .map(|lease| lease.terms.ttl)
}
