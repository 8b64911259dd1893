//! The TCP socket of a client. Fails when the client no longer takes its answer.

use std::future::Future;
use std::io::{self, IoSlice};
use std::net::{IpAddr, TcpListener};
use std::pin::Pin;
use std::task::{ready, Context, Poll};
use std::time::Duration;

use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::{sleep, Sleep};

/// New connections that wait until a worker accepts them.
const BACKLOG: i32 = 4_096;
/// After this many bytes, a connection lets the others of its thread read, and its own requests run. It could otherwise start
/// thousands of requests at once.
const TURN_BYTES: usize = 16 * 1024;

/// The standard library listens with room for 128. A client beyond that tries again after a second.
pub fn raise_backlog(listener: &TcpListener) -> io::Result<()> {
    Ok(rustix::net::listen(listener, BACKLOG)?)
}

/// Limits the kernel's buffers of each connection that the listener will accept, because they count as memory of the control group.
/// Data that is on its way to the client is not limited, so a long round trip does not slow answers down.
pub fn limit_buffers(listener: &TcpListener, bytes: usize) -> io::Result<()> {
    let socket = SockRef::from(listener);
    #[cfg(target_os = "linux")]
    socket.set_tcp_notsent_lowat(u32::try_from(bytes).unwrap_or(u32::MAX))?;
    socket.set_recv_buffer_size(bytes)
}

pub struct Socket {
    stream: TcpStream,
    stall_timeout: Duration,
    /// Runs while the client takes no data.
    stall: Option<Pin<Box<Sleep>>>,
    read_in_turn: usize,
    /// An empty task, which can end only after the connection has given up the thread. It is not enough to return `Pending` once,
    /// because HTTP/2 tries to read again after each request that it has started.
    next_turn: Option<JoinHandle<()>>,
}

impl Socket {
    pub fn new(stream: TcpStream, stall_timeout: Duration, tcp_user_timeout: Duration) -> Self {
        // A socket that refuses an option still works.
        #[cfg(target_os = "linux")]
        let _ = SockRef::from(&stream).set_tcp_user_timeout(Some(tcp_user_timeout));
        // Notices that a client is gone while nothing is sent to it.
        let _ = set_tcp_keepidle(&stream, tcp_user_timeout);
        let _ = set_socket_keepalive(&stream, true);
        // Small answers must not wait for the acknowledgement of earlier ones.
        let _ = stream.set_nodelay(true);
        Self { stream, stall_timeout, stall: None, read_in_turn: 0, next_turn: None }
    }

    /// The local port and the client's address.
    pub fn ends(&self) -> io::Result<(u16, IpAddr)> {
        Ok((self.stream.local_addr()?.port(), self.stream.peer_addr()?.ip()))
    }

    fn limit_stall(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let Poll::Ready(written) = written else {
            let stall = self.stall.get_or_insert_with(|| Box::pin(sleep(self.stall_timeout)));
            ready!(stall.as_mut().poll(cx));
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        };
        self.stall = None;
        Poll::Ready(written)
    }

    /// The next byte, which stays to be read. `None` if the client has closed its sending side.
    pub(super) async fn peek(&self) -> io::Result<Option<u8>> {
        let mut first = [0];
        let received = self.stream.peek(&mut first).await?;
        Ok((received > 0).then_some(first[0]))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.read_in_turn >= TURN_BYTES {
            let next_turn = this.next_turn.get_or_insert_with(|| tokio::spawn(async {}));
            ready!(Pin::new(next_turn).poll(cx))?;
            (this.read_in_turn, this.next_turn) = (0, None);
        }
        let (read, filled) = (std::mem::take(&mut this.read_in_turn), buffer.filled().len());

        ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
        this.read_in_turn = read + buffer.filled().len() - filled;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write(cx, bytes);
        this.limit_stall(cx, written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write_vectored(cx, parts);
        this.limit_stall(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::task::Waker;

    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn a_connection_reads_no_more_until_it_has_given_up_the_thread() -> io::Result<()> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let mut client = std::net::TcpStream::connect(listener.local_addr()?)?;
        client.write_all(&[7; TURN_BYTES + 1])?;
        let limit = Duration::from_secs(60);
        let mut socket = Socket::new(listener.accept().await?.0, limit, limit);
        socket.read_exact(&mut [0; TURN_BYTES]).await?;
        for _ in 0..3 {
            let mut context = Context::from_waker(Waker::noop());
            assert!(Pin::new(&mut socket).poll_read(&mut context, &mut ReadBuf::new(&mut [0])).is_pending());
        }
        assert_eq!(socket.read_u8().await?, 7);
        Ok(())
    }
}
