//! Examines the source for an operator: before a start, whether it can be followed; before a promotion, whether this cluster has
//! all that it has, and whether its clients have stopped writing.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::time::{sleep, sleep_until};
use vaultdb_kv::follow::{FollowOutcome, Pause, Source};
use vaultdb_kv::{Interest, KeyBounds, LeaseId, Revision};
use vaultdb_storage::{History, ReadFailure};

use super::audit::Audit;
use super::connection::{check_not_behind, Connection};
use super::failure::{quoted, Failure};
use super::leases;
use super::session::Session;
use super::standby::Standby;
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
    let (position, state) = (standby.replica.store().revision(), standby.replica.store().follow());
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
        let position = standby.replica.store().revision();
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
    let written = last_write(standby, connection, old + 1..=latest).await?.unwrap_or(old);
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
    let Some(written) = last_write(standby, connection, checked + 1..=head.revision).await? else {
        return Ok(head.revision);
    };
    let sign = describe_write(standby, written).await;
    Err(FollowError::Conflict {
        reason: format!("the source is still written to: {sign}. Stop its writers and try again"),
    })
}

/// Returns the reason.
async fn end_of_epoch(session: &Session<'_>) -> String {
    loop {
        let state = session.standby.replica.store().follow();
        match state.following.as_ref().and_then(|following| following.pause.as_ref()) {
            _ if state.epoch == session.epoch => sleep(POLL).await,
            Some(Pause::Halted { reason }) => return reason.clone(),
            Some(Pause::Stopped) | None => return FollowOutcome::Stale.to_string(),
        }
    }
}

/// The revisions from the latest one back to the first that cannot be an expiry.
#[derive(Default)]
struct Tail {
    write: Option<Revision>,
    /// The leases whose keys the later revisions have deleted, each with the last of those revisions.
    emptied: BTreeMap<LeaseId, Revision>,
}

/// Tells the writes of the source's clients from the expiry of its leases, which goes on after all clients have stopped.
/// Returns the last of these revisions that a client has written, or whose events are unknown. This node has applied them.
async fn last_write(
    standby: &Standby,
    connection: &Connection,
    revisions: RangeInclusive<Revision>,
) -> Result<Option<Revision>, Failure> {
    if revisions.is_empty() {
        return Ok(None);
    }
    let copied_at = standby.replica.store().follow().copied_at;
    let Tail { write, emptied } =
        standby.read(move |history| read_tail(history, revisions, copied_at)).await?;
    let leases = leases::look_up(connection, emptied.keys().copied()).await?;
    // While a lease lives, only a client deletes its keys.
    let deletes = leases.into_iter().filter(|(_, ttl)| ttl.is_some()).map(|(id, _)| emptied[&id]);
    Ok(deletes.max().max(write))
}

/// Names a key that the revision has changed, which helps to find its writer.
async fn describe_write(standby: &Standby, revision: Revision) -> String {
    let first_key = standby.read(move |history| {
        let mut key = None;
        history.survey(revision, |_, changed, _| {
            key.get_or_insert_with(|| quoted(changed));
        })?;
        Ok(key)
    });
    match first_key.await {
        Ok(Some(key)) => format!("its revision {revision} changes the key {key}"),
        Ok(None) | Err(_) => format!("it has reached revision {revision}"),
    }
}

fn read_tail(
    history: &History<'_>,
    revisions: RangeInclusive<Revision>,
    copied_at: Revision,
) -> Result<Tail, ReadFailure> {
    let (mut tail, unknown_until) = (Tail::default(), copied_at.max(history.span().oldest.saturating_sub(1)));
    for revision in revisions.rev() {
        let mut is_write = revision <= unknown_until;
        if !is_write {
            let interest = |_: &[u8], is_put| if is_put { Interest::Event } else { Interest::EventAndBefore };
            history.visit_events(revision, 0..u32::MAX, interest, |event| {
                let lease = event.before.and_then(|deleted| deleted.lease);
                if let Some(id) = lease {
                    tail.emptied.entry(id).or_insert(revision);
                }
                is_write = lease.is_none();
                !is_write
            })?;
        }
        if is_write {
            tail.write = Some(revision);
            break;
        }
    }
    Ok(tail)
}
