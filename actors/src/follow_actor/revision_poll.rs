//! Asks the source for its revision: regularly, and at once when a read waits. One question at a time, which all reads share.
//!
//! It has a connection of its own, so that no answer waits behind a page or a large revision.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};
use vaultdb_kv::follow::Source;
use vaultdb_kv::Backoff;

use super::connection::{check_not_behind, Connection};
use super::failure::Failure;
use super::standby::Standby;
use crate::source::interface::SourceHead;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Reads wait during these pauses.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

pub(super) async fn poll_revision(standby: &Standby, source: &Source) -> Infallible {
    let contact = &standby.state.source_contact;
    let mut connection = None;
    let turn = Cell::new(0);
    let mut backoff = BACKOFF;
    contact.forget_problem();
    // After a stop, another source or an earlier state of this one may be followed.
    standby.arrivals.take();
    loop {
        let (position, question) = (standby.replica.store().revision(), contact.begin_question());
        let head = ask(standby, source, &mut connection, &turn).await;
        let head = head.and_then(|head| check_not_behind(&head, position).map(|()| head));
        let is_answered = head.is_ok();
        if let Ok(head) = &head {
            standby.arrivals.borrow_mut().note(head.revision, Instant::now());
        }
        contact.record(source, &question, position, head.map_err(|failure| failure.to_string()));
        if is_answered {
            backoff.reset();
            drop(timeout(POLL_INTERVAL, contact.wanted.notified()).await);
        } else {
            sleep(backoff.next_pause()).await;
        }
    }
}

/// Fails only if a new connection does not help.
async fn ask(
    standby: &Standby,
    source: &Source,
    connection: &mut Option<Connection>,
    turn: &Cell<usize>,
) -> Result<SourceHead, Failure> {
    if let Some(open) = connection {
        if let Ok(head) = open.head().await {
            return Ok(head);
        }
    }
    *connection = None;
    Ok(connection.insert(standby.dial(source, turn).await?).first_head.clone())
}
