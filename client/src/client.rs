//! One request to one node, within limits.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, ETAG, USER_AGENT};
use hyper::Method;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use rustls::ClientConfig;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use vaultdb_kv::backup::{BackupFormat, FORMAT_HEADER};
use vaultdb_kv::etag::revision_of_etag;
use vaultdb_kv::limits::VALUE_BYTES_MAX_DEFAULT;
use vaultdb_kv::{text, ClusterSecrets, LeaseId, Revision};

use crate::error::{ClientError, ErrorKind};
use crate::messages::{CreatedToken, JoinRequest, JoinResponse, NewToken, Status};
use crate::own_cluster::{Named, ANY_CLUSTER, CLUSTER_HEADER};
use crate::request::Request;
use crate::resolver::Lookup;
use crate::tls::trust_nobody;

/// Well below the 75 s after which a node closes an idle connection.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Limits of each request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Until the TCP connection is open.
    pub connect_timeout: Duration,
    /// Until the answer is complete, connecting included.
    pub timeout: Duration,
    /// Of a download: until it begins, and between two pieces.
    pub idle_timeout: Duration,
    /// Longest answer that is not a download.
    pub body_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(10),
            timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(30),
            body_bytes_max: 2 * VALUE_BYTES_MAX_DEFAULT,
        }
    }
}

/// Makes the token that a request is sent with. Space, line ends and a byte order mark around it are ignored.
pub type Bearer = Arc<dyn Fn() -> String + Send + Sync>;

/// How a client and the nodes recognise each other. By default they do not.
#[derive(Clone, Default)]
pub struct Credentials {
    /// Which nodes to trust: see [`crate::tls`]. `None` is HTTP without TLS.
    pub tls: Option<Arc<ClientConfig>>,
    pub bearer: Option<Bearer>,
}

impl Credentials {
    /// For a secure cluster. `tls` comes from [`crate::tls::trust_authority`].
    pub fn secure(tls: Arc<ClientConfig>, token: impl Into<String>) -> Self {
        let token = token.into();
        Self { tls: Some(tls), bearer: Some(Arc::new(move || token.clone())) }
    }
}

/// Never shows a token.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

/// Sends requests to any node; an address is `host:port`. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Client {
    http: legacy::Client<HttpsConnector<HttpConnector<Lookup>>, Full<Bytes>>,
    limits: Limits,
    credentials: Credentials,
}

/// A complete answer, whatever its status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    /// The revision of the key that the answer is about.
    pub etag: Option<Revision>,
    /// The create revision and the version of a key that was read.
    pub lineage: Option<(Revision, u64)>,
    /// The lease of that key.
    pub lease: Option<LeaseId>,
    pub body: Vec<u8>,
}

/// An answer of any length that is read piece by piece.
#[derive(Debug)]
pub struct Download {
    address: String,
    idle_timeout: Duration,
    response: hyper::Response<Incoming>,
}

impl Client {
    /// Opens a connection for each request: a connection lives on the runtime that opened it, and a node has several.
    pub fn new(limits: Limits, credentials: Credentials) -> Self {
        Self::pooled(limits, credentials, 0)
    }

    /// Like [`Client::new`], with the addresses that [`crate::resolver`] remembers.
    #[doc(hidden)]
    pub fn of_node(limits: Limits, credentials: Credentials) -> Self {
        Self::build(limits, credentials, 0, Lookup::Remembered)
    }

    pub(crate) fn pooled(limits: Limits, credentials: Credentials, idle_connections_max: usize) -> Self {
        Self::build(limits, credentials, idle_connections_max, Lookup::Fresh)
    }

    fn build(limits: Limits, credentials: Credentials, idle_connections_max: usize, lookup: Lookup) -> Self {
        let tls = credentials.tls.as_deref().cloned().unwrap_or_else(trust_nobody);
        let mut tcp = HttpConnector::new_with_resolver(lookup);
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(limits.connect_timeout));
        let http = legacy::Client::builder(TokioExecutor::new())
            .pool_max_idle_per_host(idle_connections_max)
            .pool_idle_timeout(POOL_IDLE_TIMEOUT)
            .build(HttpsConnector::from((tcp, tls)));
        Self { http, limits, credentials }
    }

    /// The same client with another [`Limits::timeout`].
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { limits: Limits { timeout, ..self.limits }, ..self.clone() }
    }

    /// The same client with another token, or with none.
    pub(crate) fn with_token(&self, token: Option<String>) -> Self {
        let bearer = token.map(|token| Arc::new(move || token.clone()) as Bearer);
        Self { credentials: Credentials { bearer, ..self.credentials.clone() }, ..self.clone() }
    }

    /// `GET /status`.
    pub async fn status(&self, address: &str) -> Result<Status, ClientError> {
        parse(address, &self.get(address, "/status").await?)
    }

    /// `POST /join`.
    pub async fn join(&self, address: &str, request: &JoinRequest) -> Result<JoinResponse, ClientError> {
        let response = self.exchange(address, Request::post("/join", request)).await?;
        parse(address, &success(address, response)?)
    }

    /// `GET /v1/cluster-secret`, for a node that joins.
    pub async fn cluster_secret(&self, address: &str) -> Result<ClusterSecrets, ClientError> {
        let text = String::from_utf8(self.get(address, "/v1/cluster-secret").await?).unwrap_or_default();
        // The error must not repeat the secret.
        ClusterSecrets::parse(&text).map_err(|e| error(address, ErrorKind::Unexpected(e.to_string())))
    }

    /// The body at `path`, which includes the query.
    pub async fn get(&self, address: &str, path: &str) -> Result<Vec<u8>, ClientError> {
        success(address, self.send(address, Method::GET, path, Vec::new()).await?)
    }

    /// `POST /v1/tokens`.
    pub async fn create_token(&self, address: &str, token: &NewToken) -> Result<CreatedToken, ClientError> {
        let response = self.exchange(address, Request::post("/v1/tokens", token)).await?;
        parse(address, &success(address, response)?)
    }

    /// Sends any request; `body` is JSON or empty.
    ///
    /// # Errors
    /// [`ClientError`], but for no complete answer, whatever its status.
    pub async fn send(
        &self,
        address: &str,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<Response, ClientError> {
        self.exchange(address, Request::json(method, path, body)).await
    }

    /// Posts JSON to another system. `authorization` is the whole value of that header.
    ///
    /// # Errors
    /// As for [`Client::send`].
    pub async fn post_as(
        &self,
        authorization: Option<&str>,
        address: &str,
        path: &str,
        body: Vec<u8>,
    ) -> Result<Response, ClientError> {
        let mut request = Request::json(Method::POST, path, body);
        request.headers.extend(authorization.map(|value| ("authorization", value.to_owned())));
        self.exchange(address, request).await
    }

    pub(crate) async fn exchange(&self, address: &str, request: Request) -> Result<Response, ClientError> {
        let Limits { timeout, body_bytes_max, .. } = self.limits;
        let exchange = async {
            let mut response = self.begin(address, request).await?;
            let mut body = Vec::new();
            while let Some(piece) = next_piece(&mut response).await? {
                if body.len() + piece.len() > body_bytes_max {
                    return Err(ErrorKind::Unexpected(format!("longer than {body_bytes_max} bytes")));
                }
                body.extend_from_slice(&piece);
            }
            let etag = response.headers().get(ETAG).and_then(|etag| etag.to_str().ok());
            let etag = etag.and_then(revision_of_etag);
            let number = |name: &str| response.headers().get(name)?.to_str().ok()?.parse().ok();
            let lineage = number("vault-created").zip(number("vault-version"));
            let lease = response.headers().get("vault-lease").and_then(|id| id.to_str().ok()?.parse().ok());
            Ok(Response { status: response.status().as_u16(), etag, lineage, lease, body })
        };
        within(timeout, address, exchange).await
    }

    /// Begins to read a long answer.
    pub async fn download(&self, address: &str, path: &str) -> Result<Download, ClientError> {
        self.begin_download(address, Request::new(Method::GET, path), self.limits.idle_timeout).await
    }

    /// Like [`Client::download`], for a backup in a format up to this one. If `address` is `one_of_several`, a node that has founded a second
    /// cluster refuses.
    pub async fn download_backup(
        &self,
        format: BackupFormat,
        address: &str,
        path: &str,
        one_of_several: bool,
    ) -> Result<Download, ClientError> {
        let mut request = Request::new(Method::GET, path).header(FORMAT_HEADER, (format as u8).to_string());
        if one_of_several {
            request = request.header(CLUSTER_HEADER, ANY_CLUSTER);
        }
        self.begin_download(address, request, self.limits.idle_timeout).await
    }

    pub(crate) async fn begin_download(
        &self,
        address: &str,
        request: Request,
        idle_timeout: Duration,
    ) -> Result<Download, ClientError> {
        let response = within(idle_timeout, address, self.begin(address, request)).await?;
        let status = response.status();
        let mut download = Download { address: address.to_owned(), idle_timeout, response };
        if status.is_success() {
            return Ok(download);
        }
        // An error is short: its first piece is all of it.
        let body = download.next_piece().await?.unwrap_or_default();
        Err(error(address, ErrorKind::from_answer(status.as_u16(), &body)))
    }

    /// Sends the request and reads the head of the answer.
    async fn begin(&self, address: &str, request: Request) -> Result<hyper::Response<Incoming>, ErrorKind> {
        let Request { method, path, headers, body, answered_by } = request;
        let scheme = if self.credentials.tls.is_some() { "https" } else { "http" };
        let mut head = hyper::Request::builder()
            .uri(format!("{scheme}://{address}{path}"))
            .header(USER_AGENT, concat!("vaultdb/", env!("CARGO_PKG_VERSION")));
        if let Some(bearer) = &self.credentials.bearer {
            let given = bearer();
            let token = text::token(&given).map_err(ErrorKind::unauthenticated)?;
            head = head.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        if matches!(method, Method::PUT | Method::POST) {
            // hyper leaves it out for an empty body, which proxies refuse.
            head = head.header(CONTENT_LENGTH, body.len());
        }
        for (name, value) in headers {
            // As a string, a value could have only ASCII, and a note is UTF-8.
            head = head.header(name, value.into_bytes());
        }
        let request = head.method(method).body(Full::new(body));
        let request = request.map_err(|e| ErrorKind::Unreachable(format!("invalid request: {e}")))?;
        let response = self.dispatch(request).await?;
        if let Some((slot, named)) = answered_by.zip(Named::from_headers(response.headers())) {
            slot.get_or_init(|| named);
        }
        Ok(response)
    }

    /// The body of an async function is compiled in every crate that awaits it. This plain function keeps hyper's client in one.
    #[inline(never)]
    fn dispatch(&self, request: hyper::Request<Full<Bytes>>) -> legacy::ResponseFuture {
        self.http.request(request)
    }
}

impl Download {
    /// Of the state that the answer reflects.
    pub(crate) fn revision(&self) -> Option<Revision> {
        self.response.headers().get("vault-revision")?.to_str().ok()?.parse().ok()
    }

    pub(crate) fn with_idle_timeout(self, idle_timeout: Duration) -> Self {
        Self { idle_timeout, ..self }
    }

    /// `None` at the end.
    ///
    /// # Errors
    /// [`ClientError`], also for an answer that is cut off.
    pub async fn next_piece(&mut self) -> Result<Option<Bytes>, ClientError> {
        within(self.idle_timeout, &self.address, next_piece(&mut self.response)).await
    }
}

async fn next_piece(response: &mut hyper::Response<Incoming>) -> Result<Option<Bytes>, ErrorKind> {
    let frame = response.frame().await.transpose()?;
    // A frame without data holds trailers.
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

async fn within<T>(
    limit: Duration,
    address: &str,
    work: impl Future<Output = Result<T, ErrorKind>>,
) -> Result<T, ClientError> {
    let silence = |_| Err(ErrorKind::NoAnswer(format!("no response within {limit:?}")));
    timeout(limit, work).await.unwrap_or_else(silence).map_err(|kind| error(address, kind))
}

fn error(address: &str, kind: ErrorKind) -> ClientError {
    ClientError { address: address.to_owned(), kind }
}

fn success(address: &str, Response { status, body, .. }: Response) -> Result<Vec<u8>, ClientError> {
    match status {
        200..=299 => Ok(body),
        _ => Err(error(address, ErrorKind::from_answer(status, &body))),
    }
}

fn parse<T: DeserializeOwned>(address: &str, body: &[u8]) -> Result<T, ClientError> {
    serde_json::from_slice(body).map_err(|e| error(address, ErrorKind::Unexpected(e.to_string())))
}
