//! The HTTP server of a node.
//!
//! It turns every request into calls of the actors. Invariants: a request ends by its timeout, and a response never claims more than the
//! node knows.
//!
//! Where to start reading:
//!
//! - `route.rs` has the table of routes, and `router.rs` calls their functions in `handlers/`.
//! - `request/` parses, `response/` encodes, `problem.rs` has all errors.
//! - `dashboard/` polls the members and has the page, which needs no build step: `page.rs` joins `scripts/` and `styles/`, and
//!   `scripts/app.js` connects the parts. The page has no diff or parser of times: it asks the node.
//! - `handlers/undo.rs` reports the batches of an undo; the command line and the dashboard only follow its responses.

mod access_control;
mod audit_log;
mod browser_guard;
mod cluster_guard;
mod connection;
mod dashboard;
mod handlers;
mod options;
mod pipeline;
mod problem;
mod request;
mod request_counters;
mod response;
mod route;
mod router;
mod slow_log;
mod worker;

use std::future::Future;
use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_http::error::DispatchError;
use actix_http::{HttpMessage, HttpService, Request};
use actix_service::{apply_fn_factory, map_config, Service, ServiceFactory, ServiceFactoryExt};
use actix_web::dev::{self, fn_service, AppConfig, Server, ServiceRequest, ServiceResponse};
use actix_web::rt::net::TcpStream;
use actix_web::App;
use futures::FutureExt;
use vaultdb_actors::fairness::ClientConnection;
use vaultdb_actors::{connections_max, NodeHandle, Spare};
use vaultdb_edge::{raise_backlog, Edge, ShownCertificate, StopSignal};

pub use dashboard::cluster::WATCHERS_MAX;
pub use handlers::leases::{LeasePage, LeaseView};
pub use options::{WebOptions, WebSecurity};
pub use response::status_json;

use crate::connection::{unless_expired, Connection};
use crate::dashboard::cluster::Hub;
use crate::dashboard::traffic_history::{record_traffic, TrafficHistory};
use crate::pipeline::{Pipeline, ResponseBody};
use crate::request_counters::RequestCounters;
use crate::response::unsent_answers::UnsentAnswers;
use crate::router::Router;
use crate::worker::Shared;

/// Stops the server.
#[derive(Debug, Clone)]
pub struct ServerHandle {
    server: dev::ServerHandle,
    stop: StopSignal,
}

impl ServerHandle {
    /// Begins to stop the server, even if the returned future is dropped. The future resolves when the server has stopped. A graceful stop
    /// first completes the requests in flight.
    pub fn stop(&self, graceful: bool) -> impl Future<Output = ()> + use<> {
        self.stop.send();
        self.server.stop(graceful)
    }
}

/// Serves on `listener` until the server is stopped through its handle. Signals are left to the caller, and the server
/// must be awaited in a running actix system.
///
/// # Errors
/// Fails if the listener cannot be used.
pub fn serve(
    listener: TcpListener,
    workers: usize,
    options: WebOptions,
    edge: Edge,
    node: NodeHandle,
) -> std::io::Result<(Server, ServerHandle)> {
    let shared = Arc::new(Shared {
        options: options.clone(),
        own_address: listener.local_addr()?,
        connection_limit: node
            .limit_connections("http", connections_max(workers).min(options.connections_max)),
        unsent_answers: Arc::new(UnsentAnswers::new(options.unsent_bytes_max)),
        counters: RequestCounters::new(edge.etcd_calls.clone()),
        stop: StopSignal::default(),
        edge,
    });
    let stop = shared.stop.clone();
    let history = Arc::new(TrafficHistory::new());
    actix_web::rt::spawn(record_traffic(Arc::downgrade(&history), Arc::downgrade(&shared)));
    let hub = Arc::new(Hub::default());
    raise_backlog(&listener)?;
    // `HttpServer` is not used, because it accepts only actix's own types of connections.
    let server = Server::build()
        .workers(workers)
        .max_concurrent_connections(shared.connection_limit.places().div_ceil(workers))
        .disable_signals()
        // actix-server counts whole seconds, and with zero it would drop the responses in flight at once.
        .shutdown_timeout(options.shutdown_timeout.as_secs().max(1))
        .listen("http", listener, move || {
            let router = Router::new(node.worker(), shared.clone(), history.clone(), hub.clone());
            serve_connections(router, shared.clone())
        })?
        .run();
    let handle = ServerHandle { server: server.handle(), stop };
    Ok((server, handle))
}

/// Serves the connections of one web worker.
fn serve_connections(
    router: Router,
    shared: Arc<Shared>,
) -> impl ServiceFactory<TcpStream, Config = (), Response = (), Error = DispatchError, InitError = ()> {
    let router = Rc::new(router);
    let head_timeout = shared.options.request_head_timeout;
    let http =
        http_service(shared.stop.clone(), &shared.options, move |request| Rc::clone(&router).serve(request));
    let callers = shared.edge.callers.clone();
    let own_address = shared.own_address;
    let http = apply_fn_factory(http, move |connection: Connection, http: &_| {
        let client = connection.client();
        let spare = connection.spare();
        let requests = connection.pipeline().run(http.call((connection, client)), head_timeout);
        ClientConnection::new(callers.clone(), client.unwrap_or(own_address).ip())
            .serve(unless_expired(spare, requests))
    });
    let open = fn_service(move |stream: TcpStream| {
        let shared = Arc::clone(&shared);
        // Without the box, each connection would keep the memory of a TLS handshake for as long as it is open.
        Box::pin(async move { Connection::open(stream, &shared).await.map_err(DispatchError::Io) })
    });
    open.and_then(http)
}

/// Builds the HTTP/1 service that decodes the requests of a connection and passes them to `serve`.
fn http_service<
    F: Future<Output = ServiceResponse> + 'static,
    S: Fn(ServiceRequest) -> F + Clone + 'static,
>(
    stop: StopSignal,
    options: &WebOptions,
    serve: S,
) -> impl ServiceFactory<
    (Connection, Option<SocketAddr>),
    Config = (),
    Response = (),
    Error = DispatchError,
    InitError = (),
> + use<F, S> {
    // The application has no routes of its own, because `Router` finds them in the table of `route.rs`.
    let app = App::new().default_service(fn_service(move |request| serve(request).map(Ok)));
    let app =
        apply_fn_factory(map_config(app, |()| AppConfig::default()), |mut request: Request, app: &_| {
            if let Some(spare) = request.conn_data::<Arc<Spare>>() {
                request.extensions_mut().insert(spare.begin_request());
            }
            if let Some(certificate) = request.conn_data::<Rc<ShownCertificate>>() {
                request.extensions_mut().insert(Rc::clone(certificate));
            }
            let served = Pipeline::begin(&mut request);
            let responding = app.call(request);
            async move {
                // The request counts as being served until the body of its response is dropped.
                responding
                    .await
                    .map(|response| response.map_body(|_, body| ResponseBody { body, _served: served }))
            }
        });
    HttpService::build()
        .keep_alive(options.idle_timeout)
        // Zero turns this timeout off. `Pipeline::run` limits the time for a head instead.
        .client_request_timeout(Duration::ZERO)
        .client_disconnect_timeout(options.disconnect_timeout)
        .graceful_shutdown_signal(move || {
            let stop = stop.clone();
            async move { stop.wait().await }
        })
        .on_connect_ext(|connection: &Connection, data| {
            data.insert(connection.pipeline());
            if let Some(spare) = connection.spare() {
                data.insert(spare);
            }
            if let Some(certificate) = connection.certificate() {
                data.insert(certificate);
            }
        })
        .h1(app)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::cell::Cell;
    use std::future::pending;
    use std::io::Write;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Context, Wake, Waker};

    use actix_web::HttpResponse;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use vaultdb_edge::Socket;

    use crate::pipeline::WAITING_MAX;

    use super::*;

    /// More than the server needs to receive what it can.
    const POLLS: usize = 1_000;

    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    /// Behind a request that waits, few are decoded, however many arrive. Then the server sleeps.
    #[test]
    fn few_requests_are_decoded_in_advance() {
        actix_web::rt::System::new().block_on(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            client.set_nonblocking(true).unwrap();
            let requests = b"GET / HTTP/1.1\r\nHost:a\r\n\r\n".repeat(1_000);
            while client.write(&requests).is_ok_and(|written| written > 0) {}

            let options = WebOptions::new("node0");
            let http = http_service(StopSignal::default(), &options, |_| pending());
            let http = http.new_service(()).await.unwrap();
            let connection = Connection::new(
                None,
                Box::new(Socket::new(
                    listener.accept().await.unwrap().0,
                    options.stall_timeout,
                    options.tcp_user_timeout,
                )),
            );
            let pipeline = connection.pipeline();
            let mut server =
                Box::pin(pipeline.clone().run(http.call((connection, None)), options.request_head_timeout));
            let woken = Arc::new(Woken(AtomicBool::new(false)));
            let waker = Waker::from(Arc::clone(&woken));
            for _ in 0..POLLS {
                tokio::task::yield_now().await;
                woken.0.store(false, Ordering::SeqCst);
                assert!(server.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
                assert!(pipeline.waiting() <= WAITING_MAX, "{} requests wait", pipeline.waiting());
            }
            assert_eq!(pipeline.waiting(), WAITING_MAX);
            assert!(!woken.0.load(Ordering::SeqCst), "the server is polled without need");
        });
    }

    /// Requests that actix-http has not decoded for want of room must not pile up: it would decode them all behind one that waits.
    #[test]
    fn few_requests_are_read_in_advance_for_a_slow_reader_of_empty_answers() {
        const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost:a\r\n\r\n";
        const BUFFER_BYTES: usize = 256;
        actix_web::rt::System::new().block_on(async {
            let options = WebOptions::new("node0");
            let answered = Rc::new(Cell::new(0));
            let counter = Rc::clone(&answered);
            let answer = move |request: ServiceRequest| {
                counter.update(|count| count + 1);
                async { request.into_response(HttpResponse::NotModified()) }
            };
            let http = http_service(StopSignal::default(), &options, answer).new_service(()).await.unwrap();
            let (mut client, socket) = tokio::io::duplex(BUFFER_BYTES);
            let connection = Connection::new(None, Box::new(socket));
            let pipeline = connection.pipeline();
            let mut server =
                Box::pin(pipeline.run(http.call((connection, None)), options.request_head_timeout));
            let requests = REQUEST.repeat(BUFFER_BYTES);
            let mut sent_bytes = 0;
            for _ in 0..POLLS {
                tokio::task::yield_now().await;
                let rest = &requests[sent_bytes % REQUEST.len()..];
                sent_bytes += client.write(rest).now_or_never().map_or(0, Result::unwrap);
                assert!(server.as_mut().now_or_never().is_none());
                client.read(&mut [0; BUFFER_BYTES / 2]).now_or_never();
                // The socket holds one buffer, and the connection holds back another.
                let ahead = sent_bytes.saturating_sub(2 * BUFFER_BYTES) / REQUEST.len();
                assert!(ahead <= answered.get() + WAITING_MAX, "{ahead} are read, {answered:?} answered");
            }
            assert!(answered.get() > POLLS, "{answered:?} are answered");
        });
    }

    /// A connection that waited for an answer to those bytes would be aborted later, and count towards the limit until then.
    #[test]
    fn the_rest_of_a_refused_body_is_not_a_request() {
        actix_web::rt::System::new().block_on(async {
            let options = WebOptions::new("node0");
            let refuse =
                |request: ServiceRequest| async { request.into_response(HttpResponse::TooManyRequests()) };
            let http = http_service(StopSignal::default(), &options, refuse).new_service(()).await.unwrap();
            let (mut client, socket) = tokio::io::duplex(4096);
            let connection = Connection::new(None, Box::new(socket));
            let server =
                connection.pipeline().run(http.call((connection, None)), options.request_head_timeout);
            let upload = async {
                client.write_all(b"PUT / HTTP/1.1\r\nHost:a\r\nContent-Length: 4\r\n\r\nbo").await.unwrap();
                assert_eq!(client.read_u8().await.unwrap(), b'H');
                client.write_all(b"dy").await.unwrap();
                client.shutdown().await.unwrap();
            };
            let (ended, ()) = tokio::join!(server, upload);
            assert!(ended.is_ok(), "{ended:?}");
        });
    }
}
