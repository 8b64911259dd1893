//! Tells the writes of the source's clients from the expiry of its leases, which goes on after all clients have stopped.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use vaultdb_kv::{Interest, LeaseId, Revision};
use vaultdb_storage::{History, ReadFailure};

use super::connection::Connection;
use super::failure::{quoted, Failure};
use super::leases;
use super::standby::Standby;

/// The revisions from the latest one back to the first that cannot be an expiry.
#[derive(Default)]
struct Tail {
    write: Option<Revision>,
    /// The leases whose keys the later revisions have deleted, each with the last of those revisions.
    emptied: BTreeMap<LeaseId, Revision>,
}

/// The last of these revisions that a client has written, or whose events are unknown. This node has applied them.
pub(super) async fn last_write(
    standby: &Standby,
    connection: &Connection,
    revisions: RangeInclusive<Revision>,
) -> Result<Option<Revision>, Failure> {
    if revisions.is_empty() {
        return Ok(None);
    }
    let copied_at = standby.replica.follow().copied_at;
    let Tail { write, emptied } =
        standby.read(move |history| read_tail(history, revisions, copied_at)).await?;
    let leases = leases::look_up(connection, emptied.keys().copied()).await?;
    // While a lease lives, only a client deletes its keys.
    let deletes = leases.into_iter().filter(|(_, ttl)| ttl.is_some()).map(|(id, _)| emptied[&id]);
    Ok(deletes.max().max(write))
}

/// Names a key that the revision has changed, which helps to find its writer.
pub(super) async fn describe(standby: &Standby, revision: Revision) -> String {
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
