//! Keeps the leases equal to those of the source. Watches show neither grants nor the end of a lease without keys.
//!
//! Invariant: while the cluster follows, a known lease that has keys does not end. The source may have given the keys another lease in
//! a write that has not arrived, and a forced promotion must not delete them.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use futures::{stream, StreamExt, TryStreamExt};
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};
use vaultdb_kv::follow::{FollowStep, KeyChange, SourceLease};
use vaultdb_kv::limits::{LEASE_UPDATES_MAX, TTL_SECONDS_MAX};
use vaultdb_kv::{LeaseId, Ttl};

use super::connection::{Connection, CALL_TIMEOUT};
use super::failure::Failure;
use super::session::Session;
use super::standby::STEP_TIMEOUT;

/// A forced promotion loses the leases without keys that were granted since the last sweep.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// A sweep waits this long for the cluster to catch up with an etcd.
const ORPHAN_WAIT_MAX: Duration = Duration::from_secs(2);
/// The limit for concurrent lookups at the source.
const LOOKUPS_MAX: usize = 64;

/// Adds the unknown leases of these changes, before the changes are proposed. An implicit lease comes with its first event, so the source
/// is not asked for it.
pub(super) async fn add_new(
    session: &Session<'_>,
    connection: &Connection,
    changes: &[KeyChange],
) -> Result<(), Failure> {
    let without_ttl = changes.iter().filter(|change| change.implicit_lease().is_none());
    let mut ids: BTreeSet<_> = without_ttl.filter_map(KeyChange::lease).collect();
    ids.retain(|id| local_ttl(session, *id).is_none());
    update(session, connection, ids).await?;
    Ok(())
}

/// Regularly updates the leases that exist only here or only at the source.
pub(super) async fn sweep(session: &Session<'_>, connection: &Connection) -> Infallible {
    loop {
        let swept = async {
            let (mut ended, mut listed) = list(session, connection).await?;
            // Ended leases go first, because new leases may be refused until there is room for them.
            ended.retain(|id| !listed.contains(id));
            let ended_with_keys = update(session, connection, ended).await?;
            // The id of an orphan may be granted again.
            listed.retain(|id| local_ttl(session, *id).is_none_or(|ttl| ttl == forever()));
            update(session, connection, listed).await?;
            // A cluster that lags must go on comparing its leases, so the orphans may have to wait for a later sweep.
            timeout(ORPHAN_WAIT_MAX, keep_orphans(session, connection, ended_with_keys))
                .await
                .unwrap_or(Ok(()))
        };
        if let Err(failure) = swept.await {
            log::warn!("cannot compare the leases with those of the source: {failure} (retrying)");
        }
        sleep(SWEEP_INTERVAL).await;
    }
}

/// Prepares a promotion without force. Unlike the sweep, this finds a lease that was granted again with another TTL, and ends leases
/// that have keys.
pub(super) async fn update_all(session: &Session<'_>, connection: &Connection) -> Result<(), Failure> {
    let (mut ids, mut listed) = list(session, connection).await?;
    ids.append(&mut listed);
    let mut ended = update(session, connection, ids).await?;
    keep_orphans(session, connection, ended.clone()).await?;
    ended.retain(|id| !is_orphan(session, *id));
    if !ended.is_empty() {
        // Any key that is left after this belongs to a large lease, which a VaultDB ends in parts. The promoted cluster finishes that.
        catch_up(session, connection).await?;
    }
    set_all(session, ended, None).await
}

/// Returns what the source says about these leases, in any order.
pub(super) async fn look_up(
    connection: &Connection,
    ids: impl Iterator<Item = LeaseId>,
) -> Result<Vec<SourceLease>, Failure> {
    let ask = |id| async move {
        connection.call(CALL_TIMEOUT, connection.client.lease(id)).await.map(|ttl| (id, ttl))
    };
    stream::iter(ids).map(ask).buffer_unordered(LOOKUPS_MAX).try_collect().await
}

/// Gives the longest TTL to orphans: leases that have ended at the source, although their keys remain there.
///
/// etcd can forget a lease and keep its keys for ever; 3.4 does so with negative ids when it restarts. The keys must not expire after a
/// promotion either.
async fn keep_orphans(
    session: &Session<'_>,
    connection: &Connection,
    mut ended: Vec<LeaseId>,
) -> Result<(), Failure> {
    ended.retain(|id| !is_orphan(session, *id));
    if ended.is_empty() || connection.first_head.is_vaultdb {
        return Ok(());
    }
    // etcd ends a lease and deletes its keys in one step, so this brings the deletes if there are any.
    catch_up(session, connection).await?;
    ended.retain(|id| has_keys(session, *id));
    if let Some(first) = ended.first() {
        log::warn!("the source has lost the lease {first} but keeps its keys: they will not expire");
    }
    set_all(session, ended, Some(forever())).await
}

/// Waits until this cluster has all that the source has written by now.
async fn catch_up(session: &Session<'_>, connection: &Connection) -> Result<(), Failure> {
    session.standby.catch_up(connection.head().await?.revision).await
}

async fn set_all(session: &Session<'_>, ids: Vec<LeaseId>, ttl: Option<Ttl>) -> Result<(), Failure> {
    for ids in ids.chunks(LEASE_UPDATES_MAX) {
        session.propose(FollowStep::SetLeases(ids.iter().map(|id| (*id, ttl)).collect())).await?;
    }
    Ok(())
}

/// Returns the ids of the local leases, and those of the source's leases.
async fn list(
    session: &Session<'_>,
    connection: &Connection,
) -> Result<(BTreeSet<LeaseId>, BTreeSet<LeaseId>), Failure> {
    let mut local = BTreeSet::new();
    loop {
        // The leases are read in pages, because log entries may have to wait meanwhile.
        let count = local.len();
        let after = local.last().copied();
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

/// Takes over what the source says about these leases. Those that have ended there but still have keys here stay as they
/// are, and are returned.
async fn update(
    session: &Session<'_>,
    connection: &Connection,
    ids: BTreeSet<LeaseId>,
) -> Result<Vec<LeaseId>, Failure> {
    let mut ended_with_keys = Vec::new();
    // The lookups of a chunk end before its entry is proposed. An open lookup would time out while the entry is replicated.
    for ids in Vec::from_iter(ids).chunks(LEASE_UPDATES_MAX) {
        let mut leases = look_up(connection, ids.iter().copied()).await?;
        let in_use = leases.extract_if(.., |(id, ttl)| ttl.is_none() && has_keys(session, *id));
        ended_with_keys.extend(in_use.map(|(id, _)| id));
        leases.retain(|(id, ttl)| match ttl {
            Some(_) => local_ttl(session, *id) != *ttl,
            None => session.standby.replica.store().leases().get(*id).is_some(),
        });
        if !leases.is_empty() {
            session.propose(FollowStep::SetLeases(leases)).await?;
        }
    }
    Ok(ended_with_keys)
}

fn forever() -> Ttl {
    Ttl::covering(Duration::from_secs(TTL_SECONDS_MAX))
}

fn is_orphan(session: &Session<'_>, id: LeaseId) -> bool {
    local_ttl(session, id) == Some(forever())
}

fn has_keys(session: &Session<'_>, id: LeaseId) -> bool {
    session.standby.replica.store().leases().key_count(id) > 0
}

/// Returns the TTL of a local lease, or `None` if the lease is unknown or has ended.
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
