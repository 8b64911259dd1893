//! Which HTTP requests are timed for the log of slow requests.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{ready, Context, Poll};
use std::time::Instant;

use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::{HttpRequest, HttpResponse};
use bytes::Bytes;
use vaultdb_actors::fairness::stopwatch;
use vaultdb_edge::{SlowLog, TimedRequest};
use vaultdb_kv::Need;

use crate::request::key_path::key_from_path;
use crate::request::query::find_number;
use crate::response::unsent_answers::PIECE_BYTES;
use crate::route::{Flag, Route, Verb};

/// A request without an answer yet. If it is dropped, its client has gone away.
pub(crate) struct Timing<'a> {
    /// `None` once it has an answer.
    log: Option<&'a Arc<SlowLog>>,
    http: &'a HttpRequest,
    verb: Verb,
    started: Instant,
}

impl<'a> Timing<'a> {
    pub(crate) fn begin(log: &'a Arc<SlowLog>, http: &'a HttpRequest, verb: Verb, started: Instant) -> Self {
        // The task has served earlier requests of its connection.
        stopwatch::take();
        Self { log: Some(log), http, verb, started }
    }

    /// An answer that does not fit into the buffer of the connection is timed until its last piece.
    pub(crate) fn end(mut self, response: HttpResponse) -> HttpResponse {
        let small_bytes = match response.body().size() {
            BodySize::None => Some(0),
            BodySize::Sized(bytes) => Some(bytes as usize).filter(|bytes| *bytes <= PIECE_BYTES),
            BodySize::Stream => None,
        };
        match (self.take_request(Some(response.status().as_u16()), small_bytes.is_none()), small_bytes) {
            (Some(request), None) => {
                return response.map_body(|_, body| BoxBody::new(TimedBody { body, request }))
            }
            (Some(mut request), Some(bytes)) => request.count_piece(bytes),
            (None, _) => {}
        }
        response
    }

    fn take_request(&mut self, status: Option<u16>, has_long_answer: bool) -> Option<Box<TimedRequest>> {
        let log = self.log.take().filter(|log| has_long_answer || log.is_slow(self.started))?;
        let (route, raw_key) = Route::find(self.http.uri().path());
        if !route.has(Flag::Data) || self.asks_to_wait(route) {
            return None;
        }
        // Without security, nothing has checked the key in the path.
        if let (Route::Key | Route::Kv | Route::Incr, Ok(key)) = (route, key_from_path(raw_key)) {
            stopwatch::note_keys(&Need::ReadKey(&key));
        }
        Some(log.take_request(self.started, [self.verb.as_str(), route.pattern()], status))
    }

    fn asks_to_wait(&self, route: Route) -> bool {
        let has = |name| matches!(find_number(self.http.uri().query(), name), Ok(Some(_)));
        matches!((route, self.verb), (Route::Watch | Route::Writes, _) | (Route::Lock, Verb::Post))
            || has("changed_since")
            || has("min_revision")
    }
}

impl Drop for Timing<'_> {
    fn drop(&mut self) {
        self.take_request(None, false);
    }
}

struct TimedBody {
    body: BoxBody,
    request: Box<TimedRequest>,
}

impl MessageBody for TimedBody {
    type Error = Box<dyn Error>;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        let piece = ready!(Pin::new(&mut self.body).poll_next(cx));
        self.request.count_piece(if let Some(Ok(bytes)) = &piece { bytes.len() } else { 0 });
        Poll::Ready(piece)
    }
}
