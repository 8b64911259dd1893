//! Examines the source for an operator: before a start, whether it can be followed; before a promotion, whether this cluster has
//! all that it has.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

use futures::future::{join_all, try_join};
use futures::FutureExt;
use tokio::time::sleep;
use vaultdb_kv::follow::Source;
use vaultdb_kv::{Key, ReadError, Revision};

use super::comparison::{Comparison, Revisions};
use super::connection::{check_not_behind, Connection};
use super::failure::{quoted, Failure};
use super::leases;
use super::session::Session;
use super::standby::{Standby, STEP_TIMEOUT};
use crate::source::interface::SourceHead;
use crate::source::status::FollowError;

/// A source whose revision has not changed for this time counts as no longer written to.
const STANDSTILL_MIN: Duration = Duration::from_secs(1);
const STANDSTILL_POLL: Duration = Duration::from_millis(100);

/// This cluster and the source have the same keys and leases at `revision`, which is still that of the source.
pub(crate) struct Verified {
    pub revision: Revision,
    pub keys: u64,
}

/// How far the copy was found equal to the source. One request may be too short for all keys, so the next goes on from here.
#[derive(Default)]
pub(super) struct Compared {
    epoch: u64,
    revision: Revision,
    last_key: Option<Key>,
    keys: u64,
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

pub(super) async fn verify(session: &Session<'_>, compared: &mut Compared) -> Result<Verified, FollowError> {
    let Session { standby, source, .. } = session;
    let position = standby.replica.revision();
    let connection = standby.dial(source, &Cell::new(0)).await?;
    check_not_behind(&connection.first_head, position)?;
    let (epoch, revision) = (session.epoch, connection.first_head.revision);
    if (compared.epoch, compared.revision) != (epoch, revision) {
        *compared = Compared { epoch, revision, ..Compared::default() };
    }
    tokio::select! {
        Err(moved) = watch_standstill(&connection) => return Err(moved),
        equal = try_join(compare(session, &connection, compared), sleep(STANDSTILL_MIN).map(Ok)) => equal?,
    };
    check_standstill(&connection).await?;
    Ok(Verified { revision, keys: compared.keys })
}

async fn watch_standstill(connection: &Connection) -> Result<Infallible, FollowError> {
    loop {
        sleep(STANDSTILL_POLL).await;
        check_standstill(connection).await?;
    }
}

async fn check_standstill(connection: &Connection) -> Result<(), FollowError> {
    let (before, now) = (connection.first_head.revision, connection.head().await?.revision);
    match now == before {
        true => Ok(()),
        false => Err(FollowError::Conflict {
            reason: format!(
                "the source is still written to: its revision went from {before} to {now}. Stop its writers and try \
                 again; leases that expire there count as writes"
            ),
        }),
    }
}

async fn compare(
    session: &Session<'_>,
    connection: &Connection,
    compared: &mut Compared,
) -> Result<(), FollowError> {
    let (standby, revision) = (session.standby, connection.first_head.revision);
    catch_up(standby, revision).await?;
    let keys = async {
        let revisions = Revisions { local: revision, source: revision };
        let mut comparison =
            Comparison::begin(standby, connection, revisions, compared.last_key.as_ref(), STEP_TIMEOUT)
                .await?;
        while let Some(stretch) = comparison.next().await? {
            if let Some(change) = stretch.changes.first() {
                let key = quoted(change.key.as_bytes());
                return Err(Failure::restored(&format!(
                    "at revision {revision} its key {key} differs from the copy"
                )));
            }
            (compared.last_key, compared.keys) = (stretch.last_key, compared.keys + stretch.source_keys);
        }
        Ok(())
    };
    try_join(keys, leases::update_all(session, connection)).await?;
    Ok(())
}

/// Fails while a problem keeps the leader from going on.
async fn catch_up(standby: &Standby, revision: Revision) -> Result<(), FollowError> {
    let mut applied = standby.replica.subscribe_applied();
    while standby.replica.revision() < revision {
        let status =
            standby.state.source_contact.status(&standby.replica.follow(), standby.replica.revision());
        if let Some(problem) = status.problem {
            return Err(FollowError::Conflict { reason: format!("this cluster cannot catch up: {problem}") });
        }
        applied.changed().await.map_err(|_| ReadError::Unavailable)?;
    }
    Ok(())
}
