//! Examines the source for an operator: before a start, whether it can be followed; before a promotion, whether this cluster has
//! all that it has, and whether its clients have stopped writing.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::time::{sleep, sleep_until};
use vaultdb_kv::follow::{FollowOutcome, Pause, Source};
use vaultdb_kv::{KeyBounds, Revision};

use super::audit::Audit;
use super::connection::{check_not_behind, Connection};
use super::failure::Failure;
use super::session::Session;
use super::standby::Standby;
use super::{leases, writers};
use crate::source::interface::SourceHead;
use crate::source::status::FollowError;

/// A writer may be this much later than its period.
const WRITER_DELAY_MAX: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(100);

/// This cluster has the keys and leases that the source has at `revision`. That was its latest one, and only leases still end there.
#[derive(Clone, Copy)]
pub(crate) struct Verified {
    pub revision: Revision,
    pub keys: u64,
}

#[derive(Clone, Copy)]
pub(crate) enum Scope {
    /// Finds every client that writes at least once in this period.
    All { writer_period: Duration },
    /// Only the revisions after one that was just verified.
    After(Revision),
}

/// Asks all members. Some may be down, but none may refuse or belong to another cluster.
pub(super) async fn inspect(standby: &Standby, source: &Source) -> Result<SourceHead, FollowError> {
    let (position, state) = (standby.replica.revision(), standby.replica.follow());
    let open = |url| Connection::open(&*standby.connector, url, &source.credentials);
    let (mut members, mut failures) = (Vec::new(), Vec::new());
    for opened in join_all(source.urls.iter().map(String::as_str).map(open)).await {
        match opened {
            Ok(member) => members.push(member),
            Err(refused @ Failure::Refused(_)) => return Err(refused.into()),
            Err(failure) => failures.push(failure.to_string()),
        }
    }
    let Some(Connection { url, first_head: head, .. }) = members.first() else {
        return Err(FollowError::SourceUnavailable { reason: failures.join("; ") });
    };
    if let Some(other) = members.iter().find(|other| other.first_head.cluster_id != head.cluster_id) {
        return Err(FollowError::BadSource {
            reason: format!("{url} and {} belong to different clusters", other.url),
        });
    }
    if let Some(reason) = standby.find_loop(head) {
        return Err(FollowError::BadSource { reason });
    }
    if state.following.as_ref().is_some_and(|known| known.source.cluster_id == head.cluster_id) {
        check_not_behind(head, position)?;
    }
    Ok(head.clone())
}

pub(super) async fn verify(
    session: &Session<'_>,
    audit: &Audit,
    scope: Scope,
) -> Result<Verified, FollowError> {
    let verified = async {
        let standby = session.standby;
        let position = standby.replica.revision();
        let connection = standby.dial(session.source, &Cell::new(0)).await?;
        check_not_behind(&connection.first_head, position)?;
        let checked = match scope {
            Scope::All { writer_period } => verify_all(session, &connection, audit, writer_period).await?,
            Scope::After(revision) => revision,
        };
        let revision = check_unwritten(standby, &connection, checked).await?;
        let keys = standby.read(move |history| history.count(&KeyBounds::default(), revision)).await?;
        Ok::<_, FollowError>(Verified { revision, keys })
    };
    tokio::select! {
        verified = verified => verified,
        reason = end_of_epoch(session) => Err(FollowError::Conflict { reason }),
    }
}

/// Returns the revision up to which no client has written since the call.
async fn verify_all(
    session: &Session<'_>,
    connection: &Connection,
    audit: &Audit,
    writer_period: Duration,
) -> Result<Revision, FollowError> {
    let (standby, checked) = (session.standby, Cell::new(connection.first_head.revision));
    let quiet_at = end_of_silence(standby, connection, writer_period + WRITER_DELAY_MAX).await?;
    let compare = async {
        audit.finish(session.epoch).await?;
        sleep_until(quiet_at.into()).await;
        // Last, because grants have no events.
        Ok::<_, FollowError>(leases::update_all(session, connection).await?)
    };
    tokio::select! {
        Err(written) = watch_writers(standby, connection, &checked) => Err(written),
        compared = compare => compared.map(|()| checked.get()),
    }
}

/// When the source will have gone without a client's write for `silence`. What it wrote before this node listened counts as new.
async fn end_of_silence(
    standby: &Standby,
    connection: &Connection,
    silence: Duration,
) -> Result<Instant, Failure> {
    let (latest, now) = (connection.first_head.revision, Instant::now());
    standby.arrivals.borrow_mut().note(latest, now);
    let old = standby.arrivals.borrow().older_than(silence, now).unwrap_or(latest);
    standby.catch_up(latest).await?;
    let written = writers::last_write(standby, connection, old + 1..=latest).await?.unwrap_or(old);
    Ok(standby.arrivals.borrow().heard(written).unwrap_or(now) + silence)
}

async fn watch_writers(
    standby: &Standby,
    connection: &Connection,
    checked: &Cell<Revision>,
) -> Result<Infallible, FollowError> {
    loop {
        sleep(POLL).await;
        checked.set(check_unwritten(standby, connection, checked.get()).await?);
    }
}

/// Catches up with the source, and returns its revision unless a client has written after `checked`.
async fn check_unwritten(
    standby: &Standby,
    connection: &Connection,
    checked: Revision,
) -> Result<Revision, FollowError> {
    let head = connection.head().await?;
    check_not_behind(&head, checked)?;
    standby.catch_up(head.revision).await?;
    let Some(written) = writers::last_write(standby, connection, checked + 1..=head.revision).await? else {
        return Ok(head.revision);
    };
    let sign = writers::describe(standby, written).await;
    Err(FollowError::Conflict {
        reason: format!("the source is still written to: {sign}. Stop its writers and try again"),
    })
}

/// Returns the reason.
async fn end_of_epoch(session: &Session<'_>) -> String {
    loop {
        let state = session.standby.replica.follow();
        match state.following.as_ref().and_then(|following| following.pause.as_ref()) {
            _ if state.epoch == session.epoch => sleep(POLL).await,
            Some(Pause::Halted { reason }) => return reason.clone(),
            Some(Pause::Stopped) | None => return FollowOutcome::Stale.to_string(),
        }
    }
}
