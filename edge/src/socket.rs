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
use tokio::time::{sleep, Sleep};

/// New connections that wait until a worker accepts them.
const BACKLOG: i32 = 4_096;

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
        Self { stream, stall_timeout, stall: None }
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
        Pin::new(&mut self.get_mut().stream).poll_read(cx, buffer)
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

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
