//! The connection of a client: TLS, HTTP/1.1 or HTTP/2, and the reasons to close it.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use futures::FutureExt;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto::Builder;
use rustls::version::{TLS12, TLS13};
use rustls::SupportedProtocolVersion;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use vaultdb_actors::Spare;
use vaultdb_edge::{accept_client, ShownCertificate, Socket};

use crate::options::EtcdOptions;
use crate::outbox::Outbox;
use crate::router;
use crate::spare_connection;
use crate::worker::{Client, Worker};

/// etcdctl 3.5.1 and the Go client of that release offer nothing newer than TLS 1.2.
pub(crate) static TLS_VERSIONS: [&SupportedProtocolVersion; 2] = [&TLS13, &TLS12];
/// h2 closes a connection that has more than one small unread frame for so many bytes of its window.
const WINDOW_BYTES_PER_FRAME: u32 = 512;
/// A keepalive for the lease 1, in a frame of its own.
const REQUEST_BYTES_MIN: u32 = 7;
const HEAD_BYTES_MAX: u32 = 16 * 1024;
/// hyper takes the next message of a stream while less than this is unsent. Also limits the head in HTTP/1.1.
const BUFFER_BYTES_MAX: usize = 64 * 1024;

/// Keeps the requests of a connection on its thread.
#[derive(Clone, Copy)]
struct LocalExecutor;

impl<F: Future + 'static> hyper::rt::Executor<F> for LocalExecutor {
    fn execute(&self, request: F) {
        actix_rt::spawn(request);
    }
}

/// # Errors
/// If the connection cannot be set up.
pub(crate) async fn serve(
    worker: &Rc<Worker>,
    stream: std::net::TcpStream,
    spare: Option<&Arc<Spare>>,
) -> io::Result<()> {
    let (shared, options) = (&worker.shared, &worker.shared.options);
    let outbox = Outbox::new(shared.traffic.clone(), options.unsent_bytes_max);
    let mut client = Client::new(stream.peer_addr()?, outbox);
    let socket = Socket::new(TcpStream::from_std(stream)?, options.stall_timeout, options.tcp_user_timeout);
    if let Some(spare) = spare {
        return Box::pin(spare_connection::serve(worker, &client, socket, spare)).await;
    }
    match &options.tls {
        None => Box::pin(serve_http(worker, &client, socket)).await,
        Some(tls) => {
            let handshake =
                Box::pin(accept_client(socket, tls, &TLS_VERSIONS, shared.edge.certificates.as_ref()));
            tokio::select! {
                () = shared.stop.wait() => {}
                accepted = timeout(options.handshake_timeout, handshake) => {
                    let (stream, certificate) = accepted??;
                    client.certificate = certificate;
                    Box::pin(serve_http(worker, &client, stream)).await;
                }
            }
        }
    }
    Ok(())
}

fn protocols(options: &EtcdOptions) -> Builder<LocalExecutor> {
    let (streams_max, stream_window_bytes) = (options.connection_streams_max, options.stream_window_bytes);
    // The window of the connection must allow a burst on all streams, and a stream that is full of the smallest requests.
    let frames_max = 2 * streams_max + stream_window_bytes / REQUEST_BYTES_MIN;
    let mut builder = Builder::new(LocalExecutor);
    // Without `writev`, hyper copies a whole answer into its own buffer, where nothing counts it.
    builder.http1().writev(true).max_buf_size(BUFFER_BYTES_MAX);
    builder
        .http2()
        .auto_date_header(false)
        .max_concurrent_streams(streams_max)
        // A client may cancel all its requests at once.
        .max_pending_accept_reset_streams(streams_max as usize)
        .initial_connection_window_size((frames_max * WINDOW_BYTES_PER_FRAME).next_power_of_two())
        .initial_stream_window_size(stream_window_bytes)
        .max_header_list_size(HEAD_BYTES_MAX)
        .max_send_buf_size(BUFFER_BYTES_MAX);
    builder
}

async fn serve_http(worker: &Rc<Worker>, client: &Client, io: impl AsyncRead + AsyncWrite + Unpin + 'static) {
    let (shared, options) = (&worker.shared, &worker.shared.options);
    let was_used = Cell::new(false);
    let service = service_fn(|request| {
        was_used.set(true);
        router::serve(worker.clone(), client.clone(), request).map(Ok::<_, Infallible>)
    });
    let protocols = protocols(options);
    let mut connection = pin!(protocols.serve_connection(TokioIo::new(io), service));
    let (mut idle_since, mut is_closing) = (Instant::now(), false);
    loop {
        let should_close = tokio::select! {
            biased;
            _ = &mut connection => return,
            () = shared.abort.wait(), if is_closing => return,
            () = shared.stop.wait(), if !is_closing => true,
            () = sleep(options.stall_timeout) => {
                let is_used = was_used.take() || Rc::strong_count(&client.outbox) > 1;
                if client.outbox.check_stalled() || (is_closing && !is_used) {
                    return;
                }
                if is_used {
                    idle_since = Instant::now();
                }
                idle_since.elapsed() >= options.idle_timeout
                    || client.certificate.as_deref().is_some_and(ShownCertificate::needs_renewal)
            }
        };
        if should_close {
            is_closing = true;
            connection.as_mut().graceful_shutdown();
        }
    }
}
