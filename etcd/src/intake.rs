//! Reads from a connection only as fast as its streams start and its answers leave.
//!
//! h2 decodes all that it can read, and stops counting a stream once the client has reset it. So its limit of streams bounds nothing.
//! Invariant: no pause waits for anything that is still to be read from the client.

use std::cell::Cell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{ready, Context, Poll, Waker};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::backlog::Pool;

/// With this many streams that have not had their first turn, a connection reads no more.
const QUEUED_STREAMS_MAX: usize = 256;
/// The same after this many new streams during which the socket has taken no byte of the answers.
const UNANSWERED_STREAMS_MAX: usize = 32;
/// A read in a crowded worker has about ten requests. It doubles while no new stream comes, so that large bodies still arrive.
const SMALL_READ_BYTES: usize = 512;

pub(crate) struct Intake {
    pool: Rc<Pool>,
    queued_streams: Cell<usize>,
    /// `None` while the socket takes answers.
    unanswered_streams: Cell<Option<usize>>,
    small_read_bytes: Cell<usize>,
    paused: Cell<Option<Waker>>,
}

/// Dropped at the first turn of its stream.
pub(crate) struct QueuedStream(Rc<Intake>);

impl Intake {
    pub(crate) fn new(pool: Rc<Pool>) -> Rc<Self> {
        let (queued_streams, unanswered_streams, paused) = Default::default();
        Rc::new(Self {
            pool,
            queued_streams,
            unanswered_streams,
            small_read_bytes: SMALL_READ_BYTES.into(),
            paused,
        })
    }

    pub(crate) fn queue_stream(self: &Rc<Self>) -> QueuedStream {
        self.queued_streams.update(|own| own + 1);
        self.pool.queued_streams.update(|all| all + 1);
        self.unanswered_streams.update(|streams| streams.map(|streams| streams + 1));
        self.small_read_bytes.set(SMALL_READ_BYTES);
        QueuedStream(self.clone())
    }

    fn is_slowed(&self) -> bool {
        self.pool.is_crowded() || self.unanswered_streams.get().is_some()
    }

    fn must_pause(&self) -> bool {
        let queued_max = if self.is_slowed() { 1 } else { QUEUED_STREAMS_MAX };
        self.queued_streams.get() >= queued_max
            || self.unanswered_streams.get() >= Some(UNANSWERED_STREAMS_MAX)
    }

    fn resume(&self) {
        if !self.must_pause() {
            self.paused.take().into_iter().for_each(Waker::wake);
        }
    }

    fn note_write<T>(&self, written: Poll<T>) -> Poll<T> {
        if written.is_pending() {
            self.unanswered_streams.update(|streams| streams.or(Some(0)));
        } else if self.unanswered_streams.take().is_some() {
            self.resume();
        }
        written
    }
}

impl Drop for QueuedStream {
    fn drop(&mut self) {
        self.0.queued_streams.update(|own| own - 1);
        self.0.pool.queued_streams.update(|all| all - 1);
        self.0.resume();
    }
}

pub(crate) struct PacedIo<T> {
    io: T,
    intake: Rc<Intake>,
    /// h2 hands its new streams over only when it has nothing to read.
    must_yield: bool,
}

impl<T> PacedIo<T> {
    pub(crate) fn new(io: T, intake: Rc<Intake>) -> Self {
        Self { io, intake, must_yield: false }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for PacedIo<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { io, intake, must_yield } = self.get_mut();
        if std::mem::take(must_yield) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        if intake.must_pause() {
            intake.paused.set(Some(cx.waker().clone()));
            return Poll::Pending;
        }
        if !intake.is_slowed() {
            return Pin::new(io).poll_read(cx, buffer);
        }
        let bytes_max = intake.small_read_bytes.get().min(buffer.remaining());
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(bytes_max));
        ready!(Pin::new(io).poll_read(cx, &mut part))?;
        let bytes = part.filled().len();
        buffer.advance(bytes);
        intake.small_read_bytes.set(SMALL_READ_BYTES.max(2 * bytes));
        *must_yield = true;
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for PacedIo<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Self { io, intake, .. } = self.get_mut();
        intake.note_write(Pin::new(io).poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { io, intake, .. } = self.get_mut();
        intake.note_write(Pin::new(io).poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { io, intake, .. } = self.get_mut();
        intake.note_write(Pin::new(io).poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{duplex, join, repeat, AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::backlog::STREAM_BYTES;

    /// The size of the next read. It is 0 in a pause.
    fn read(io: &mut (impl AsyncRead + Unpin)) -> usize {
        let mut try_once = || io.read(&mut [0; 4_096]).now_or_never();
        try_once().or_else(try_once).map_or(0, |bytes| bytes.expect("it is endless"))
    }

    #[test]
    fn queued_streams_pause_their_connection_and_slow_the_others() {
        let pool = Rc::new(Pool::new(4 * QUEUED_STREAMS_MAX * STREAM_BYTES));
        let [mut flood, mut other] = [(); 2].map(|()| PacedIo::new(repeat(0), Intake::new(pool.clone())));
        let mut queued: Vec<_> = (0..QUEUED_STREAMS_MAX).map(|_| flood.intake.queue_stream()).collect();
        assert_eq!([read(&mut flood), read(&mut other)], [0, 4_096]);
        queued.extend((0..QUEUED_STREAMS_MAX).map(|_| flood.intake.queue_stream()));
        assert_eq!([read(&mut other), read(&mut other)], [SMALL_READ_BYTES, 2 * SMALL_READ_BYTES]);
        let own = other.intake.queue_stream();
        assert_eq!(read(&mut other), 0);
        drop(own);
        assert_eq!(read(&mut other), SMALL_READ_BYTES);
        queued.clear();
        assert_eq!([read(&mut flood), read(&mut other)], [4_096; 2]);
    }

    #[test]
    fn a_client_that_takes_no_answers_opens_no_more_streams() {
        let (near, mut far) = duplex(1);
        let mut io = PacedIo::new(join(repeat(0), near), Intake::new(Rc::new(Pool::new(usize::MAX))));
        assert!(io.write_all(b"two").now_or_never().is_none());
        for _ in 0..UNANSWERED_STREAMS_MAX {
            assert_eq!(read(&mut io), SMALL_READ_BYTES);
            io.intake.queue_stream();
        }
        assert_eq!(read(&mut io), 0);
        assert!(far.read_u8().now_or_never().is_some() && io.write_u8(0).now_or_never().is_some());
        assert_eq!(read(&mut io), 4_096);
    }
}
