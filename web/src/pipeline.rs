//! Limits the requests that a client sends without waiting for answers. actix-http would decode all that it has received at
//! once, thousands of small ones, of which each takes about 5 KB. Also limits the time for the head of each request. The timer of
//! actix-http is off, because it also runs while an earlier request is served, and then answers that one with 408.
//!
//! actix-http attaches the data of the connection to each request that it decodes. The references to it tell how many wait.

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

/// Requests that wait for an earlier one to be answered. actix-http decodes no more once there are 16.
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
    /// Referenced by actix-http and by each request that waits.
    connection_data: OnceCell<Weak<Extensions>>,
    /// Requests that wait or are not decoded yet. May count too many.
    heads: Cell<usize>,
    /// What actix-http got since no request waited.
    bytes: Cell<usize>,
    holds_back: Cell<bool>,
    /// Whether the last request is answered and no other one has begun.
    is_idle: Cell<bool>,
    /// Whether a handler has begun whose answer is not completely written yet.
    owes_answer: Cell<bool>,
    /// Whether actix-http got a part of a request since the last answer.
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

/// Lets pipelined linearizable reads share one confirmation by the leader. In the extensions of their requests.
///
/// Invariant: a read uses only a confirmation that began after it had arrived, and after all writes before it on its connection.
pub(crate) struct SharedConfirmation {
    state: Rc<State>,
    epoch: u64,
}

impl SharedConfirmation {
    /// A local store at this revision is fresh enough for the read. After a restart, the store can be below it.
    pub(crate) fn revision(&self) -> Option<Revision> {
        self.state.confirmed.get().and_then(|(epoch, revision)| (epoch == self.epoch).then_some(revision))
    }

    /// Called after this request has made a linearizable read.
    pub(crate) fn record(self, revision: Revision) {
        self.state.confirmed.set(Some((self.epoch, revision)));
    }
}

/// A request that is being served. Dropped with the body of its answer.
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

pub(crate) struct AnswerBody {
    pub(crate) body: BoxBody,
    pub(crate) _served: Option<Served>,
}

impl MessageBody for AnswerBody {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        self.body.as_pin_mut().poll_next(cx)
    }
}

impl Pipeline {
    /// Called with each request that no longer waits.
    pub(crate) fn begin(request: &mut Request) -> Option<Served> {
        let data = request.take_conn_data()?;
        let pipeline @ Pipeline(state) = data.get()?;
        state.connection_data.get_or_init(|| Rc::downgrade(&data));
        state.is_idle.set(false);
        state.owes_answer.set(true);
        if !request.method().is_safe() {
            pipeline.next_epoch();
            // Other requests save the allocation.
            if Route::Lock.match_path(request.path()).is_some() {
                request.extensions_mut().insert(pipeline.clone());
            }
        }
        let shared = SharedConfirmation { state: Rc::clone(state), epoch: state.epoch.get() };
        // A lone request saves the allocation.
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

    /// Whether every decoded request has been answered.
    pub(crate) fn is_idle(&self) -> bool {
        self.0.is_idle.get() && self.waiting() == 0
    }

    /// While no answer is owed, what actix-http writes is a response of its own.
    pub(crate) fn owes_answer(&self) -> bool {
        self.0.owes_answer.get()
    }

    /// Whether the connection must answer with 408, and end.
    pub(crate) fn is_overdue(&self) -> bool {
        self.0.is_overdue.get()
    }

    /// Called when actix-http has written its whole buffer.
    pub(crate) fn note_flush(&self) {
        if self.0.is_idle.get() {
            self.0.owes_answer.set(false);
        }
    }

    pub(crate) fn waiting(&self) -> usize {
        let references = self.0.connection_data.get().map_or(0, Weak::strong_count);
        references.saturating_sub(1)
    }

    /// The request that is being served has all of its body once a later one waits.
    fn has_enough_bytes(&self) -> bool {
        self.0.bytes.get() >= WAITING_BYTES_MAX && self.waiting() > 0
    }

    /// How many of the next `bytes` actix-http can have now. The others must be held back.
    pub(crate) fn admit(&self, bytes: &[u8]) -> usize {
        if self.has_enough_bytes() {
            self.0.holds_back.set(true);
            return 0;
        }
        let mut admitted = bytes.len();
        for end in memchr_iter(b'\n', bytes) {
            // A head ends with an empty line, which may have begun in earlier bytes. Bodies can have some, too.
            if matches!(bytes[..end], [] | [b'\r'] | [.., b'\n'] | [.., b'\n', b'\r']) {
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
        let (mut first_head_timer, mut later_head_timer) = (None, None);
        poll_fn(move |cx| {
            let result = server.as_mut().poll(cx);
            self.count_again();
            if self.0.heads.get() < WAITING_MAX && !self.has_enough_bytes() && self.0.holds_back.take() {
                cx.waker().wake_by_ref();
            }
            let awaits_first_request = self.0.connection_data.get().is_none();
            if result.is_pending() && awaits_first_request {
                let timer = first_head_timer.get_or_insert_with(|| Box::pin(sleep(head_timeout)));
                if timer.as_mut().poll(cx).is_ready() && !self.0.is_overdue.replace(true) {
                    // The connection answers when actix-http next reads from it.
                    cx.waker().wake_by_ref();
                }
                return result;
            }
            first_head_timer = None;
            if result.is_ready() || !self.0.is_idle.get() || self.owes_answer() || !self.0.has_part.get() {
                later_head_timer = None;
                return result;
            }
            let timer = later_head_timer.get_or_insert_with(|| Box::pin(sleep(head_timeout)));
            timer.as_mut().poll(cx).map(|()| Err(DispatchError::SlowRequestTimeout))
        })
    }

    fn count_again(&self) {
        let waiting = self.waiting();
        if waiting == 0 {
            self.0.bytes.set(0);
        }
        // actix-http also stops decoding while finished answers wait for the client. Otherwise it has decoded all that it got.
        let is_blocked = self.0.is_idle.get() && self.owes_answer();
        if self.0.bytes.get() < UNREAD_BYTES_MAX && !is_blocked {
            self.0.heads.set(waiting);
        }
    }
}
