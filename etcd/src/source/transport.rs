//! Opens an HTTP/2 connection to one URL, with or without TLS.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::pin::pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::http::uri::Authority;
use hyper::{HeaderMap, Request, Response, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::pki_types::ServerName;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use vaultdb_actors::follow::SourceError;
use vaultdb_client::resolver;
use vaultdb_client::tls::trust_other_system;
use vaultdb_kv::follow::Credentials;

use super::counted_reader::CountedReader;
use super::errors::{before_first_answer, of_text, of_transport, suspect_certificate};

/// etcd drops clients that ping more often than every 5 s, or without an open call.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// What the source may send of one answer before it is read.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// Takes no memory. h2 allows one small unread frame for each 512 bytes of it, and a watch may fill its window with frames of 32.
const CONNECTION_WINDOW_BYTES: u32 = STREAM_WINDOW_BYTES / 32 * 512 * 2;

pub(super) type Frames = BoxStream<'static, Result<Frame<Bytes>, Infallible>>;

/// The connection closes once this and all answers are dropped.
pub(super) struct Transport {
    /// The scheme and the authority.
    origin: String,
    sender: SendRequest<StreamBody<Frames>>,
    /// Why the connection has ended. Later requests only fail as cancelled.
    failure: Arc<OnceLock<SourceError>>,
    has_answered: AtomicBool,
    received_bytes: Arc<AtomicU64>,
    /// For a failure before the first answer.
    advice: fn(String) -> SourceError,
}

impl Transport {
    pub(super) async fn open(url: &str, credentials: &Credentials) -> Result<Self, SourceError> {
        let (is_tls, authority) = parse(url)?;
        let tls = tls_config(is_tls, credentials)?;
        let host = authority.host().trim_matches(['[', ']']);
        let port = authority.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let socket = resolver::connect(host, port).await.map_err(|error| match error.kind() {
            ErrorKind::ConnectionRefused => of_text("connection refused"),
            _ => of_transport(&error),
        })?;
        socket.set_nodelay(true).map_err(|error| of_transport(&error))?;
        let Some(tls) = tls else {
            return Self::on(socket, format!("http://{authority}"), SourceError::NoGrpc).await;
        };
        let name =
            ServerName::try_from(host.to_owned()).map_err(|error| refused(format!("{host}: {error}")))?;
        let socket = TlsConnector::from(tls).connect(name, socket).await;
        let socket =
            socket.map_err(|error| before_first_answer(of_transport(&error), SourceError::NoGrpc))?;
        Self::on(socket, format!("https://{authority}"), suspect_certificate).await
    }

    async fn on(
        socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        origin: String,
        advice: fn(String) -> SourceError,
    ) -> Result<Self, SourceError> {
        let mut builder = Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let (reader, writer) = tokio::io::split(socket);
        let received_bytes = Arc::<AtomicU64>::default();
        let socket =
            tokio::io::join(CountedReader { reader, received_bytes: received_bytes.clone() }, writer);
        let opened = builder.handshake(TokioIo::new(socket)).await;
        let (sender, connection) =
            opened.map_err(|error| before_first_answer(of_transport(&error), advice))?;
        let failure = Arc::new(OnceLock::new());
        let cause = failure.clone();
        tokio::spawn(async move {
            let mut connection = pin!(connection);
            if let Err(error) = connection.as_mut().await {
                cause.get_or_init(|| of_transport(&error));
            }
        });
        Ok(Self { origin, sender, failure, has_answered: AtomicBool::new(false), received_bytes, advice })
    }

    pub(super) fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Relaxed)
    }

    pub(super) async fn post(
        &self,
        path: &str,
        headers: HeaderMap,
        body: Frames,
    ) -> Result<Response<Incoming>, SourceError> {
        let request = Request::post(format!("{}{path}", self.origin)).body(StreamBody::new(body));
        let mut request = request.expect("the origin is that of a valid URL");
        *request.headers_mut() = headers;
        let answer = self.sender.clone().send_request(request).await;
        let has_answered = self.has_answered.fetch_or(answer.is_ok(), Relaxed);
        answer.map_err(|error| match self.failure.get().cloned().unwrap_or_else(|| of_transport(&error)) {
            error if has_answered => error,
            error => before_first_answer(error, self.advice),
        })
    }
}

/// Fails as [`Transport::open`] does before it connects.
pub(super) fn check(url: &str, credentials: &Credentials) -> Result<(), SourceError> {
    let (is_tls, _) = parse(url)?;
    tls_config(is_tls, credentials).map(drop)
}

/// Whether it is `https`, and its host and port. The error does not repeat the URL, which may have a password.
fn parse(url: &str) -> Result<(bool, Authority), SourceError> {
    let parts = url.parse::<Uri>().ok().and_then(|uri| {
        let is_tls = uri.scheme_str().filter(|scheme| ["http", "https"].contains(scheme))? == "https";
        let authority = uri.authority()?.clone();
        let port = authority.port_u16().map(|port| format!(":{port}")).unwrap_or_default();
        let is_plain = authority == format!("{}{port}", authority.host()) && !authority.host().is_empty();
        (is_plain && uri.path() == "/" && uri.query().is_none()).then_some((is_tls, authority))
    });
    parts.ok_or_else(|| refused("a URL of the source must be http://HOST:PORT or https://HOST:PORT"))
}

fn tls_config(is_tls: bool, credentials: &Credentials) -> Result<Option<Arc<ClientConfig>>, SourceError> {
    let identity = match (&credentials.cert, &credentials.key) {
        (Some(cert), Some(key)) => Some(format!("{cert}\n{key}")),
        (None, None) => None,
        _ => return Err(refused("give both --etcd-cert and --etcd-key, or neither")),
    };
    let authority = match (is_tls, &credentials.ca) {
        (true, Some(authority)) => authority,
        (true, None) => return Err(refused("for https, give --etcd-ca")),
        (false, None) if identity.is_none() => return Ok(None),
        // The operator expects TLS, so no password may leave without it.
        (false, _) => {
            return Err(refused("with --etcd-ca or --etcd-cert, every URL must begin with https://"))
        }
    };
    let config = trust_other_system(authority.as_bytes(), identity.as_deref().map(str::as_bytes));
    let mut config = Arc::unwrap_or_clone(config.map_err(|error| refused(error.to_string()))?);
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Some(config.into()))
}

fn refused(reason: impl Into<String>) -> SourceError {
    SourceError::Refused { reason: reason.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_only_a_scheme_a_host_and_a_port() {
        for (url, is_tls, host) in
            [("http://a:1", false, "a"), ("https://[::1]:2379/", true, "[::1]"), ("https://a", true, "a")]
        {
            let (found_tls, authority) = parse(url).expect("valid");
            assert_eq!((found_tls, authority.host()), (is_tls, host));
        }
        let others = [
            "",
            "a:1",
            "unix://a:1",
            "http://:1",
            "http://a:65536",
            "http://a:1/v3",
            "http://a:1?b",
            "http://u:p@a:1",
        ];
        for url in others {
            assert!(parse(url).is_err(), "{url}");
        }
    }
}
