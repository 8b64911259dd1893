//! Starts, promotes and stops the following of another cluster, for all front ends. Each works on any node.
//!
//! Invariant: a status, a stop and a forced promotion need neither the source nor the actor that talks to it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::{Handler, Message};
use tokio::time::timeout_at;
use vaultdb_kv::follow::{Credentials, FollowOutcome, FollowState, FollowStep, Following, Phase, Source};
use vaultdb_kv::limits::BUMP_REVISION_MAX;
use vaultdb_kv::{
    revision_clock, unix_ms, ApplyResult, Command, Consistency, ReadError, Revision, Tokens, WriteError,
};

use super::tokens;
pub use crate::follow_actor::cluster_number;
use crate::follow_actor::{
    CheckCredentials, FollowActor, InspectSource, Promoted, Scope, TakeCredentials, Verified, VerifyCopy,
};
use crate::handle::WorkerHandle;
use crate::replica::Replica;
pub use crate::source::interface::{
    Connector, SourceClient, SourceCredentials, SourceError, SourceEvent, SourceFuture, SourceHead,
    SourcePage, SourceStream, WatchPart,
};
pub use crate::source::status::{FollowError, FollowStatus, Promotion, WRITER_PERIOD, WRITER_PERIOD_MAX};

/// As far as this node knows.
pub fn status(worker: &WorkerHandle) -> FollowStatus {
    worker.state().follow_status()
}

/// The ids of the clusters that this one follows, directly or through others.
pub fn upstream(worker: &WorkerHandle) -> Vec<u64> {
    let state = worker.state();
    let Some(follow) = state.store().map(|store| store.follow()) else { return Vec::new() };
    follow
        .following
        .as_ref()
        .map(|following| state.source_contact.upstream(&following.source))
        .unwrap_or_default()
}

/// Returns before the first copy. With the same source again, it resumes with these URLs and credentials.
///
/// `with_credentials` also takes the tokens, users and roles of the source. Only an admin may ask for that, since the source decides
/// who is an admin here.
pub async fn start(
    worker: &WorkerHandle,
    urls: Vec<String>,
    credentials: Credentials,
    with_credentials: bool,
    deadline: Instant,
) -> Result<FollowStatus, FollowError> {
    let source = Source { urls, credentials, ..Source::default() };
    check_source(&source)?;
    let (replica, state) = current(worker, deadline).await?;
    if with_credentials {
        tokens::require_security(worker.state(), "tokens and users of a source")?;
    }
    check_taking(&state, &replica.tokens(), with_credentials)?;
    let late = FollowError::SourceUnavailable { reason: format!("{source}: no response in time") };
    let head = ask(worker, InspectSource(source.clone()), deadline, late.clone()).await?;
    let source = Source { cluster_id: head.cluster_id, upstream: head.upstream, ..source };
    check_source(&source)?;
    let source_revision = head.revision;
    let step = if with_credentials {
        ask(worker, CheckCredentials(source.clone()), deadline, late).await?;
        FollowStep::StartWithCredentials { source, source_revision, has_passwords: head.is_vaultdb }
    } else {
        FollowStep::Start { source, source_revision }
    };
    propose(worker, state.epoch, step, deadline).await?;
    Ok(status(worker))
}

/// Makes the cluster take writes. Without `force`, only if the source has the same keys, and no client has written to it for longer
/// than `writer_period`.
pub async fn promote(
    worker: &WorkerHandle,
    force: bool,
    writer_period: Duration,
    deadline: Instant,
) -> Result<Promotion, FollowError> {
    let (replica, state) = current(worker, deadline).await?;
    let source = following(&state)?.source.clone();
    state.check_readable().map_err(|refusal| conflict(refusal.to_string()))?;
    let promotion = match force {
        true => promote_by_force(worker, &**replica, &state, deadline).await?,
        false => promote_verified(worker, &**replica, &state, writer_period, deadline).await?,
    };
    let source_revision = promotion.source_revision.unwrap_or(promotion.followed_revision);
    // The promotion holds even if the actor is down.
    drop(worker.registry().follow.post(Promoted { source, source_revision, revision: promotion.revision }));
    Ok(promotion)
}

/// Before the first copy is complete, this leaves an empty cluster that takes writes. Later the keys stay read-only.
pub async fn stop(worker: &WorkerHandle, deadline: Instant) -> Result<FollowStatus, FollowError> {
    let (_, state) = current(worker, deadline).await?;
    following(&state)?;
    if state.phase() != Phase::Stopped {
        propose(worker, state.epoch, FollowStep::Stop, deadline).await?;
    }
    Ok(status(worker))
}

async fn promote_verified(
    worker: &WorkerHandle,
    replica: &dyn Replica,
    state: &FollowState,
    writer_period: Duration,
    deadline: Instant,
) -> Result<Promotion, FollowError> {
    let (Following { source, pause, .. }, epoch) = (following(state)?, state.epoch);
    if pause.is_some() {
        return Err(conflict(format!(
            "following is {}: resume it with `vaultdb follow start`, or promote with --force",
            state.phase()
        )));
    }
    if state.taken().is_some() {
        let late = conflict("taking the credentials of the source did not end in time: try again");
        ask(worker, TakeCredentials { source: source.clone(), epoch }, deadline, late).await?;
    }
    let verify = |scope| {
        let late =
            "waiting for the source's writers, catching up and comparing the keys did not end in time: ask \
                    this node again to continue";
        ask(worker, VerifyCopy { source: source.clone(), epoch, scope }, deadline, conflict(late))
    };
    let mut verified = verify(Scope::All { writer_period }).await?;
    loop {
        let Verified { revision, keys } = verified;
        match propose(worker, epoch, FollowStep::Promote { after: revision }, deadline).await {
            // A later revision of the source came first, probably with an expiry. The deadline ends the attempts.
            Err(FollowError::Conflict { .. }) => verified = verify(Scope::After(revision)).await?,
            promoted => {
                return promoted.map(|_| Promotion {
                    revision,
                    followed_revision: revision,
                    source_revision: Some(revision),
                    lag: Some(Duration::ZERO),
                    compared_keys: Some(keys),
                    leases: replica.store().leases().count() as u64,
                })
            }
        }
    }
}

async fn promote_by_force(
    worker: &WorkerHandle,
    replica: &dyn Replica,
    state: &FollowState,
    deadline: Instant,
) -> Result<Promotion, FollowError> {
    let before = status(worker);
    let source_revision = before.source_revision.max(state.staging().map(|staging| staging.revision));
    let revision = first_unused(source_revision.unwrap_or(before.revision), unix_ms())?;
    // Revisions may have been applied until the last moment.
    let FollowOutcome::Forced { after } =
        propose(worker, state.epoch, FollowStep::ForcePromote { revision }, deadline).await?
    else {
        return Err(WriteError::unknown("unexpected result of a forced promotion").into());
    };
    Ok(Promotion {
        revision,
        followed_revision: after,
        source_revision: source_revision.map(|known| known.max(after)),
        lag: before.lag,
        compared_keys: None,
        leases: replica.store().leases().count() as u64,
    })
}

/// Returns a revision that the source cannot have reached (ADR 24).
fn first_unused(known: Revision, now_ms: u64) -> Result<Revision, FollowError> {
    let by_clock = revision_clock::at(known, now_ms);
    // A failover must work even if the source has outrun the short clock.
    let revision = if known < by_clock { by_clock } else { revision_clock::long(now_ms) };
    match known < revision && revision < BUMP_REVISION_MAX {
        true => Ok(revision),
        false => Err(conflict(format!(
            "this node's clock gives revision {revision}, which must be between {known} and {BUMP_REVISION_MAX}: set \
             the clock"
        ))),
    }
}

fn check_source(source: &Source) -> Result<(), FollowError> {
    source.check().map_err(|bad| FollowError::BadSource { reason: bad.to_string() })?;
    match source.urls.iter().any(|url| url.contains('@')) {
        // Every client is shown the URLs.
        true => Err(FollowError::BadSource { reason: "a URL must not contain a user or a password".into() }),
        false => Ok(()),
    }
}

fn check_taking(state: &FollowState, local: &Tokens, with_credentials: bool) -> Result<(), FollowError> {
    let [_, users, roles] = local.counts();
    match (state.taken(), with_credentials) {
        // Otherwise an operator could name a source that makes them an admin.
        (Some(_), false) => Err(conflict(
            "this cluster takes the credentials of its source until it is promoted: give --with-credentials, as an admin",
        )),
        (None, true) if users + roles > 0 => Err(conflict(
            "this cluster has users or roles of its own, which those of the source would replace: delete them first",
        )),
        _ => Ok(()),
    }
}

fn conflict(reason: impl Into<String>) -> FollowError {
    FollowError::Conflict { reason: reason.into() }
}

fn following(state: &FollowState) -> Result<&Following, FollowError> {
    state.following.as_ref().ok_or_else(|| conflict("this cluster follows no other, and takes writes"))
}

async fn current(
    worker: &WorkerHandle,
    deadline: Instant,
) -> Result<(&Arc<dyn Replica>, Arc<FollowState>), ReadError> {
    let replica = worker.state().replica_with_history(deadline).await?;
    worker.local_read_barrier(Consistency::Linearizable.into(), deadline).await?;
    Ok((replica, replica.store().follow()))
}

async fn ask<M, T>(
    worker: &WorkerHandle,
    message: M,
    deadline: Instant,
    late: FollowError,
) -> Result<T, FollowError>
where
    M: Message<Result = Result<T, FollowError>> + Send + Unpin + 'static,
    T: Send + 'static,
    FollowActor: Handler<M>,
{
    let registry = worker.registry();
    let request =
        registry.request(&registry.follow, message, deadline).await.ok_or(ReadError::Unavailable)?;
    timeout_at(deadline.into(), request).await.map_err(|_| late)?.map_err(|_| ReadError::Unavailable)?
}

/// Also waits until this node's status shows the change.
async fn propose(
    worker: &WorkerHandle,
    epoch: u64,
    step: FollowStep,
    deadline: Instant,
) -> Result<FollowOutcome, FollowError> {
    let mut applied = worker.state().replica().ok_or(WriteError::Unavailable)?.subscribe_applied();
    let committed = worker.submit(Command::follow(epoch, step), deadline).await?;
    match committed.applied.result {
        ApplyResult::Follow(done @ (FollowOutcome::Done | FollowOutcome::Forced { .. })) => {
            drop(
                timeout_at(deadline.into(), applied.wait_for(|index| *index >= committed.log_id.index)).await,
            );
            Ok(done)
        }
        ApplyResult::Follow(refused) => Err(conflict(refused.to_string())),
        other => Err(WriteError::unknown(format!("unexpected result of following: {other:?}")).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_never_repeats_a_revision() {
        assert_eq!(first_unused(4_999, 5), Ok(5_000));
        assert!(first_unused(5_000, 5).is_err() && first_unused(5_000, u64::MAX).is_err());
    }
}
