//! Sends a request to one endpoint after the other, until one serves it or the time is up.
//!
//! Invariant: once an attempt may have taken effect, only a success makes the outcome known. Even a failed condition does not:
//! a request may have no idempotency key, and its first attempt may be why the condition fails.

use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout, Instant};
use uuid::Uuid;
use vaultdb_kv::limits::REQUEST_TIMEOUT_MS_MAX;
use vaultdb_kv::{Note, NOTE_HEADER};

use crate::client::{Client, Download, Response};
use crate::error::{ErrorKind, RequestError, WriteError};
use crate::login::{read_token, Login, Password, Session, SharedToken, TokenSource};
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
/// A wrong token is refused at once. So a node that has kept a request for a lock this long had accepted its token.
const ACCEPTED_AFTER: Duration = Duration::from_millis(500);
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
    /// The cluster whose revisions the requests name.
    continued: Option<Named>,
    login: Option<Arc<Login>>,
    note: Option<Note>,
}

#[derive(Debug)]
pub(crate) struct Served<T> {
    pub(crate) answer: T,
    pub(crate) endpoint: usize,
    /// A node always names it for a watch or a listing.
    pub(crate) cluster: Option<Named>,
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
        let (wait_end, current, cluster, continued, login, note) = Default::default();
        Self {
            client,
            endpoints: endpoints.into(),
            timeout,
            wait_end,
            current,
            cluster,
            continued,
            login,
            note,
        }
    }

    pub(crate) fn with_login(self, source: TokenSource) -> Self {
        Self { client: self.client.with_token(None), login: Some(Login::new(source).into()), ..self }
    }

    pub(crate) fn with_note(self, note: Note) -> Self {
        Self { note: Some(note), ..self }
    }

    /// Returns the password of this client, if it signs in as this user.
    pub(crate) fn password_of(&self, user: &str) -> Option<&Password> {
        let TokenSource::Session(password) = &self.login.as_ref()?.source else { return None };
        (password.user == user).then_some(password)
    }

    /// Returns the endpoint that served the last request.
    pub(crate) fn current_endpoint(&self) -> &str {
        let current = self.current.lock().unwrap_or(0);
        &self.endpoints[current]
    }

    /// For a request whose parameter `timeout` is the time that it waits for a lock.
    pub(crate) fn waiting(&self, wait: Duration) -> Self {
        Self { wait_end: Some(Instant::now() + wait.min(ATTEMPT_TIMEOUT_MAX)), ..self.clone() }
    }

    /// For requests that go on from a revision of this cluster. The answer of another one becomes the error `compacted`.
    pub(crate) fn continuing(&self, cluster: Option<Named>) -> Self {
        Self { continued: cluster.or(self.continued.clone()), ..self.clone() }
    }

    /// For a request that no other endpoint can serve.
    pub(crate) fn only(&self, endpoint: usize) -> Self {
        Self { endpoints: [self.endpoints[endpoint].clone()].into(), current: Arc::default(), ..self.clone() }
    }

    /// The next request begins at this endpoint.
    pub(crate) fn prefer(&self, endpoint: usize) {
        *self.current.lock() = Some(endpoint);
    }

    pub(crate) async fn read<T>(
        &self,
        request: Request,
        decode: Decode<T>,
    ) -> Result<Served<T>, RequestError> {
        self.run(request, decode, true).await.map_err(|failed| failed.error)
    }

    pub(crate) async fn read_json<T: DeserializeOwned>(&self, request: Request) -> Result<T, RequestError> {
        Ok(self.read(request, json).await?.answer)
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
        let request = match &self.note {
            Some(note) => request.header(NOTE_HEADER, note.as_str()),
            None => request,
        };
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
                    Ok(()) => {
                        let mut attempt =
                            Attempt { nodes: self, address, deadline, named: None, is_sent: false };
                        let answer = attempt.run(request.clone()).await.and_then(decode);
                        named.extend(attempt.named.clone());
                        match answer {
                            Ok(answer) => {
                                self.prefer(endpoint);
                                return Ok(Served { answer, endpoint, cluster: attempt.named });
                            }
                            Err(kind) => {
                                failed.may_be_applied |= attempt.is_sent && may_be_applied(&kind);
                                kind
                            }
                        }
                    }
                };
                let is_final = self.remedy(&kind, true) == Remedy::Nothing;
                failed.error.record(address, kind);
                if is_final {
                    self.prefer(endpoint);
                }
                if is_final || (failed.may_be_applied && !is_repeatable) || Instant::now() >= deadline {
                    return Err(failed);
                }
            }
            // Another cluster does not know the idempotency key.
            let is_bound = failed.may_be_applied && request.method != Method::GET;
            if !is_bound && count > 1 && self.cluster.move_on(&meant, &named, count) {
                continue;
            }
            let has_connected = current.is_some() || round > 1;
            let mut remedies =
                failed.error.failures.iter().map(|failure| self.remedy(&failure.kind, has_connected));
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

    fn remedy(&self, kind: &ErrorKind, has_connected: bool) -> Remedy {
        match is_unauthenticated(kind) && self.login.as_deref().is_some_and(Login::awaits_renewal) {
            true => Remedy::Retry,
            false => remedy(kind, has_connected),
        }
    }

    /// In whole milliseconds.
    fn attempt_timeout(&self, deadline: Instant) -> Duration {
        let share = (self.timeout / ATTEMPTS_PER_TIMEOUT).min(deadline - Instant::now());
        Duration::from_millis(share.clamp(ATTEMPT_TIMEOUT_MIN, ATTEMPT_TIMEOUT_MAX).as_millis() as u64)
    }
}

/// Asks one node, and signs in there if that is needed.
struct Attempt<'a> {
    nodes: &'a Failover,
    address: &'a str,
    deadline: Instant,
    /// What the node has said about its cluster.
    named: Option<Named>,
    /// Whether the result is that of the request. A sign-in that fails has not applied it.
    is_sent: bool,
}

impl Attempt<'_> {
    async fn run<A: Answer>(&mut self, request: Request) -> Result<A, ErrorKind> {
        let answer = match &self.nodes.login {
            None => self.send(&self.nodes.client, request).await?,
            Some(login) => self.send_signed_in(login, request).await?,
        };
        match self.named.as_ref().zip(self.nodes.continued.as_ref()) {
            Some((named, earlier)) if !named.continues(earlier) => Err(ErrorKind::problem(
                410,
                "compacted",
                "the node now belongs to another cluster, with other revisions: read the keys again",
            )),
            _ => Ok(answer),
        }
    }

    /// Replaces a token that is refused, unless it is a new one and was refused at once.
    async fn send_signed_in<A: Answer>(&mut self, login: &Login, request: Request) -> Result<A, ErrorKind> {
        let mut is_new = false;
        loop {
            let shared = login.current();
            let token = self.token(login, &shared).await.inspect_err(|_| self.is_sent = false)?;
            let sent = Instant::now();
            let answer = self.send(&self.nodes.client.with_token(Some(token)), request.clone()).await;
            let has_waited =
                self.nodes.wait_end.is_some_and(|end| sent < end) && sent.elapsed() >= ACCEPTED_AFTER;
            if has_waited || matches!(answer, Ok(_) | Err(ErrorKind::Status { status: 404 | 409 | 412, .. }))
            {
                login.note_accepted();
            }
            if !answer.as_ref().is_err_and(is_unauthenticated) {
                return answer;
            }
            login.note_refused(&shared);
            if is_new && !has_waited {
                return answer;
            }
            is_new = true;
        }
    }

    async fn token(&mut self, login: &Login, shared: &SharedToken) -> Result<String, ErrorKind> {
        // This also limits the wait for the sign-in of another request.
        let limit = self.nodes.attempt_timeout(self.deadline) + ANSWER_GRACE;
        let fetch = async move {
            match &login.source {
                TokenSource::Session(password) => self.sign_in(password).await,
                TokenSource::File(path) => read_token(path),
            }
        };
        let fetched = timeout(limit, shared.get_or_try_init(|| fetch)).await;
        fetched.map_err(|_| ErrorKind::NoAnswer(format!("no response within {limit:?}")))?.cloned()
    }

    async fn sign_in(&mut self, password: &Password) -> Result<String, ErrorKind> {
        if let Some(changed) = password.changed() {
            match self.open_session(password.request(&changed)).await {
                // The file may get the next password before the cluster does.
                Err(ErrorKind::Status { status: 400 | 401 | 413, .. }) => {}
                session => return session.inspect(|_| password.note_accepted(changed)),
            }
        }
        self.open_session(password.request(&password.known())).await
    }

    async fn open_session(&mut self, request: Request) -> Result<String, ErrorKind> {
        let response = self.exchange(&self.nodes.client, request, None).await?;
        json::<Session>(response).map(|session| session.token)
    }

    async fn send<A: Answer>(&mut self, client: &Client, request: Request) -> Result<A, ErrorKind> {
        self.is_sent = true;
        self.exchange(client, request, self.nodes.wait_end.map(|end| end - Instant::now())).await
    }

    async fn exchange<A: Answer>(
        &mut self,
        client: &Client,
        mut request: Request,
        wait: Option<Duration>,
    ) -> Result<A, ErrorKind> {
        let Failover { endpoints, cluster, .. } = self.nodes;
        let timeout = self.nodes.attempt_timeout(self.deadline);
        if request.path != STATUS_PATH {
            request = request.query("timeout", format!("{}ms", wait.unwrap_or(timeout).as_millis().max(1)));
        }
        // A single endpoint is the choice of the user, whatever cluster it belongs to.
        if endpoints.len() > 1 {
            request = request.header(CLUSTER_HEADER, cluster.header());
        }
        let answered_by = Arc::clone(request.answered_by.insert(Arc::default()));
        let limit = wait.unwrap_or_default() + timeout + ANSWER_GRACE;
        let answer = A::fetch(client, self.address, request, limit).await;
        self.named = answered_by.get().inspect(|named| cluster.learn(named)).cloned();
        answer
    }
}

fn is_unauthenticated(kind: &ErrorKind) -> bool {
    matches!(kind, ErrorKind::Status { status: 401, .. })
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
