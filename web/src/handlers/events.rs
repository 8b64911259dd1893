//! `GET /v1/events`: events of this node, as JSON or live as server-sent events.
//!
//! Read from memory, so also while the supervisor hangs. A stream only holds its position in the ring of events.

use std::fmt::Write;
use std::rc::Rc;

use actix_web::http::header::{HeaderMap, HeaderName};
use bytes::Bytes;
use futures::stream::{self, StreamExt};
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::timeout;
use vaultdb_actors::{Event, EventPage, EVENTS_MAX};
use vaultdb_edge::EventStreamPermit;

use crate::problem::{Code, Problem};
use crate::request::query::{find_number, number};
use crate::response::reply::{Content, Media, Reply};
use crate::worker::{Call, Worker};

/// Sent by a client that reconnects (HTML standard, section 9.2.4).
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Events that a stream sends at once.
const PIECE_EVENTS_MAX: usize = 64;
/// Sent at once, so that the client sees an open stream. It reconnects after this many milliseconds.
pub(crate) const GREETING: &str = "retry: 1000\n\n";
/// A comment, which clients ignore.
pub(crate) const HEARTBEAT: &str = ": heartbeat\n\n";

#[derive(Serialize)]
struct EventsView {
    events: Vec<Event>,
    last_seq: u64,
}

pub(crate) fn events(worker: &Rc<Worker>, call: Call<'_>) -> Result<Reply, Problem> {
    call.params()?;
    let since = find_number(call.http.uri().query(), "since")?;
    if !call.wants_stream(Media::EventStream)? {
        let page = worker.node.events().page(since.unwrap_or(0), EVENTS_MAX);
        return Ok(Reply::json(&EventsView { events: page.events, last_seq: page.last_seq }));
    }
    let last_id = last_event_id(call.http.headers())?;
    let content = if call.is_head() { Content::Omitted } else { live_events(worker, since, last_id)? };
    Ok(Reply::new(Media::EventStream, content))
}

fn live_events(worker: &Rc<Worker>, since: Option<u64>, last_id: Option<u64>) -> Result<Content, Problem> {
    let permit = worker.shared.edge.admission.admit_event_stream()?;
    let new_events = worker.node.events().subscribe();
    let last_seq = *new_events.borrow();
    let after = match last_id {
        // The id is from an earlier process, so the client has seen none of these events.
        Some(id) if id > last_seq => 0,
        Some(id) => id,
        None => since.unwrap_or(0).min(last_seq),
    };
    let follower = Follower { worker: Rc::clone(worker), new_events, after, _permit: permit };
    let pieces = stream::unfold(follower, |mut follower| async move {
        let piece = follower.next().await?;
        Some((Ok(Bytes::from(piece)), follower))
    });
    let greeting = stream::once(async { Ok(Bytes::from_static(GREETING.as_bytes())) });
    Ok(Content::stream(greeting.chain(pieces)))
}

/// A client of the live stream.
struct Follower {
    worker: Rc<Worker>,
    new_events: watch::Receiver<u64>,
    /// Number of the last event that was sent.
    after: u64,
    _permit: EventStreamPermit,
}

impl Follower {
    /// What to send next; `None` when the server stops.
    async fn next(&mut self) -> Option<String> {
        // Before reading, so that an event that is recorded meanwhile ends the wait below.
        self.new_events.mark_unchanged();
        if let Some(piece) = self.take() {
            return Some(piece);
        }
        let Worker { shared, .. } = &*self.worker;
        tokio::select! {
            () = shared.stop.wait() => None,
            changed = timeout(shared.options.event_heartbeat, self.new_events.changed()) => match changed {
                Ok(Ok(())) => Some(self.take().unwrap_or_default()),
                // The ring is gone, and with it the node.
                Ok(Err(_)) => None,
                Err(_) => Some(HEARTBEAT.to_owned()),
            },
        }
    }

    fn take(&mut self) -> Option<String> {
        let page = self.worker.node.events().page(self.after, PIECE_EVENTS_MAX);
        self.after = page.events.last()?.seq;
        Some(encode(&page))
    }
}

/// Encodes server-sent events (HTML standard, section 9.2.6). JSON has no line feeds that would end the data.
fn encode(page: &EventPage) -> String {
    let mut text = String::new();
    if page.missed > 0 {
        text = format!("event: missed\ndata: {{\"missed\":{}}}\n\n", page.missed);
    }
    for event in &page.events {
        let data = serde_json::to_string(event).expect("plain data always serializes");
        write!(text, "id: {}\nevent: {}\ndata: {data}\n\n", event.seq, event.what.as_str())
            .expect("writing to a string cannot fail");
    }
    text
}

/// A client without an id may send an empty header.
///
/// # Errors
/// 400 `invalid_parameter` if the id is no number.
pub(crate) fn last_event_id(headers: &HeaderMap) -> Result<Option<u64>, Problem> {
    let Some(value) = headers.get(LAST_EVENT_ID).filter(|value| !value.is_empty()) else { return Ok(None) };
    match value.to_str().ok().and_then(number) {
        Some(id) => Ok(Some(id)),
        None => Err(Problem::new(Code::InvalidParameter, "header last-event-id: must be a whole number")),
    }
}
