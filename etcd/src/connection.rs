//! Serves the connection of a client: sets up TLS and HTTP/1.1 or HTTP/2, and decides when to close it.

use std::cell::Cell;
use std::convert::Infallible;
use std::error::Error;

use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use futures::FutureExt;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use vaultdb_actors::fairness::ClientConnection;
use vaultdb_actors::{is_short_of_answer_memory, Spare};
use vaultdb_edge::{accept_client, begins_with_tls, log_refusal, CertificateRules, ShownCertificate, Socket};

use crate::answer::counted;
use crate::any_authority::AnyAuthority;
use crate::backlog::Backlog;
use crate::intake::{Intake, PacedIo};
use crate::outbox::Outbox;
use crate::port::OpenPort;
use crate::request_body::REQUEST_BYTES_MIN;
use crate::router;
use crate::spare_connection;
use crate::stream_turns::StreamTurns;

use crate::worker::{Client, Worker};

/// h2 closes a connection that has more than one small unread frame for so many bytes of its window.
const WINDOW_BYTES_PER_FRAME: u32 = 512;
/// hyper takes the next message of a stream while less than this is unsent. This also limits the head in HTTP/1.1.
const BUFFER_BYTES_MAX: usize = 64 * 1024;

/// Serves one connection until it ends. `spare` is set if the connection is above the limits of the port.
///
/// # Errors
/// Fails if the connection cannot be set up.
pub(crate) async fn serve(
    worker: &Rc<Worker>,
    stream: std::net::TcpStream,
    OpenPort { port: rules, tls, spare_tls }: &OpenPort,
    spare: Option<&Arc<Spare>>,
) -> io::Result<()> {
    let shared = &worker.shared;
    let options = &worker.shared.options;
    let outbox =
        Outbox::new(Backlog::new(worker.pool.clone()), shared.traffic.clone(), options.unsent_bytes_max);
    let mut client = Client::new(stream.peer_addr()?, outbox);
    client.is_for_metrics = rules.is_for_metrics;
    let socket = Socket::new(TcpStream::from_std(stream)?, options.stall_timeout, options.tcp_user_timeout);
    if let Some(spare) = spare {
        // A spare connection is not asked for a certificate, so it is closed if the port requires one.
        let requires_certificate =
            shared.edge.certificates.as_ref().is_some_and(CertificateRules::are_required);
        if tls.is_some() && requires_certificate {
            return Ok(());
        }
        return Box::pin(spare_connection::serve(worker, &client, socket, spare_tls.as_ref(), spare)).await;
    }
    let (port, address) = socket.ends()?;
    client.has_tls = match rules.is_tls_optional {
        true => timeout(options.request_head_timeout, begins_with_tls(&socket)).await??,
        false => tls.is_some(),
    };
    let served = match tls.as_ref().filter(|_| client.has_tls) {
        None => Box::pin(serve_http(worker, &client, socket)).await,
        Some(tls) => {
            let handshake = Box::pin(accept_client(socket, tls, shared.edge.certificates.as_ref()));
            tokio::select! {
                () = shared.stop.wait() => Ok(()),
                accepted = timeout(options.request_head_timeout, handshake) => {
                    let (stream, certificate) = accepted??;
                    client.certificate = certificate;
                    Box::pin(serve_http(worker, &client, stream)).await
                }
            }
        }
    };
    if let Some(reason) = served.err().and_then(|error| protocol_violation(&*error)) {
        log_refusal(port, address, reason);
    }
    Ok(())
}

/// Describes how the client has violated the protocol. Returns `None` if the connection has merely broken.
fn protocol_violation(error: &(dyn Error + 'static)) -> Option<String> {
    let error = error.downcast_ref::<hyper::Error>()?;
    match error.source() {
        Some(cause) if !error.is_user() && !cause.is::<io::Error>() => Some(format!("{error}: {cause}")),
        _ => error.is_parse().then(|| format!("{error}; this may be TLS on a port without it")),
    }
}

fn protocols(worker: &Worker, executor: StreamTurns) -> Builder<StreamTurns> {
    let options = &worker.shared.options;
    let streams_max = options.connection_streams_max;
    let stream_window_bytes = options.stream_window_bytes;
    // The window of the connection must allow a burst on all streams, and a stream that is full of the smallest requests.
    let frames_max = 2 * streams_max + stream_window_bytes / REQUEST_BYTES_MIN;
    let mut builder = Builder::new(executor);
    // Without `writev`, hyper copies a whole response into its own buffer, where nothing counts it.
    builder.http1().writev(true).max_buf_size(BUFFER_BYTES_MAX);
    builder
        .http2()
        .auto_date_header(false)
        .max_concurrent_streams(streams_max)
        // A client may cancel all its requests at once.
        .max_pending_accept_reset_streams(streams_max as usize)
        .initial_connection_window_size((frames_max * WINDOW_BYTES_PER_FRAME).next_power_of_two())
        .initial_stream_window_size(stream_window_bytes)
        .max_header_list_size(worker.head_bytes_max() as u32)
        .max_send_buf_size(BUFFER_BYTES_MAX);
    builder
}

async fn serve_http(
    worker: &Rc<Worker>,
    client: &Client,
    io: impl AsyncRead + AsyncWrite + Unpin + 'static,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let shared = &worker.shared;
    let options = &worker.shared.options;
    let was_used = Cell::new(false);
    let service = service_fn(|request| {
        was_used.set(true);
        // The future is boxed, because hyper moves it several times.
        Box::pin(router::serve(worker.clone(), client.clone(), request))
            .map(|response| Ok::<_, Infallible>(counted(response)))
    });
    let fair = ClientConnection::new(shared.edge.callers.clone(), client.address.ip());
    let intake = Intake::new(worker.pool.clone());
    let protocols = protocols(worker, StreamTurns::start(fair.clone(), intake.clone()));
    let io = PacedIo::new(AnyAuthority::new(io), intake);
    let mut connection = pin!(protocols.serve_connection(TokioIo::new(io), service));
    let mut idle_since = Instant::now();
    let mut is_closing = false;
    // Requests of HTTP/1.1 run in this task.
    let until_closed = async {
        loop {
            let should_close = tokio::select! {
                biased;
                served = &mut connection => return served,
                () = shared.abort.wait(), if is_closing => return Ok(()),
                () = shared.stop.wait(), if !is_closing => true,
                () = sleep(options.stall_timeout) => {
                    // Each request in progress and each unsent message holds a reference to the outbox.
                    let is_used = was_used.take() || Rc::strong_count(&client.outbox) > 1;
                    let has_stalled = client.outbox.check_stalled(is_short_of_answer_memory(&worker.node));
                    if has_stalled || (is_closing && !is_used) {
                        return Ok(());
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
    };
    fair.serve(until_closed).await
}
