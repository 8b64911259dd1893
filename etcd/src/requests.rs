//! The requests that a client sends on a stream.

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use bytes::{Buf, Bytes, BytesMut};
use futures::StreamExt;
use tokio::time::timeout_at;
use vaultdb_edge::Permit;
use vaultdb_kv::limits::KEY_BYTES_MAX;

use crate::call::Call;
use crate::error::Error;
use crate::method::Method;
use crate::request_body::RequestBody;
use crate::wire::{Message, Wire};
use crate::worker::Worker;

/// Enough for two of the longest keys in Base64. Every stream may hold this much.
const SMALL_BYTES_MAX: usize = 3 * KEY_BYTES_MAX;
/// Of a request for a watch, whose range may have bounds of any length: the 2 MiB that etcd reads, in Base64.
const LARGE_BYTES_MAX: usize = 3 << 20;
/// Each one parses the JSON from its start. A request has two objects, and Base64 has no braces.
const LARGE_JSON_ATTEMPTS_MAX: usize = 8;

pub(crate) struct Requests {
    worker: Rc<Worker>,
    method: Method,
    wire: Wire,
    bytes_max: usize,
    body: RequestBody,
    received: BytesMut,
    /// Whether `received` may begin with a whole request.
    may_be_complete: bool,
    large: Option<Box<LargeRequest>>,
    pub(crate) have_ended: bool,
}

/// While it arrives, it counts like the slow body of any other request.
struct LargeRequest {
    permit: Permit,
    deadline: Instant,
    json_attempts: usize,
}

impl Requests {
    pub(crate) fn new(call: &Call, body: RequestBody) -> Self {
        Self {
            worker: call.worker.clone(),
            method: call.method,
            wire: call.wire,
            bytes_max: if call.method == Method::Watch { LARGE_BYTES_MAX } else { SMALL_BYTES_MAX },
            body: body
                .read_ahead(&call.client.outbox.backlog, call.worker.shared.options.stream_window_bytes),
            received: BytesMut::new(),
            may_be_complete: false,
            large: None,
            have_ended: false,
        }
    }

    /// `None` once the client has closed its sending side. Dropping the future loses nothing.
    pub(crate) async fn next<T: Message>(&mut self) -> Result<Option<T>, Error> {
        loop {
            if let Some(request) = self.take_first()? {
                return Ok(Some(request));
            }
            if self.received.len() > self.bytes_max {
                return Err(Error::TOO_LARGE);
            }
            if self.received.len() > SMALL_BYTES_MAX && self.large.is_none() {
                self.large = Some(self.admit_large()?.into());
            }
            let frame = match &self.large {
                None => self.body.next().await,
                Some(large) => {
                    let frame = Box::pin(timeout_at(large.deadline.into(), self.body.next()));
                    frame.await.map_err(|_| Error::TIMED_OUT)?
                }
            };
            let Some(frame) = frame else {
                self.have_ended = true;
                return if self.received.trim_ascii().is_empty() { Ok(None) } else { Err(Error::TRUNCATED) };
            };
            // Clients resume their streams only after the second error.
            let resumable = |error| if error == Error::TOO_MANY_REQUESTS { Error::TIMED_OUT } else { error };
            self.append(&frame.map_err(resumable)?)?;
        }
    }

    fn take_first<T: Message>(&mut self) -> Result<Option<T>, Error> {
        if !self.may_be_complete {
            return Ok(None);
        }
        let Some((request, bytes)) = self.wire.decode_first(&self.received)? else {
            self.may_be_complete = false;
            return Ok(None);
        };
        self.received.advance(bytes);
        self.worker.shared.counters[self.method as usize].streamed_in.fetch_add(1, Relaxed);
        if self.large.take().is_some() || self.received.is_empty() {
            // Frees the buffer.
            self.received = self.received[..].into();
        }
        Ok(Some(request))
    }

    fn admit_large(&self) -> Result<LargeRequest, Error> {
        let shared = &self.worker.shared;
        let permit = shared.edge.admission.admit()?;
        permit.start_waiting()?;
        permit.reserve_body(self.received.len())?;
        Ok(LargeRequest {
            permit,
            deadline: Instant::now() + shared.options.request_timeout,
            json_attempts: 0,
        })
    }

    fn append(&mut self, piece: &Bytes) -> Result<(), Error> {
        self.worker.shared.traffic.count_received(self.wire, piece.len());
        self.may_be_complete = true;
        if let Some(large) = &mut self.large {
            large.permit.reserve_body(piece.len())?;
            if self.wire == Wire::Json {
                self.may_be_complete = piece.contains(&b'}');
                large.json_attempts += usize::from(self.may_be_complete);
            }
            if large.json_attempts > LARGE_JSON_ATTEMPTS_MAX {
                return Err(Error::TOO_LARGE);
            }
        }
        self.received.extend_from_slice(piece);
        Ok(())
    }
}
