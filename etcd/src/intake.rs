//! Reads from a connection only as fast as its streams start and its answers leave.
//!
//! h2 decodes all that it can read, and stops counting a stream once the client has reset it. So its limit of streams bounds nothing.
//! It also keeps the memory for the most frames that it has ever held at once.
//! Invariant: no pause waits for anything that is still to be read from the client.

use std::cell::Cell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{ready, Context, Poll, Waker};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::any_authority::{FRAME_HEAD_BYTES, PREFACE};
use crate::backlog::Pool;

/// With this many streams that have not had their first turn, a connection reads no more.
const QUEUED_STREAMS_MAX: usize = 256;
/// The same after this many new streams during which the socket has taken no byte of the answers.
const UNANSWERED_STREAMS_MAX: usize = 32;
/// After this many frames, h2 hands over what it has, and the streams get their turn.
const TURN_FRAMES: usize = 256;
/// The same in a crowded worker, or while the socket takes no answers.
const SLOW_TURN_FRAMES: usize = 16;
/// The head of a frame begins with the length of its payload.
const LENGTH_BYTES: usize = 3;

pub(crate) struct Intake {
    pool: Rc<Pool>,
    queued_streams: Cell<usize>,
    /// `None` while the socket takes answers.
    unanswered_streams: Cell<Option<usize>>,
    paused: Cell<Option<Waker>>,
}

/// Dropped at the first turn of its stream.
pub(crate) struct QueuedStream(Rc<Intake>);

impl Intake {
    pub(crate) fn new(pool: Rc<Pool>) -> Rc<Self> {
        let (queued_streams, unanswered_streams, paused) = Default::default();
        Rc::new(Self { pool, queued_streams, unanswered_streams, paused })
    }

    pub(crate) fn queue_stream(self: &Rc<Self>) -> QueuedStream {
        self.queued_streams.update(|own| own + 1);
        self.pool.queued_streams.update(|all| all + 1);
        self.unanswered_streams.update(|streams| streams.map(|streams| streams + 1));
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

/// Finds where frames begin. In HTTP/1.1 it finds some that are none, which only costs a turn.
struct Frames {
    /// Until the next frame.
    rest_bytes: usize,
    /// The bytes of its length that have arrived.
    length: usize,
    length_bytes: usize,
    in_turn: usize,
}

impl Frames {
    /// Returns how many of the bytes belong to this turn.
    fn take(&mut self, bytes: &[u8], turn_frames: usize) -> usize {
        let mut taken = 0;
        loop {
            let skipped = self.rest_bytes.min(bytes.len() - taken);
            (taken, self.rest_bytes) = (taken + skipped, self.rest_bytes - skipped);
            if taken == bytes.len() || self.in_turn >= turn_frames {
                return taken;
            }
            self.length = (self.length << 8) | usize::from(bytes[taken]);
            (taken, self.length_bytes) = (taken + 1, self.length_bytes + 1);
            if self.length_bytes == LENGTH_BYTES {
                let rest_bytes = FRAME_HEAD_BYTES - LENGTH_BYTES + self.length;
                *self = Self { rest_bytes, length: 0, length_bytes: 0, in_turn: self.in_turn + 1 };
            }
        }
    }
}

pub(crate) struct PacedIo<T> {
    io: T,
    intake: Rc<Intake>,
    frames: Frames,
    /// Received, but for a later turn.
    held_back: Bytes,
    has_written: bool,
}

impl<T> PacedIo<T> {
    pub(crate) fn new(io: T, intake: Rc<Intake>) -> Self {
        let frames = Frames { rest_bytes: PREFACE.len(), length: 0, length_bytes: 0, in_turn: 0 };
        Self { io, intake, frames, held_back: Bytes::new(), has_written: false }
    }
}

impl<T: AsyncRead + Unpin> PacedIo<T> {
    fn poll_turn(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { io, intake, frames, held_back, .. } = self;
        if intake.must_pause() {
            intake.paused.set(Some(cx.waker().clone()));
            return Poll::Pending;
        }
        let turn_frames = if intake.is_slowed() { SLOW_TURN_FRAMES } else { TURN_FRAMES };
        if frames.in_turn >= turn_frames && frames.rest_bytes == 0 {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        if held_back.is_empty() {
            let start = buffer.filled().len();
            ready!(Pin::new(io).poll_read(cx, buffer))?;
            let end = start + frames.take(&buffer.filled()[start..], turn_frames);
            *held_back = Bytes::copy_from_slice(&buffer.filled()[end..]);
            buffer.set_filled(end);
        } else {
            let taken = frames.take(&held_back[..held_back.len().min(buffer.remaining())], turn_frames);
            buffer.put_slice(&held_back.split_to(taken));
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for PacedIo<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = self.poll_turn(cx, buffer);
        if read.is_pending() {
            self.frames.in_turn = 0;
        }
        read
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for PacedIo<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Self { io, intake, has_written, .. } = self.get_mut();
        *has_written = true;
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

    /// With vectored writes, a large frame takes one system call instead of two. But if h2 learns of them when it starts, it gathers only
    /// frames below 256 bytes into one write, instead of those below 1 KiB. So they are announced after the first write.
    fn is_write_vectored(&self) -> bool {
        self.has_written && self.io.is_write_vectored()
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
    use std::time::Duration;

    use futures::FutureExt;
    use tokio::io::{duplex, join, repeat, AsyncReadExt, AsyncWriteExt, DuplexStream};
    use tokio::net::{TcpListener, TcpStream};
    use vaultdb_edge::Socket;

    use super::*;
    use crate::any_authority::AnyAuthority;
    use crate::backlog::STREAM_BYTES;

    /// The client sends empty frames without end.
    fn connect(
        pool: &Rc<Pool>,
        answers: DuplexStream,
    ) -> PacedIo<impl AsyncRead + AsyncWrite + Unpin + use<>> {
        let mut io = PacedIo::new(join(repeat(0), answers), Intake::new(pool.clone()));
        assert!(io.read_exact(&mut [0; PREFACE.len()]).now_or_never().is_some());
        io
    }

    /// The number of frames in the next turn.
    fn turn(io: &mut (impl AsyncRead + Unpin)) -> usize {
        let reads = std::iter::from_fn(|| io.read(&mut [0; 100]).now_or_never());
        reads.map(|bytes| bytes.expect("it is endless")).sum::<usize>() / FRAME_HEAD_BYTES
    }

    #[tokio::test]
    async fn writes_to_a_socket_are_vectored_after_the_first() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let stream = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("it listens");
        let timeout = Duration::from_secs(60);
        let socket = AnyAuthority::new(Socket::new(stream, timeout, timeout));
        let mut io = PacedIo::new(socket, Intake::new(Rc::new(Pool::new(STREAM_BYTES))));
        assert!(!io.is_write_vectored());
        io.write_all(b"settings").await.expect("the socket has room");
        assert!(io.is_write_vectored());
    }

    #[test]
    fn a_turn_ends_with_a_frame_however_the_bytes_arrive() {
        let frame =
            |length: u32| [&length.to_be_bytes()[1..], &[0xff; 6], &vec![0xff; length as usize]].concat();
        let (first, second) = ([frame(0), frame(70_000), frame(1)].concat(), frame(300));
        for piece_bytes in [1, 2, 11, usize::MAX] {
            let mut frames = Frames { rest_bytes: 0, length: 0, length_bytes: 0, in_turn: 0 };
            let bytes = [&first[..], &second].concat();
            assert_eq!(
                bytes.chunks(piece_bytes).map(|piece| frames.take(piece, 3)).sum::<usize>(),
                first.len()
            );
        }
    }

    #[test]
    fn queued_streams_pause_their_connection_and_slow_the_others() {
        let pool = Rc::new(Pool::new(4 * QUEUED_STREAMS_MAX * STREAM_BYTES));
        let [mut flood, mut other] = [(); 2].map(|()| connect(&pool, duplex(1).0));
        let mut queued: Vec<_> = (0..QUEUED_STREAMS_MAX).map(|_| flood.intake.queue_stream()).collect();
        assert_eq!([turn(&mut flood), turn(&mut other)], [0, TURN_FRAMES]);
        queued.extend((0..QUEUED_STREAMS_MAX).map(|_| flood.intake.queue_stream()));
        assert_eq!(turn(&mut other), SLOW_TURN_FRAMES);
        let own = other.intake.queue_stream();
        assert_eq!(turn(&mut other), 0);
        drop(own);
        assert_eq!(turn(&mut other), SLOW_TURN_FRAMES);
        queued.clear();
        assert_eq!([turn(&mut flood), turn(&mut other)], [TURN_FRAMES; 2]);
    }

    #[test]
    fn a_client_that_takes_no_answers_opens_no_more_streams() {
        let (near, mut far) = duplex(1);
        let mut io = connect(&Rc::new(Pool::new(usize::MAX)), near);
        assert!(io.write_all(b"two").now_or_never().is_none());
        for _ in 0..UNANSWERED_STREAMS_MAX {
            assert_eq!(turn(&mut io), SLOW_TURN_FRAMES);
            io.intake.queue_stream();
        }
        assert_eq!(turn(&mut io), 0);
        assert!(far.read_u8().now_or_never().is_some() && io.write_u8(0).now_or_never().is_some());
        assert_eq!(turn(&mut io), TURN_FRAMES);
    }
}
