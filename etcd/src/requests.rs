//! The requests that a client sends on a stream.

use bytes::{Buf, Bytes};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use vaultdb_kv::limits::KEY_BYTES_MAX;

use crate::error::Error;
use crate::wire::{Message, Wire};

/// Enough for two of the longest keys in Base64.
const REQUEST_BYTES_MAX: usize = 3 * KEY_BYTES_MAX;

pub(crate) struct Requests {
    wire: Wire,
    body: Incoming,
    received: Bytes,
    pub(crate) have_ended: bool,
}

impl Requests {
    pub(crate) fn new(wire: Wire, body: Incoming) -> Self {
        Self { wire, body, received: Bytes::new(), have_ended: false }
    }

    /// `None` once the client has closed its sending side. Dropping the future loses nothing.
    pub(crate) async fn next<T: Message>(&mut self) -> Result<Option<T>, Error> {
        loop {
            if let Some((request, bytes)) = self.wire.decode_first(&self.received)? {
                self.received.advance(bytes);
                return Ok(Some(request));
            }
            if self.received.len() > REQUEST_BYTES_MAX {
                return Err(Error::TOO_LARGE);
            }
            let Some(frame) = self.body.frame().await else {
                self.have_ended = true;
                return if self.received.trim_ascii().is_empty() { Ok(None) } else { Err(Error::TRUNCATED) };
            };
            if let Ok(piece) = frame.map_err(Error::invalid)?.into_data() {
                self.received = [&self.received[..], &piece].concat().into();
            }
        }
    }
}
