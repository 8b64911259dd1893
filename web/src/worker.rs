//! What handlers work with: one web worker's access to the node, and the request.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actix_web::http::Version;
use actix_web::HttpRequest;
use vaultdb_actors::{
    has_withdrawn, read_history, withdrawn, ConnectionLimit, Deadline, History, ReadFailure, WorkerHandle,
    SECOND_CLUSTER,
};
use vaultdb_edge::{owned_leases, Caller, Edge, Permit, StopSignal};
use vaultdb_kv::{Consistency, Freshness, LeaseChoice, LeaseId, Revision, Ttl};

use crate::options::WebOptions;
use crate::problem::{Code, Problem};
use crate::request::key_path::echo;
use crate::request::query::Params;
use crate::request_counters::RequestCounters;
use crate::response::reply::Media;
use crate::response::unsent_answers::UnsentAnswers;
use crate::route::{Flag, Route, Verb};

pub(crate) struct Worker {
    pub(crate) node: WorkerHandle,
    pub(crate) shared: Arc<Shared>,
}

impl Worker {
    /// Whether it has rules of access. In etcd mode, they apply only while authentication is enabled.
    pub(crate) fn has_users(&self) -> bool {
        self.shared.options.security.is_some() || self.node.mode().is_etcd()
    }

    /// Admits a read. One that waits for a revision takes the place of a waiting request.
    pub(crate) fn admit_read(&self, params: &Params) -> Result<Permit, Problem> {
        let permit = self.shared.edge.admission.admit()?;
        if params.min_revision.is_some_and(|least| least > self.node.revision()) {
            permit.start_waiting()?;
        }
        Ok(permit)
    }

    /// Resolves once this node no longer serves keys, leases and locks. Each of their streams and waits ends then.
    pub(crate) async fn stops_serving(&self) {
        tokio::select! {
            () = self.shared.stop.wait() => {}
            () = withdrawn(&self.node) => {}
        }
    }

    /// # Errors
    /// 503 `tiebreaker`, 421 `wrong_cluster`.
    pub(crate) fn check_serves(&self, route: Route) -> Result<(), Problem> {
        if self.shared.options.is_tiebreaker && route.has(Flag::Data) {
            let detail = "this node is a tiebreaker and serves no keys, leases or locks: use another node";
            return Err(Problem::new(Code::Tiebreaker, detail));
        }
        if route.has(Flag::Data) && has_withdrawn(&self.node) {
            return Err(Problem::new(Code::WrongCluster, SECOND_CLUSTER));
        }
        Ok(())
    }
}

/// Shared by all web workers.
pub(crate) struct Shared {
    pub(crate) options: WebOptions,
    /// Where this port listens.
    pub(crate) own_address: SocketAddr,
    pub(crate) edge: Edge,
    pub(crate) connection_limit: Arc<ConnectionLimit>,
    pub(crate) unsent_answers: Arc<UnsentAnswers>,
    pub(crate) counters: RequestCounters,
    pub(crate) stop: StopSignal,
}

/// One request.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) http: &'a HttpRequest,
    pub(crate) route: Route,
    pub(crate) verb: Verb,
    /// The key, id or name in the path, still encoded.
    pub(crate) raw_key: &'a str,
    pub(crate) started: Instant,
    pub(crate) caller: &'a Caller,
}

impl Call<'_> {
    pub(crate) fn is_head(&self) -> bool {
        self.verb == Verb::Head
    }

    pub(crate) fn params(&self) -> Result<Params, Problem> {
        Params::parse(self.http.uri().query())
    }

    pub(crate) fn deadline(&self, worker: &Worker, params: &Params) -> Instant {
        self.deadline_or(params, worker.shared.options.request_timeout)
    }

    /// For a route with a default timeout of its own.
    pub(crate) fn deadline_or(&self, params: &Params, default: Duration) -> Instant {
        self.started + params.timeout.unwrap_or(default)
    }

    /// Unless the client names a timeout, a scan goes on for as long as it makes progress.
    pub(crate) fn scan_deadline(&self, worker: &Worker, params: &Params) -> Deadline {
        let at = self.deadline(worker, params);
        Deadline::extensible(at, worker.shared.options.request_timeout, params.timeout.map(|_| at))
    }

    /// Waits until this node's tokens, settings and quotas are as fresh as the client wants them.
    pub(crate) async fn read_barrier(&self, worker: &Worker) -> Result<(Revision, Consistency), Problem> {
        let params = self.params()?;
        let freshness @ Freshness { consistency, .. } =
            params.freshness(worker.shared.options.read_consistency)?;
        let revision = worker.node.local_read_barrier(freshness, self.deadline(worker, &params)).await;
        Ok((revision.map_err(|error| Problem::from(error).of_read(consistency))?, consistency))
    }

    /// Admits a read of the history, and runs it at the consistency level that the client wants.
    pub(crate) async fn read_history<T: Send + 'static>(
        &self,
        worker: &Worker,
        params: &Params,
        read: impl Fn(&History<'_>) -> Result<T, ReadFailure> + Send + 'static,
    ) -> Result<(T, Consistency), Problem> {
        let freshness @ Freshness { consistency, .. } =
            params.freshness(worker.shared.options.read_consistency)?;
        let _permit = worker.admit_read(params)?;
        worker.shared.unsent_answers.check(0, Instant::now())?;
        let found = read_history(&worker.node, freshness, self.scan_deadline(worker, params), read).await;
        Ok((found.map_err(|error| Problem::from(error).of_read(consistency))?, consistency))
    }

    /// Called after a wait that the client controls.
    pub(crate) async fn recheck_token(&self, worker: &Worker) -> Result<(), Problem> {
        Ok(self.caller.recheck_after_wait(&worker.node, self.started).await?)
    }

    /// # Errors
    /// 400 `invalid_parameter` if both are given.
    pub(crate) fn choose_lease(
        &self,
        id: Option<LeaseId>,
        ttl: Option<Ttl>,
    ) -> Result<Option<LeaseChoice>, Problem> {
        match (id, ttl) {
            (Some(_), Some(_)) => Err(Problem::parameter("ttl", "cannot be combined with lease")),
            (None, Some(ttl)) => Ok(Some(LeaseChoice::New(self.caller.new_lease(None, ttl)))),
            (id, None) => Ok(id.map(LeaseChoice::Existing)),
        }
    }

    /// See [`Caller::writer`].
    pub(crate) fn writer<'w>(&self, worker: &'w Worker) -> Cow<'w, WorkerHandle> {
        self.caller.writer(&worker.node)
    }

    /// Called before a write that attaches keys to these leases.
    pub(crate) async fn check_attach(
        &self,
        worker: &Worker,
        ids: impl IntoIterator<Item = LeaseId>,
        deadline: Instant,
    ) -> Result<(), Problem> {
        owned_leases::check_attach(&worker.node, self.caller, ids, deadline).await.map_err(Problem::of_write)
    }

    /// Whether the client asks for this stream. Other accepted media types do not matter.
    ///
    /// # Errors
    /// As [`Call::check_can_stream`], except for server-sent events, whose clients expect them to break off.
    pub(crate) fn wants_stream(&self, media: Media) -> Result<bool, Problem> {
        let is_wanted = media.is_accepted(self.http.headers());
        if is_wanted && media != Media::EventStream {
            self.check_can_stream()?;
        }
        Ok(is_wanted)
    }

    /// # Errors
    /// 400 `malformed_request` for HTTP/1.0, where a lost connection looks like the end of the stream.
    pub(crate) fn check_can_stream(&self) -> Result<(), Problem> {
        if self.http.version() < Version::HTTP_11 {
            let detail =
                "streamed responses require HTTP/1.1; behind nginx, add the line: proxy_http_version 1.1;";
            return Err(Problem::new(Code::MalformedRequest, detail));
        }
        Ok(())
    }
}

pub(crate) fn no_such_route(http: &HttpRequest) -> Problem {
    let path = echo(http.uri().path().as_bytes());
    Problem::new(Code::NoSuchRoute, format!("there is no route {path}"))
}
