//! The body of a request or of a stream of requests.
//!
//! Invariant: a body that nobody reads is counted in the backlog of its connection. h2 would keep it where nothing counts it.

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{ready, Context, Poll};

use bytes::Bytes;
use futures::channel::mpsc::{unbounded, UnboundedReceiver, UnboundedSender};
use futures::future::RemoteHandle;
use futures::{FutureExt, Stream, StreamExt, TryStreamExt};
use hyper::body::{Body, Incoming};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::backlog::{Backlog, Held};
use crate::error::Error;

/// A keepalive for the lease 1, in a frame of its own.
pub(crate) const REQUEST_BYTES_MIN: u32 = 7;
/// What h2 needs to keep a frame, and about what a piece needs here.
const FRAME_BYTES: usize = 256;
const PIECE_FRAMES_MAX: usize = 64;
/// Once so many windows were read ahead, the client has to wait.
const WINDOWS_AHEAD_MAX: usize = 4;

pub(crate) enum RequestBody {
    Direct(Incoming),
    ReadAhead { pieces: UnboundedReceiver<Result<Piece, Error>>, _reader: RemoteHandle<()> },
}

pub(crate) struct Piece {
    bytes: Bytes,
    _counted: (Held, OwnedSemaphorePermit),
}

impl RequestBody {
    /// From now on, a task reads the body while its handler waits for something else.
    pub(crate) fn read_ahead(self, backlog: &Rc<Backlog>, window_bytes: u32) -> Self {
        if matches!(self, Self::ReadAhead { .. }) {
            return self;
        }
        let (backlog, (sender, pieces)) = (backlog.clone(), unbounded());
        let reader = async move {
            if let Err(error) = read_pieces(self, &sender, &backlog, window_bytes).await {
                drop(sender.unbounded_send(Err(error)));
            }
        };
        let (reader, handle) = reader.remote_handle();
        actix_rt::spawn(reader);
        Self::ReadAhead { pieces, _reader: handle }
    }
}

async fn read_pieces(
    body: RequestBody,
    pieces: &UnboundedSender<Result<Piece, Error>>,
    backlog: &Rc<Backlog>,
    window_bytes: u32,
) -> Result<(), Error> {
    let ahead_bytes_max = WINDOWS_AHEAD_MAX * window_bytes as usize;
    let (mut frames, room) =
        (body.try_ready_chunks(PIECE_FRAMES_MAX), Arc::new(Semaphore::new(ahead_bytes_max)));
    while let Some(frames) = frames.try_next().await.map_err(|error| error.1)? {
        // A copy does not keep the buffer of the connection alive.
        let bytes = frames.concat();
        let cost = bytes.len() + FRAME_BYTES;
        let (held, permits) = (backlog.try_hold(cost)?, cost.min(ahead_bytes_max) as u32);
        // While this task waits, the client may fill its window with more frames like these.
        let must_wait = room.available_permits() < permits as usize;
        let frame_bytes = (bytes.len() / frames.len()).max(REQUEST_BYTES_MIN as usize);
        let window_cost = (window_bytes as usize).div_ceil(frame_bytes) * (frame_bytes + FRAME_BYTES);
        drop(frames);
        let _window = must_wait.then(|| backlog.try_hold(window_cost)).transpose()?;
        let permit = room.clone().acquire_many_owned(permits).await.expect("it is never closed");
        // This task ends with the receiver.
        drop(pieces.unbounded_send(Ok(Piece { bytes: bytes.into(), _counted: (held, permit) })));
    }
    Ok(())
}

impl Stream for RequestBody {
    type Item = Result<Bytes, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match self.get_mut() {
            Self::Direct(body) => {
                let frame = ready!(Pin::new(body).poll_frame(cx));
                // Trailers count as no data.
                Poll::Ready(
                    frame.map(|frame| Ok(frame.map_err(Error::invalid)?.into_data().unwrap_or_default())),
                )
            }
            Self::ReadAhead { pieces, .. } => pieces.poll_next_unpin(cx).map_ok(|piece| piece.bytes),
        }
    }
}
