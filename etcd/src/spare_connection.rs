//! Serves a connection above the limit of the port: it responds to one probe, or refuses one request.
//!
//! A spare connection has no HTTP/2. A gRPC client would count it as ready, and send it calls that other nodes could serve.

use std::convert::Infallible;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::Request;
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use vaultdb_actors::Spare;
use vaultdb_edge::{accept_tls, Socket};

use crate::answer::failure;
use crate::router;
use crate::services::probes::is_probe_method;
use crate::wire::Wire;
use crate::worker::{Client, Worker};

/// Serves one request, unless the spare permit expires or the server stops first.
///
/// # Errors
/// Fails if the connection fails.
pub(crate) async fn serve(
    worker: &Rc<Worker>,
    client: &Client,
    socket: Socket,
    tls: Option<&Arc<ServerConfig>>,
    spare: &Spare,
) -> io::Result<()> {
    let served = async {
        match tls {
            None => serve_request(worker, client, socket, spare).await,
            Some(tls) => serve_request(worker, client, accept_tls(socket, tls).await?, spare).await,
        }
    };
    tokio::select! {
        biased;
        served = served => served,
        () = spare.expired() => Ok(()),
        () = worker.shared.stop.wait() => Ok(()),
    }
}

async fn serve_request(
    worker: &Rc<Worker>,
    client: &Client,
    io: impl AsyncRead + AsyncWrite + Unpin,
    spare: &Spare,
) -> io::Result<()> {
    let service = service_fn(|request: Request<Incoming>| async move {
        let exceeded = spare.begin_request();
        Ok::<_, Infallible>(match is_probe_method(request.method()) {
            true => router::serve(worker.clone(), client.clone(), request).await,
            false => failure(Wire::Json, &client.outbox, exceeded.into()),
        })
    });
    let mut http = Builder::new();
    http.keep_alive(false).max_buf_size(worker.head_bytes_max());
    http.serve_connection(TokioIo::new(io), service).await.map_err(io::Error::other)
}
