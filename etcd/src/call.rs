//! One request: who sends it, what they may do, its deadline, and its line in the audit log.

use std::borrow::Cow;
use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::header::{HeaderMap, AUTHORIZATION};
use hyper::StatusCode;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::spawn_blocking;
use tonic::Code;
use vaultdb_actors::fairness::stopwatch;
use vaultdb_actors::tokens::TokenCheck;
use vaultdb_actors::{fairness, leaderless, Deadline, WorkerHandle, LEADERLESS_BRIEFLY};
use vaultdb_edge::{audit_name, owned_leases, AuditEntry, Caller, OpenCall, TimedRequest};
use vaultdb_kv::limits::REQUEST_TIMEOUT_MS_MAX;
use vaultdb_kv::{LeaseId, Need, Revision};

use crate::answer::AnswerBody;
use crate::error::Error;
use crate::method::{Access, Method};
use crate::outbox::Unsent;
use crate::proto::etcdserverpb::ResponseHeader;
use crate::wire::{parse_timeout, Message, Wire};
use crate::worker::{Client, Worker};

/// The answer leaves this long before the client's timeout, or a tenth of it. Some clients would report "cancelled".
const ANSWER_LEAD: Duration = Duration::from_millis(50);
/// Larger messages are encoded on the blocking pool, so that they delay no other requests.
const INLINE_ENCODING_BYTES_MAX: usize = 256 * 1024;

/// Goes into the logs of audits and of slow requests when it is dropped, so also if the client disconnects.
pub(crate) struct Call {
    pub(crate) worker: Rc<Worker>,
    pub(crate) client: Client,
    pub(crate) method: Method,
    pub(crate) wire: Wire,
    pub(crate) deadline: Instant,
    /// The client's, if it has one. Only a scan and the wait for a lock may last longer than `deadline`.
    pub(crate) own_deadline: Option<Instant>,
    pub(crate) caller: Caller,
    /// Whether the client prefers an error to waiting for a leader.
    pub(crate) requires_leader: bool,
    /// The applied term before a serializable read. The node may catch up while it reads, so a later term could be newer than the data.
    pub(crate) term_before_read: Option<u64>,
    /// For the audit log.
    pub(crate) names: Vec<String>,
    started: Instant,
    pub(crate) is_write: bool,
    /// Whether the client has asked to wait, so that the time of the call says nothing about the node.
    pub(crate) waits: bool,
    status: Option<StatusCode>,
    /// `None` for a later request on a stream, and once a stream has taken it.
    open: Cell<Option<OpenCall>>,
    /// Whether it has yet to be passed to the log of slow requests.
    is_timed: bool,
}

impl Call {
    pub(crate) fn new(
        worker: Rc<Worker>,
        client: Client,
        method: Method,
        wire: Wire,
        headers: &HeaderMap,
    ) -> Self {
        let mut call = Self::uncounted(worker, client, method, wire, headers);
        call.is_timed = method.access() == Access::Keys
            && !matches!(method, Method::Lock | Method::Campaign | Method::Observe);
        // With HTTP/1.1, the task has served earlier requests of its connection.
        stopwatch::take();
        call.open.set(Some(call.worker.shared.counters[method as usize].start_call()));
        call
    }

    /// Returns the header of a response with keys.
    pub(crate) fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        match self.term_before_read {
            Some(term) => self.worker.header_in(term, revision),
            None => self.worker.header(revision),
        }
    }

    fn uncounted(
        worker: Rc<Worker>,
        client: Client,
        method: Method,
        wire: Wire,
        headers: &HeaderMap,
    ) -> Self {
        let started = Instant::now();
        let own_timeout = headers.get("grpc-timeout").and_then(|text| parse_timeout(text.as_bytes()));
        let own_timeout = own_timeout.map(|timeout| timeout - ANSWER_LEAD.min(timeout / 10));
        let timeout = own_timeout.unwrap_or(worker.shared.options.request_timeout);
        let has_leader = if wire == Wire::Grpc { "hasleader" } else { "grpc-metadata-hasleader" };
        Self {
            caller: caller_of(&worker, &client, headers),
            worker,
            client,
            method,
            wire,
            deadline: started + timeout.min(Duration::from_millis(REQUEST_TIMEOUT_MS_MAX)),
            own_deadline: own_timeout.map(|timeout| started + timeout),
            requires_leader: headers.get(has_leader).is_some_and(|wanted| wanted == "true"),
            term_before_read: None,
            names: Vec::new(),
            started,
            is_write: false,
            waits: matches!(method, Method::Lock | Method::Campaign),
            status: None,
            open: Cell::new(None),
            is_timed: false,
        }
    }

    /// A later request on the stream that this call has opened. It is not admitted yet.
    pub(crate) fn follow_up(&self) -> Self {
        let mut next = Self::uncounted(
            self.worker.clone(),
            self.client.clone(),
            self.method,
            self.wire,
            &HeaderMap::new(),
        );
        next.caller = self.caller.again();
        next.requires_leader = self.requires_leader;
        next
    }

    /// For the requests of a stream that were admitted together. The last of them ends the time for the log of slow requests.
    pub(crate) fn shared(&self) -> Rc<Self> {
        let mut shared = self.follow_up();
        shared.caller.clone_from(&self.caller);
        (shared.started, shared.is_timed, shared.status) = (self.started, true, Some(StatusCode::OK));
        Rc::new(shared)
    }

    /// For an answer that outlives this call, and whose end is that of the call for its client.
    pub(crate) fn take_open(&self) -> Option<OpenCall> {
        self.open.take()
    }

    /// Without a deadline of the client, a scan goes on for as long as it makes progress.
    pub(crate) fn scan_deadline(&self) -> Deadline {
        Deadline::extensible(self.deadline, self.worker.shared.options.request_timeout, self.own_deadline)
    }

    /// Finds out who sends the request, and applies their rate limit. Works without a leader.
    pub(crate) async fn admit(&mut self) -> Result<(), Error> {
        self.caller.identify(&self.worker.node, TokenCheck::BestEffort, self.deadline).await?;
        Ok(self.caller.admit(&self.worker.shared.edge.rate_limits)?)
    }

    /// For requests that need a quorum anyway.
    pub(crate) async fn confirm_token(&self) -> Result<(), Error> {
        Ok(self.caller.confirm(&self.worker.node, self.deadline).await?)
    }

    /// Called after a wait that the client controls.
    pub(crate) async fn recheck_token(&self) -> Result<(), Error> {
        Ok(self.caller.recheck_after_wait(&self.worker.node, self.started).await?)
    }

    /// Checks the grants, and notes the keys for the audit log.
    pub(crate) fn authorize<'n>(&mut self, needs: impl IntoIterator<Item = Need<'n>>) -> Result<(), Error> {
        for need in needs {
            if let Err(denied) = self.caller.check(&need) {
                self.names = name(need).into_iter().collect();
                return Err(denied.into());
            }
            if matches!(need, Need::WriteKey(_) | Need::WriteRange(_)) {
                self.is_write = true;
                if self.worker.shared.edge.audit_log.has_writes() {
                    self.names.extend(name(need));
                }
            }
        }
        Ok(())
    }

    /// See [`Caller::writer`].
    pub(crate) fn writer(&self) -> Cow<'_, WorkerHandle> {
        self.caller.writer(&self.worker.node)
    }

    /// Called before a write that attaches keys to these leases.
    pub(crate) async fn check_attach(&self, ids: impl IntoIterator<Item = LeaseId>) -> Result<(), Error> {
        owned_leases::check_attach(&self.worker.node, &self.caller, ids, self.deadline).await
    }

    pub(crate) fn reply(&self, message: &impl Message) -> AnswerBody {
        AnswerBody::Message(self.wire, self.client.outbox.add(self.wire.encode(message), None))
    }

    /// One message of a stream.
    pub(crate) async fn streamed(&self, message: &impl Message) -> Unsent {
        self.client.outbox.wait_for_room().await;
        self.client.outbox.add(self.wire.encode_streamed(message), None)
    }

    /// For an answer that may be large. Keeps the reservation of its memory until it is sent.
    pub(crate) async fn reply_with<M: Message>(
        &self,
        reservation: Option<OwnedSemaphorePermit>,
        message: impl FnOnce() -> M + Send + 'static,
    ) -> AnswerBody {
        let is_large =
            reservation.as_ref().is_some_and(|bytes| bytes.num_permits() > INLINE_ENCODING_BYTES_MAX);
        let wire = self.wire;
        let encode = move || (wire.encode(&message()), reservation);
        let (bytes, mut reservation) = match is_large {
            true => spawn_blocking(encode).await.expect("encoding does not panic"),
            false => encode(),
        };
        // Only the encoded copy is left.
        drop(
            reservation.as_mut().and_then(|held| held.split(held.num_permits().saturating_sub(bytes.len()))),
        );
        AnswerBody::Message(wire, self.client.outbox.add(bytes, reservation))
    }

    /// Whether this node has looked for a leader for longer than an election takes.
    pub(crate) fn is_cut_off(&self) -> bool {
        leaderless(&self.worker.node) >= LEADERLESS_BRIEFLY
    }

    /// The error after which the client does the right thing.
    pub(crate) fn for_client(&self, error: Error) -> Error {
        let wants_no_leader = self.requires_leader && self.is_cut_off();
        match self.method {
            Method::Watch if !wants_no_leader => error.resumable(),
            Method::LeaseKeepAlive if self.requires_leader && !wants_no_leader => error.resumable(),
            _ if self.own_deadline.is_some() && Instant::now() >= self.deadline => error.at_deadline(),
            Method::Authenticate if self.wire == Wire::Grpc && !wants_no_leader => error.of_sign_in(),
            _ => error,
        }
    }

    /// Makes a long answer count for the log of slow requests until its last piece is sent.
    pub(crate) fn time_answer(&mut self, body: AnswerBody) -> AnswerBody {
        match self.take_timed(Some(StatusCode::OK), body.is_long()) {
            Some(request) => body.timed(request),
            None => body,
        }
    }

    fn take_timed(&mut self, status: Option<StatusCode>, has_long_answer: bool) -> Option<Box<TimedRequest>> {
        let log = &self.worker.shared.edge.slow_log;
        let is_wanted = std::mem::take(&mut self.is_timed) && (has_long_answer || log.is_slow(self.started));
        is_wanted.then(|| {
            log.take_request(self.started, ["etcd", self.method.name()], status.map(|status| status.as_u16()))
        })
    }

    /// Counts the request, and returns the outcome as the client gets it.
    pub(crate) fn end<T>(mut self, outcome: Result<T, Error>) -> Result<T, Error> {
        let now = Instant::now();
        self.status = Some(outcome.as_ref().map_or_else(Error::audit_status, |_| StatusCode::OK));
        let outcome = outcome.map_err(|error| self.for_client(error));
        if let Err(Error { code: Code::Internal, text }) = &outcome {
            log::error!("{}: {text}", self.method.path());
        }
        let code = outcome.as_ref().map_or_else(|error| error.code, |_| Code::Ok);
        if code == Code::ResourceExhausted {
            fairness::count_refusal();
        }
        if let Some(open) = self.open.get_mut() {
            open.code = code as usize;
        }
        self.worker.shared.counters[self.method as usize].record(
            code as usize,
            self.is_write,
            (!self.waits).then_some(now - self.started),
        );
        outcome
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.take_timed(self.status, false);
        let log = &self.worker.shared.edge.audit_log;
        let status = self.status.map(|status| status.as_u16());
        let is_wanted = (self.is_write && log.has_writes()) || self.method.access() == Access::Operator;
        log.record(status, is_wanted, !self.caller.is_anonymous(), || AuditEntry {
            who: self.caller.audit_name(),
            client: Some(self.client.address),
            method: "POST",
            route: self.method.path(),
            names: std::mem::take(&mut self.names),
            status,
        });
    }
}

/// Not identified yet.
pub(crate) fn caller_of(worker: &Worker, client: &Client, headers: &HeaderMap) -> Caller {
    if !worker.is_secure() {
        return Caller::trusted();
    }
    let header = |name| headers.get(name).map(|value| value.as_bytes());
    Caller::with_token(token(headers), worker.shared.edge.jwt.as_ref())
        .or_certificate(client.certificate.as_ref(), header)
}

/// gRPC clients send `token`. Those of the gateway send `Authorization`, mostly without a scheme.
fn token(headers: &HeaderMap) -> Option<&str> {
    let text =
        str::from_utf8(headers.get("token").or_else(|| headers.get(AUTHORIZATION))?.as_bytes()).ok()?;
    Some(vaultdb_kv::text::trim(text.strip_prefix("Bearer ").unwrap_or(text)))
}

fn name(need: Need<'_>) -> Option<String> {
    match need {
        Need::ReadKey(key) | Need::WriteKey(key) => Some(audit_name(key.as_bytes())),
        Need::ReadRange(bounds) | Need::WriteRange(bounds) => Some(audit_name(bounds.to_string().as_bytes())),
        _ => None,
    }
}
