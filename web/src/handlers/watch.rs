//! `GET /v1/watch`: the changes of keys as server-sent events.
//!
//! Events are taken only when the client has read the earlier ones. An open watch holds no request permit.

use std::future::ready;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Instant;

use actix_web::body::MessageBody;
use actix_web::http::StatusCode;
use actix_web::HttpRequest;
use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt};
use tokio::task::yield_now;
use tokio::time::timeout;
use vaultdb_actors::{watch_stats, LagCheck, Watch, WatchRequest};
use vaultdb_edge::Caller;
use vaultdb_kv::{Consistency, KeyBounds, KeySet, Need, ReadError, Revision};

use crate::handlers::events::{last_event_id, GREETING, HEARTBEAT};
use crate::problem::{Code, Problem};
use crate::request::query::find_number;
use crate::request::watch_query::{parse_watch, several_prefixes};
use crate::response::reply::{Content, Media, Reply};
use crate::response::unsent_answers::{UnsentBody, PIECE_BYTES};
use crate::response::watch_events::{self, Encoder};
use crate::route::Route;
use crate::worker::{Call, Worker};

/// `since` may be a future revision. One that is this far ahead was seen in a cluster that was restored later.
const FOREIGN_DISTANCE_MIN: u64 = 1_000_000;
/// No cluster gets here, so a `since` from here on just means "never".
const FOREIGN_REVISION_END: Revision = 1 << 53;

pub(crate) async fn watch(worker: &Rc<Worker>, call: Call<'_>) -> Result<Reply, Problem> {
    let params = call.params()?;
    let query = call.http.uri().query();
    let last_id = last_event_id(call.http.headers())?;
    let prefixes = several_prefixes(query)?;
    let request = parse_watch(query, &prefixes, last_id)?;
    let until = find_number(query, "until")?.unwrap_or(Revision::MAX);
    check_rights(call.caller, &request.keys, &prefixes)?;
    let _permit = worker.admit_read(&params)?;
    let deadline = call.deadline(worker, &params);
    if let Some(start) = request.start {
        // Otherwise a client could resume on a node that is cut off.
        let revision = worker.node.local_read_barrier(Consistency::Linearizable.into(), deadline).await?;
        // A following cluster needs its source only for a revision that it has not reached. Both levels fail during the first copy.
        let level = if start - 1 > revision { Consistency::Linearizable } else { Consistency::Stale };
        worker.node.shared_read_barrier(level.into(), deadline).await?;
        refuse_foreign(start - 1, last_id.is_some(), worker.node.revision())?;
    }
    let encoder = Encoder::new(request.with_before, prefixes);
    let watch = begin(worker, request, deadline).await?;
    let revision = watch.created_at();
    let caller = call.caller.clone();
    let sender = Sender {
        worker: Rc::clone(worker),
        watch,
        caller,
        encoder,
        until,
        needs_room: false,
        lag: LagCheck::default(),
    };
    let content = if call.is_head() { Content::Omitted } else { Content::stream(sender.into_stream()) };
    Ok(Reply::new(Media::EventStream, content).at(revision))
}

/// A watch of several prefixes needs no right to the keys between them, because the encoder leaves those out.
fn check_rights(caller: &Caller, keys: &KeySet, prefixes: &[KeyBounds]) -> Result<(), Problem> {
    let parts = match prefixes {
        [] => vec![keys.clone()],
        _ => prefixes.iter().cloned().map(KeySet::Range).collect(),
    };
    parts.iter().try_for_each(|part| caller.check(&Need::read(part)))?;
    caller.depend_on(move |user| parts.iter().all(|part| user.allows(&Need::read(part))));
    Ok(())
}

/// Returns the event that reports a temporary error to an `EventSource`. Such a client reconnects after the end of a stream, but
/// gives up at any status other than 200 (HTML standard, section 9.2.2).
pub(crate) fn retry_event(route: Route, http: &HttpRequest, problem: &Problem) -> Option<Bytes> {
    let is_temporary =
        matches!(problem.code.status(), StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS);
    if route != Route::Watch || !is_temporary || !Media::EventStream.is_accepted(http.headers()) {
        return None;
    }
    // By the letter of the standard, a new stream without an id makes the client forget its position.
    let last_id = last_event_id(http.headers()).ok().flatten();
    let position = last_id.map(|id| format!("id: {id}\n")).unwrap_or_default();
    Some([position.as_bytes(), GREETING.as_bytes(), &watch_events::failure(problem)].concat().into())
}

/// Waiting for a revision of another cluster would skip all events up to it. The code is `compacted`, on which clients start over.
fn refuse_foreign(since: Revision, was_seen: bool, current: Revision) -> Result<(), Problem> {
    let distance_min = if was_seen { 1 } else { FOREIGN_DISTANCE_MIN };
    if (current + distance_min..FOREIGN_REVISION_END).contains(&since) {
        let detail = format!(
            "revision {since} is from another cluster, since this one is at revision {current}: read the keys again"
        );
        return Err(Problem::new(Code::Compacted, detail).with_limit(current));
    }
    Ok(())
}

/// # Errors
/// Returns the errors of a read, 410 `compacted`, and 429 `overloaded` that names the limit of watchers.
pub(crate) async fn begin(
    worker: &Worker,
    request: WatchRequest,
    deadline: Instant,
) -> Result<Watch, Problem> {
    vaultdb_actors::watch(&worker.node, request, deadline).await.map_err(|error| match error {
        ReadError::Overloaded => {
            let limit = watch_stats(&worker.node).watchers_max;
            let detail = format!("this node is at its limit of {limit} watchers");
            Problem::new(Code::Overloaded, detail).with_limit(limit as u64)
        }
        other => other.into(),
    })
}

struct Sender {
    worker: Rc<Worker>,
    watch: Watch,
    caller: Caller,
    encoder: Encoder,
    until: Revision,
    /// Whether the next events were too large for the node's limit of unsent answers.
    needs_room: bool,
    lag: LagCheck,
}

enum Message {
    Small(Bytes),
    Large(UnsentBody),
    Last(Bytes),
}

impl Sender {
    fn into_stream(self) -> impl Stream<Item = io::Result<Bytes>> {
        let worker = Rc::clone(&self.worker);
        let first = Message::Small([GREETING.as_bytes(), &self.progress()].concat().into());
        let rest = stream::unfold(Some(self), |sender| async {
            let mut sender = sender?;
            let failed = |problem| Message::Last(watch_events::failure(&problem));
            let message = sender.next().await.unwrap_or_else(failed);
            let goes_on = !matches!(message, Message::Last(_));
            Some((message, goes_on.then_some(sender)))
        });
        let messages =
            stream::once(ready(first)).chain(rest).take_until(async move { worker.stops_serving().await });
        messages.flat_map(|message| match message {
            Message::Small(bytes) | Message::Last(bytes) => stream::once(ready(Ok(bytes))).left_stream(),
            Message::Large(mut body) => {
                stream::poll_fn(move |cx| Pin::new(&mut body).poll_next(cx)).right_stream()
            }
        })
    }

    /// Futures that rarely wait are boxed, so that an idle watch takes little memory.
    async fn next(&mut self) -> Result<Message, Problem> {
        if let Ok(message) = timeout(self.worker.shared.options.event_heartbeat, self.next_changes()).await {
            Box::pin(self.caller.recheck(&self.worker.node)).await?;
            return Ok(message?);
        }
        Box::pin(self.lag.run(&self.worker.node)).await?;
        Ok(Message::Small(self.progress()))
    }

    /// Can be cancelled.
    async fn next_changes(&mut self) -> Result<Message, ReadError> {
        let unsent = &self.worker.shared.unsent_answers;
        loop {
            if self.needs_room {
                Box::pin(unsent.wait_for_room()).await;
                self.needs_room = false;
            }
            let events = self.watch.next_until(self.until).await?;
            if events.is_empty() {
                return Ok(Message::Last(self.progress()));
            }
            if self.encoder.bytes(&events) <= PIECE_BYTES {
                match self.encoder.changes(&events) {
                    changes if !changes.is_empty() => return Ok(Message::Small(changes)),
                    // A busy range between the prefixes must leave time to other connections, and to the heartbeat.
                    _ => yield_now().await,
                }
                continue;
            }
            if unsent.check(0, Instant::now()).is_ok() {
                return Ok(Message::Large(unsent.add(self.encoder.changes(&events))));
            }
            self.watch.put_back(events);
            self.needs_room = true;
        }
    }

    fn progress(&self) -> Bytes {
        self.watch.progress().map_or(HEARTBEAT.into(), watch_events::progress)
    }
}
