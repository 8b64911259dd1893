//! Reads and writes the connection of a client, over TCP or TLS. It closes the connection when actix-http would wait for a client that may
//! no longer be there to read its response.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{ready, Context, Poll};
use std::time::Duration;

use actix_web::rt::net::TcpStream;
use bytes::Bytes;
use futures::future::Either;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{sleep, timeout, Instant, Sleep};
use vaultdb_actors::{Place, Spare};
use vaultdb_edge::{accept_client, ShownCertificate, Socket};

use crate::pipeline::Pipeline;
use crate::response::unreadable;
use crate::worker::Shared;

/// How long a client that has closed its sending side may wait for each piece of its response. TCP does not tell whether such a client
/// still reads, like `nc`, or is gone.
const HALF_CLOSED_WAIT: Duration = Duration::from_secs(1);

type Timer = Option<Pin<Box<Sleep>>>;

pub(crate) trait Transport: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Transport for T {}

pub(crate) struct Connection {
    client: Option<SocketAddr>,
    /// This is a [`Socket`], or TLS on top of one.
    ///
    /// The socket notices a client that stops reading. It does so below TLS, whose buffer would hide the stall.
    /// The connection notices a client that sends a request and then closes its sending side. It does so above TLS, so that the
    /// messages of TLS itself count neither as a request nor as a response.
    stream: Box<dyn Transport>,
    /// Whether data has been received since data was last sent.
    is_asked: bool,
    /// This timer runs once the client has closed its sending side before the end of a response.
    half_closed: Timer,
    /// Whether the last write or flush has to wait for the client.
    is_blocked: bool,
    pipeline: Pipeline,
    /// The bytes that were received, but not handed to actix-http yet.
    held_back: Bytes,
    /// The unsent rest of the response to a request that no handler sees.
    explanation: Option<Bytes>,
    /// Counts the connection against the limits of the port until it is dropped.
    permit: Option<Place>,
    certificate: Option<Rc<ShownCertificate>>,
}

impl Connection {
    /// Admits a new connection, and performs the TLS handshake if the port has TLS.
    ///
    /// # Errors
    /// Fails if the client's address has too many connections. Also fails if the handshake fails, takes too long, or is not complete when
    /// the server stops.
    pub(crate) async fn open(stream: TcpStream, shared: &Shared) -> io::Result<Self> {
        let options = &shared.options;
        let client = stream.peer_addr()?;
        let permit = shared.connection_limit.admit(client.ip())?;
        let socket = Socket::new(stream, options.stall_timeout, options.tcp_user_timeout);
        let (stream, certificate): (Box<dyn Transport>, _) = match &options.tls {
            None => (Box::new(socket), None),
            Some(tls) => {
                let handshake = accept_client(socket, tls, shared.edge.certificates.as_ref());
                let handshake = unless_expired(permit.spare().cloned(), handshake);
                let (stream, certificate) = tokio::select! {
                    () = shared.stop.wait() => return Err(io::ErrorKind::ConnectionAborted.into()),
                    accepted = timeout(options.request_head_timeout, handshake) => accepted??,
                };
                (Box::new(stream), certificate)
            }
        };
        Ok(Self { permit: Some(permit), certificate, ..Self::new(Some(client), stream) })
    }

    pub(crate) fn new(client: Option<SocketAddr>, stream: Box<dyn Transport>) -> Self {
        let pipeline = Pipeline::default();
        let held_back = Bytes::new();
        Self {
            client,
            stream,
            is_asked: false,
            half_closed: None,
            is_blocked: false,
            pipeline,
            held_back,
            explanation: None,
            permit: None,
            certificate: None,
        }
    }

    pub(crate) fn client(&self) -> Option<SocketAddr> {
        self.client
    }

    pub(crate) fn certificate(&self) -> Option<Rc<ShownCertificate>> {
        self.certificate.clone()
    }

    /// Returns the spare permit of a connection above the limits, and `None` for any other connection.
    pub(crate) fn spare(&self) -> Option<Arc<Spare>> {
        self.permit.as_ref()?.spare().cloned()
    }

    pub(crate) fn pipeline(&self) -> Pipeline {
        self.pipeline.clone()
    }

    fn poll_send(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.is_blocked = written.is_pending();
        let written = ready!(written);
        self.is_asked = false;
        if let Some(wait) = &mut self.half_closed {
            wait.as_mut().reset(Instant::now() + HALF_CLOSED_WAIT);
        }
        Poll::Ready(written)
    }

    /// Sends what is left of the explanation, if there is one.
    fn poll_explain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(rest) = self.explanation.clone().filter(|rest| !rest.is_empty()) {
            match ready!(self.poll_send(cx, &rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.explanation = Some(rest.slice(written..)),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Responds with 408 to a first request whose head is late. The returned error ends the connection.
    fn poll_time_out(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.explanation.get_or_insert_with(unreadable::late_head);
        ready!(self.poll_explain(cx))?;
        ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    /// Reads from the stream. If the client has closed its sending side while it may await a response, actix-http is not told at once.
    fn poll_receive(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        if buffer.filled().len() > before {
            self.is_asked = true;
            self.pipeline.next_epoch();
            return Poll::Ready(Ok(()));
        }
        // A read without bytes means that the client has closed its sending side.
        self.pipeline.note_end_of_input();
        if let Some(wait) = &mut self.half_closed {
            if !self.pipeline.is_idle() {
                // The socket limits the wait for a client that does not read.
                if self.is_blocked {
                    wait.as_mut().reset(Instant::now() + HALF_CLOSED_WAIT);
                }
                ready!(wait.as_mut().poll(cx));
                // After a regular end of the input, actix-http would wait until it has a response. An error ends that wait.
                return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
            }
        } else if self.is_asked || !self.pipeline.is_idle() {
            // The last bytes may be a request, or only the rest of a refused body. That is known once actix-http has decoded them.
            self.half_closed = Some(Box::pin(sleep(HALF_CLOSED_WAIT)));
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }
}

/// Ends the work of a connection when its spare permit expires.
pub(crate) fn unless_expired<T, E: From<io::Error>>(
    spare: Option<Arc<Spare>>,
    work: impl Future<Output = Result<T, E>>,
) -> impl Future<Output = Result<T, E>> {
    let Some(spare) = spare else { return Either::Left(work) };
    // The future is boxed, so that those of all other connections stay small.
    Either::Right(Box::pin(async move {
        tokio::select! {
            biased;
            done = work => done,
            () = spare.expired() => Err(io::Error::from(io::ErrorKind::TimedOut).into()),
        }
    }))
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.pipeline.is_overdue() {
            return this.poll_time_out(cx);
        }
        let before = buffer.filled().len();
        if this.held_back.is_empty() {
            ready!(this.poll_receive(cx, buffer))?;
            let received = &buffer.filled()[before..];
            let admitted = this.pipeline.admit(received);
            if admitted == received.len() {
                return Poll::Ready(Ok(()));
            }
            this.held_back = Bytes::copy_from_slice(&received[admitted..]);
            buffer.set_filled(before + admitted);
        } else {
            let next = this.held_back.len().min(buffer.remaining());
            let admitted = this.pipeline.admit(&this.held_back[..next]);
            buffer.put_slice(&this.held_back.split_to(admitted));
            this.is_asked = true;
        }
        match buffer.filled().len() > before {
            true => Poll::Ready(Ok(())),
            // All bytes are held back. `Pipeline::run` wakes the server when it can have more.
            false => Poll::Pending,
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        // If no handler has a response to write, these bytes come from actix-http itself, and may be a refusal without a reason.
        if !this.pipeline.owes_response() && this.explanation.is_none() {
            this.explanation = unreadable::explain(bytes);
        }
        // actix-http offers its own bytes again until they count as written, and then closes the connection.
        if this.explanation.is_some() {
            return this.poll_explain(cx).map_ok(|()| bytes.len());
        }
        this.poll_send(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.pipeline.note_flush();
        let flushed = Pin::new(&mut this.stream).poll_flush(cx);
        this.is_blocked = flushed.is_pending();
        flushed
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use futures::FutureExt;
    use tokio::io::{duplex, AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_half_closed_client_may_pause_while_its_answer_is_sent() {
        let (mut client, socket) = duplex(1);
        let mut connection = Connection::new(None, Box::new(socket));
        client.write_u8(b'G').await.unwrap();
        client.shutdown().await.unwrap();
        connection.read_u8().await.unwrap();
        assert!(connection.read_u8().now_or_never().is_none());

        assert!(connection.write_all(b"OK").now_or_never().is_none());
        connection.half_closed.as_mut().unwrap().await;
        assert!(connection.read_u8().now_or_never().is_none(), "the connection has ended");

        client.read_u8().await.unwrap();
        connection.write_u8(b'K').await.unwrap();
        assert_eq!(connection.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
    }
}
