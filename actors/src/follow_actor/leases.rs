//! Keeps the leases equal to those of the source. Watches show neither grants nor the end of a lease without keys.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use futures::{stream, StreamExt, TryStreamExt};
use tokio::task::yield_now;
use tokio::time::sleep;
use vaultdb_kv::follow::{FollowStep, KeyChange, SourceLease};
use vaultdb_kv::limits::LEASE_UPDATES_MAX;
use vaultdb_kv::{LeaseId, Ttl};

use super::connection::{Connection, CALL_TIMEOUT};
use super::failure::Failure;
use super::session::Session;
use super::standby::STEP_TIMEOUT;

/// A forced promotion loses the leases without keys that were granted since the last sweep.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Questions to the source at once.
const LOOKUPS_MAX: usize = 64;

/// Called before the changes are proposed.
pub(super) async fn add_new(
    session: &Session<'_>,
    connection: &Connection,
    changes: &[KeyChange],
) -> Result<(), Failure> {
    let mut ids: BTreeSet<_> = changes.iter().filter_map(KeyChange::lease).collect();
    ids.retain(|id| local_ttl(session, *id).is_none());
    update(session, connection, ids).await
}

/// Regularly updates the leases that live on only one side.
pub(super) async fn sweep(session: &Session<'_>, connection: &Connection) -> Infallible {
    loop {
        let swept = async {
            let (mut ended, mut listed) = list(session, connection).await?;
            // First, since new leases may be refused until there is room for them.
            ended.retain(|id| !listed.contains(id));
            update(session, connection, ended).await?;
            listed.retain(|id| local_ttl(session, *id).is_none());
            update(session, connection, listed).await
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
    update(session, connection, ids).await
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
            session.standby.replica.leases().after(after).take(LEASE_UPDATES_MAX).map(|it| it.terms.id),
        );
        if local.len() == count {
            break;
        }
        yield_now().await;
    }
    Ok((local, connection.call(STEP_TIMEOUT, connection.client.leases()).await?.into_iter().collect()))
}

async fn update(
    session: &Session<'_>,
    connection: &Connection,
    ids: BTreeSet<LeaseId>,
) -> Result<(), Failure> {
    let look_up = |id| async move {
        connection.call(CALL_TIMEOUT, connection.client.lease(id)).await.map(|ttl| (id, ttl))
    };
    // No question is open while an entry is replicated: its time limit would pass.
    for ids in Vec::from_iter(ids).chunks(LEASE_UPDATES_MAX) {
        let answers = stream::iter(ids.iter().copied()).map(look_up).buffer_unordered(LOOKUPS_MAX);
        let mut leases: Vec<SourceLease> = answers.try_collect().await?;
        leases.retain(|(id, ttl)| match ttl {
            Some(_) => local_ttl(session, *id) != *ttl,
            None => session.standby.replica.leases().get(*id).is_some(),
        });
        if !leases.is_empty() {
            session.propose(FollowStep::SetLeases(leases)).await?;
        }
    }
    Ok(())
}

/// `None` if the lease is unknown or has ended.
fn local_ttl(session: &Session<'_>, id: LeaseId) -> Option<Ttl> {
    session.standby.replica.leases().get(id).filter(|lease| !lease.is_ending).map(|lease| lease.terms.ttl)
}
