//! Sends a request to one endpoint after the other, until one serves it or the time is up.
//!
//! Invariant: once an attempt may have taken effect, only a success makes the outcome known. Even a failed condition does not:
//! a busy cluster may have forgotten the idempotency key, and the first attempt may be why the condition fails.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::Method;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, Instant};
use uuid::Uuid;
use vaultdb_kv::limits::REQUEST_TIMEOUT_MS_MAX;

use crate::client::{Client, Download, Response};
use crate::error::{ErrorKind, RequestError, WriteError};
use crate::own_cluster::{Named, OwnCluster, CLUSTER_HEADER};
use crate::request::Request;

/// A request outlasts two nodes that hang or are cut off, as a cluster of five does.
const ATTEMPTS_PER_TIMEOUT: u32 = 3;
/// With less time, an attempt would only turn a certain failure into an unknown outcome.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(500);
const ATTEMPT_TIMEOUT_MAX: Duration = Duration::from_millis(REQUEST_TIMEOUT_MS_MAX);
/// How much longer than the node the client waits, so that it gets the node's own error.
const ANSWER_GRACE: Duration = Duration::from_secs(1);
/// Grows by this much with each round, for nodes that are far away.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two rounds over all endpoints grows by this much each time.
const BACKOFF_STEP: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// Answered from memory, so it takes no `timeout`.
pub(crate) const STATUS_PATH: &str = "/status";

/// Reads a successful answer.
pub(crate) type Decode<T, A = Response> = fn(A) -> Result<T, ErrorKind>;

pub(crate) fn json<T: DeserializeOwned>(response: Response) -> Result<T, ErrorKind> {
    serde_json::from_slice(&response.body).map_err(|error| ErrorKind::Unexpected(error.to_string()))
}

/// A successful answer: all of it, or its beginning.
trait Answer: Sized {
    async fn fetch(
        client: &Client,
        address: &str,
        request: Request,
        timeout: Duration,
    ) -> Result<Self, ErrorKind>;
}

impl Answer for Response {
    async fn fetch(
        client: &Client,
        address: &str,
        request: Request,
        timeout: Duration,
    ) -> Result<Self, ErrorKind> {
        let response =
            client.with_timeout(timeout).exchange(address, request).await.map_err(|error| error.kind)?;
        match response.status {
            200..=299 => Ok(response),
            status => Err(ErrorKind::from_answer(status, &response.body)),
        }
    }
}

impl Answer for Download {
    async fn fetch(
        client: &Client,
        address: &str,
        request: Request,
        timeout: Duration,
    ) -> Result<Self, ErrorKind> {
        client.begin_download(address, request, timeout).await.map_err(|error| error.kind)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Failover {
    client: Client,
    endpoints: Arc<[String]>,
    timeout: Duration,
    /// Until when a node may keep the request waiting. `timeout` counts from then.
    wait_end: Option<Instant>,
    /// The endpoint that served the last request is asked first.
    current: Arc<Mutex<Option<usize>>>,
    cluster: Arc<OwnCluster>,
}

#[derive(Debug)]
pub(crate) struct Served<T> {
    pub(crate) answer: T,
    pub(crate) endpoint: usize,
}

#[derive(Default)]
struct Failed {
    error: RequestError,
    may_be_applied: bool,
}

/// What may help after a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Remedy {
    /// Another endpoint, or the same one later.
    Retry,
    OtherEndpoint,
    /// Every node would give this answer.
    Nothing,
}

impl Failover {
    pub(crate) fn new(client: Client, endpoints: Vec<String>, timeout: Duration) -> Self {
        let (current, cluster) = Default::default();
        Self { client, endpoints: endpoints.into(), timeout, wait_end: None, current, cluster }
    }

    /// For a request whose parameter `timeout` is the time that it waits for a lock.
    pub(crate) fn waiting(&self, wait: Duration) -> Self {
        Self { wait_end: Some(Instant::now() + wait.min(ATTEMPT_TIMEOUT_MAX)), ..self.clone() }
    }

    /// Asks only this endpoint.
    pub(crate) fn pinned(&self, endpoint: usize) -> Self {
        Self::new(self.client.clone(), vec![self.endpoints[endpoint].clone()], self.timeout)
    }

    pub(crate) async fn read<T>(
        &self,
        request: Request,
        decode: Decode<T>,
    ) -> Result<Served<T>, RequestError> {
        self.run(request, decode, true).await.map_err(|failed| failed.error)
    }

    pub(crate) async fn download<T>(
        &self,
        request: Request,
        decode: Decode<T, Download>,
    ) -> Result<Served<T>, RequestError> {
        self.run(request, decode, true).await.map_err(|failed| failed.error)
    }

    /// For a download that broke: the next request of this clone begins at another endpoint.
    pub(crate) fn leave(&mut self, endpoint: usize, kind: ErrorKind) -> RequestError {
        self.current = Arc::new(Mutex::new(Some((endpoint + 1) % self.endpoints.len())));
        let mut error = RequestError::default();
        error.record(&self.endpoints[endpoint], kind);
        error
    }

    /// All attempts have the same idempotency key, so the cluster applies at most one.
    pub(crate) async fn write<T: DeserializeOwned>(&self, request: Request) -> Result<T, WriteError> {
        self.write_idempotent(request.header("idempotency-key", Uuid::new_v4().to_string())).await
    }

    /// For a request that has no further effect when it is repeated.
    pub(crate) async fn write_idempotent<T: DeserializeOwned>(
        &self,
        request: Request,
    ) -> Result<T, WriteError> {
        Ok(self.run(request, json, true).await?.answer)
    }

    /// Like [`Failover::write_idempotent`], for a request that the caller repeats after an error. `is_uncertain` remembers whether
    /// an earlier call may take effect.
    pub(crate) async fn write_part<T: DeserializeOwned>(
        &self,
        request: Request,
        is_uncertain: &mut bool,
    ) -> Result<T, WriteError> {
        let result = match self.write_idempotent(request).await {
            Err(WriteError::NotApplied(cause)) if *is_uncertain => Err(WriteError::Unknown(cause)),
            result => result,
        };
        *is_uncertain = matches!(result, Err(WriteError::Unknown(_)));
        result
    }

    /// For routes without idempotency keys: stops at the first attempt that may have taken effect.
    pub(crate) async fn write_once<T: DeserializeOwned>(&self, request: Request) -> Result<T, WriteError> {
        Ok(self.run(request, json, false).await?.answer)
    }

    async fn run<T, A: Answer>(
        &self,
        request: Request,
        decode: Decode<T, A>,
        is_repeatable: bool,
    ) -> Result<Served<T>, Failed> {
        let deadline = self.wait_end.unwrap_or_else(Instant::now) + self.timeout;
        let current = *self.current.lock();
        let (first, count) = (current.unwrap_or(0), self.endpoints.len());
        let mut failed = Failed::default();
        for round in 1.. {
            let (meant, mut named) = (self.cluster.header(), Vec::new());
            for endpoint in (first..count).chain(0..first) {
                let address = &self.endpoints[endpoint];
                let needs_probe = count > 1 && (round > 1 || current != Some(endpoint));
                let probed = if needs_probe { self.probe(address, round, deadline).await } else { Ok(()) };
                let kind = match probed {
                    Err(kind) => kind,
                    Ok(()) => match self
                        .attempt(address, request.clone(), deadline, &mut named)
                        .await
                        .and_then(decode)
                    {
                        Ok(answer) => {
                            *self.current.lock() = Some(endpoint);
                            return Ok(Served { answer, endpoint });
                        }
                        Err(kind) => {
                            failed.may_be_applied |= may_be_applied(&kind);
                            kind
                        }
                    },
                };
                let is_final = remedy(&kind, true) == Remedy::Nothing;
                failed.error.record(address, kind);
                if is_final {
                    *self.current.lock() = Some(endpoint);
                }
                if is_final || (failed.may_be_applied && !is_repeatable) || Instant::now() >= deadline {
                    return Err(failed);
                }
            }
            // Another cluster does not know the idempotency key.
            let is_bound = failed.may_be_applied && request.method != Method::GET;
            if !is_bound && self.cluster.move_on(&meant, &named, count) {
                continue;
            }
            let has_connected = current.is_some() || round > 1;
            let mut remedies =
                failed.error.failures.iter().map(|failure| remedy(&failure.kind, has_connected));
            let backoff = (BACKOFF_STEP * round).min(BACKOFF_MAX);
            if !remedies.any(|remedy| remedy == Remedy::Retry) || Instant::now() + backoff >= deadline {
                break;
            }
            sleep(backoff).await;
        }
        Err(failed)
    }

    /// Finds out quickly that a node hangs, and without leaving a write in its socket. Any answer will do.
    async fn probe(&self, address: &str, round: u32, deadline: Instant) -> Result<(), ErrorKind> {
        let client = self.client.with_timeout((PROBE_TIMEOUT * round).min(self.attempt_timeout(deadline)));
        client
            .exchange(address, Request::new(Method::GET, "/livez"))
            .await
            .map(drop)
            .map_err(|error| error.kind)
    }

    /// Adds what the node says about its cluster to `named`.
    async fn attempt<A: Answer>(
        &self,
        address: &str,
        mut request: Request,
        deadline: Instant,
        named: &mut Vec<Named>,
    ) -> Result<A, ErrorKind> {
        let timeout = self.attempt_timeout(deadline);
        let wait = self.wait_end.map(|end| end - Instant::now());
        if request.path != STATUS_PATH {
            request = request.query("timeout", format!("{}ms", wait.unwrap_or(timeout).as_millis().max(1)));
        }
        // A single endpoint is the choice of the user, whatever cluster it belongs to.
        let answered_by = (self.endpoints.len() > 1).then(Arc::<OnceLock<Named>>::default);
        if answered_by.is_some() {
            request = request.header(CLUSTER_HEADER, self.cluster.header());
            request.answered_by.clone_from(&answered_by);
        }
        let limit = wait.unwrap_or_default() + timeout + ANSWER_GRACE;
        let answer = A::fetch(&self.client, address, request, limit).await;
        if let Some(node) = answered_by.as_deref().and_then(OnceLock::get) {
            self.cluster.learn(node);
            named.push(node.clone());
        }
        answer
    }

    /// In whole milliseconds.
    fn attempt_timeout(&self, deadline: Instant) -> Duration {
        let share = (self.timeout / ATTEMPTS_PER_TIMEOUT).min(deadline - Instant::now());
        Duration::from_millis(share.clamp(ATTEMPT_TIMEOUT_MIN, ATTEMPT_TIMEOUT_MAX).as_millis() as u64)
    }
}

impl From<Failed> for WriteError {
    fn from(Failed { error, may_be_applied }: Failed) -> Self {
        match error.code() {
            _ if may_be_applied => WriteError::Unknown(error),
            Some("precondition_failed") => WriteError::ConditionFailed(error),
            _ => WriteError::NotApplied(error),
        }
    }
}

/// A 503 without a code comes from a proxy, which may have passed the request on.
fn may_be_applied(kind: &ErrorKind) -> bool {
    !matches!(
        kind,
        ErrorKind::Unreachable(_)
            | ErrorKind::Status { status: 400..=499, .. }
            | ErrorKind::Status { status: 503 | 507, code: Some(_), .. }
    )
}

/// If no connection was ever accepted, the endpoints are probably wrong. Otherwise the nodes probably restart.
fn remedy(kind: &ErrorKind, has_connected: bool) -> Remedy {
    match kind {
        ErrorKind::Unreachable(_) if has_connected => Remedy::Retry,
        ErrorKind::Status { code: Some(code), .. } if code == "tiebreaker" => Remedy::OtherEndpoint,
        ErrorKind::NoAnswer(_) | ErrorKind::Status { status: 408 | 429 | 500..=504, .. } => Remedy::Retry,
        ErrorKind::Unreachable(_)
        | ErrorKind::Unexpected(_)
        | ErrorKind::Status { code: None, .. }
        | ErrorKind::Status { status: 421 | 507, .. } => Remedy::OtherEndpoint,
        ErrorKind::Status { .. } => Remedy::Nothing,
    }
}
