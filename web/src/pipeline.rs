//! Limits the requests that a client sends without waiting for responses. actix-http would decode all that it has received at once. That
//! can be thousands of small requests, each of which takes about 5 KB.
//!
//! This file also limits the time for the head of each request. The timer of actix-http is off, because it also runs while an earlier
//! request is served, and then fails that request with 408.
//!
//! actix-http attaches the data of the connection to each request that it decodes. So the number of references to that data tells how many
//! requests wait.

use std::cell::{Cell, OnceCell};
use std::future::{poll_fn, Future};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use actix_http::body::{BodySize, BoxBody, MessageBody};
use actix_http::error::DispatchError;
use actix_http::{Extensions, HttpMessage, Request};
use bytes::Bytes;
use memchr::memchr_iter;
use tokio::sync::Notify;
use tokio::time::sleep;
use vaultdb_kv::Revision;

use crate::route::Route;

/// The limit for requests that wait for the response to an earlier one. actix-http decodes no more once there are 16.
pub(crate) const WAITING_MAX: usize = 15;
/// This limits the heads and bodies of the waiting requests. One more read of up to 128 KiB may come on top.
const WAITING_BYTES_MAX: usize = 64 * 1024;
/// actix-http decodes nothing behind a body of which this much has not been read.
const UNREAD_BYTES_MAX: usize = 32 * 1024;

/// The requests of one connection.
#[derive(Clone, Default)]
pub(crate) struct Pipeline(Rc<State>);

#[derive(Default)]
struct State {
    /// The data of the connection. actix-http holds one reference to it, and each waiting request holds another.
    connection_data: OnceCell<Weak<Extensions>>,
    /// The number of requests that wait or are not decoded yet. It may be too high.
    heads: Cell<usize>,
    /// The bytes that actix-http has got since the last time that no request waited.
    bytes: Cell<usize>,
    /// Whether bytes were held back, so that the server must be woken when it can have them.
    holds_back: Cell<bool>,
    /// Whether the last request has its response and no other request has begun.
    is_idle: Cell<bool>,
    /// Whether a handler has begun whose response is not completely written yet.
    owes_response: Cell<bool>,
    /// Whether actix-http has got the beginning of a request since the last response.
    has_part: Cell<bool>,
    /// Whether the head of the first request has not arrived in time.
    is_overdue: Cell<bool>,
    /// Whether the client has closed its sending side.
    has_input_ended: Cell<bool>,
    end_of_input: Notify,
    /// Counts what a later read must not overtake: the arrival of data, and requests that may write.
    epoch: Cell<u64>,
    /// The epoch in which the last successful linearizable read began, and the revision that it saw.
    confirmed: Cell<Option<(u64, Revision)>>,
}

/// Lets pipelined linearizable reads share one confirmation by the leader. It is stored in the extensions of their requests.
///
/// Invariant: a read uses only a confirmation that began after it had arrived, and after all writes before it on its connection.
pub(crate) struct SharedConfirmation {
    state: Rc<State>,
    epoch: u64,
}

impl SharedConfirmation {
    /// Returns the revision that an earlier read has confirmed, if this read may use it. A local store at that revision is fresh enough.
    /// After a restart, the store can be below it.
    pub(crate) fn revision(&self) -> Option<Revision> {
        self.state.confirmed.get().and_then(|(epoch, revision)| (epoch == self.epoch).then_some(revision))
    }

    /// Records the revision that this request has seen in a linearizable read, for the reads that arrived with it.
    pub(crate) fn record(self, revision: Revision) {
        self.state.confirmed.set(Some((self.epoch, revision)));
    }
}

/// A request that is being served. It is dropped with the body of its response.
pub(crate) struct Served {
    state: Rc<State>,
    is_chunked: bool,
}

impl Drop for Served {
    fn drop(&mut self) {
        self.state.is_idle.set(true);
        // actix-http waits without end for the rest of a chunked body that no handler has read.
        self.state.has_part.set(self.is_chunked);
    }
}

pub(crate) struct ResponseBody {
    pub(crate) body: BoxBody,
    pub(crate) _served: Option<Served>,
}

impl MessageBody for ResponseBody {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        self.body.as_pin_mut().poll_next(cx)
    }
}

impl Pipeline {
    /// Notes that a request no longer waits, and is about to be served.
    pub(crate) fn begin(request: &mut Request) -> Option<Served> {
        let data = request.take_conn_data()?;
        let pipeline @ Pipeline(state) = data.get()?;
        state.connection_data.get_or_init(|| Rc::downgrade(&data));
        state.is_idle.set(false);
        state.owes_response.set(true);
        let may_write = !request.method().is_safe();
        if may_write {
            pipeline.next_epoch();
            // Only the handler of locks needs the pipeline, so other requests save the allocation.
            if Route::Lock.match_path(request.path()).is_some() {
                request.extensions_mut().insert(pipeline.clone());
            }
        }
        let shared = SharedConfirmation { state: Rc::clone(state), epoch: state.epoch.get() };
        // A lone request has no confirmation to share, so it saves the allocation.
        if state.heads.get() > 1 || shared.revision().is_some() {
            request.extensions_mut().insert(shared);
        }
        Some(Served { state: Rc::clone(state), is_chunked: request.chunked().unwrap_or(false) })
    }

    /// Returns the pipeline of a request that changes a lock.
    pub(crate) fn of(request: &impl HttpMessage) -> Self {
        request.extensions().get::<Self>().cloned().unwrap_or_default()
    }

    pub(crate) fn note_end_of_input(&self) {
        self.0.has_input_ended.set(true);
        self.0.end_of_input.notify_waiters();
    }

    pub(crate) fn has_input_ended(&self) -> bool {
        self.0.has_input_ended.get()
    }

    pub(crate) async fn input_ended(&self) {
        if !self.has_input_ended() {
            self.0.end_of_input.notified().await;
        }
    }

    pub(crate) fn next_epoch(&self) {
        self.0.epoch.update(|epoch| epoch + 1);
    }

    /// Returns whether every decoded request has its response.
    pub(crate) fn is_idle(&self) -> bool {
        self.0.is_idle.get() && self.waiting() == 0
    }

    /// Returns whether a handler's response is still to be written. If not, whatever actix-http writes is a response of its own.
    pub(crate) fn owes_response(&self) -> bool {
        self.0.owes_response.get()
    }

    /// Returns whether the connection must respond with 408, and end.
    pub(crate) fn is_overdue(&self) -> bool {
        self.0.is_overdue.get()
    }

    /// Notes that actix-http has written its whole buffer.
    pub(crate) fn note_flush(&self) {
        if self.0.is_idle.get() {
            self.0.owes_response.set(false);
        }
    }

    /// Returns the number of decoded requests that wait for an earlier one.
    pub(crate) fn waiting(&self) -> usize {
        let references = self.0.connection_data.get().map_or(0, Weak::strong_count);
        references.saturating_sub(1)
    }

    /// Returns whether the waiting requests have reached their size limit. That cannot starve the request that is being served: it has all
    /// of its body once a later one waits.
    fn has_enough_bytes(&self) -> bool {
        self.0.bytes.get() >= WAITING_BYTES_MAX && self.waiting() > 0
    }

    /// Returns how many of the next `bytes` actix-http can have now. The caller must hold the others back.
    pub(crate) fn admit(&self, bytes: &[u8]) -> usize {
        if self.has_enough_bytes() {
            self.0.holds_back.set(true);
            return 0;
        }
        let mut admitted = bytes.len();
        for end in memchr_iter(b'\n', bytes) {
            // A head ends with an empty line, which may have begun in earlier bytes. Empty lines in a body are counted, too.
            let is_empty_line = matches!(bytes[..end], [] | [b'\r'] | [.., b'\n'] | [.., b'\n', b'\r']);
            if is_empty_line {
                if self.0.heads.get() >= WAITING_MAX {
                    self.0.holds_back.set(true);
                    admitted = end;
                    break;
                }
                self.0.heads.set(self.0.heads.get() + 1);
            }
        }
        self.0.bytes.set(self.0.bytes.get() + admitted);
        self.0.has_part.set(true);
        admitted
    }

    /// Runs the server of the connection, and wakes it when it can have more.
    ///
    /// # Errors
    /// Fails if the server does, and if a head is not complete after `head_timeout`.
    pub(crate) fn run<F: Future<Output = Result<(), DispatchError>>>(
        self,
        server: F,
        head_timeout: Duration,
    ) -> impl Future<Output = F::Output> {
        let mut server = Box::pin(server);
        let mut first_head_timer = None;
        let mut later_head_timer = None;
        poll_fn(move |cx| {
            let result = server.as_mut().poll(cx);
            self.count_again();
            let has_room = self.0.heads.get() < WAITING_MAX && !self.has_enough_bytes();
            if has_room && self.0.holds_back.get() {
                self.0.holds_back.set(false);
                cx.waker().wake_by_ref();
            }
            let awaits_first_request = self.0.connection_data.get().is_none();
            if result.is_pending() && awaits_first_request {
                let timer = first_head_timer.get_or_insert_with(|| Box::pin(sleep(head_timeout)));
                if timer.as_mut().poll(cx).is_ready() && !self.is_overdue() {
                    self.0.is_overdue.set(true);
                    // The connection sends the 408 when actix-http next reads from it.
                    cx.waker().wake_by_ref();
                }
                return result;
            }
            first_head_timer = None;
            let awaits_rest_of_head = self.0.is_idle.get() && !self.owes_response() && self.0.has_part.get();
            if result.is_ready() || !awaits_rest_of_head {
                later_head_timer = None;
                return result;
            }
            let timer = later_head_timer.get_or_insert_with(|| Box::pin(sleep(head_timeout)));
            timer.as_mut().poll(cx).map(|()| Err(DispatchError::SlowRequestTimeout))
        })
    }

    /// Replaces the estimate of the waiting requests by their true number, if actix-http has decoded all that it got.
    fn count_again(&self) {
        let waiting = self.waiting();
        if waiting == 0 {
            self.0.bytes.set(0);
        }
        // actix-http stops decoding behind a large unread body, and while finished responses wait for the client.
        let is_blocked = self.0.is_idle.get() && self.owes_response();
        if self.0.bytes.get() < UNREAD_BYTES_MAX && !is_blocked {
            self.0.heads.set(waiting);
        }
    }
}
