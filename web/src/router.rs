//! Serves a request: finds its handler, and adds headers, counts and times to the answer.
//!
//! Invariant: every request gets an answer, and every error is a problem document.

use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use actix_web::body::{BodySize, MessageBody};
use actix_web::dev::{Payload, ServiceRequest, ServiceResponse};
use actix_web::http::header::{HeaderName, HeaderValue, CONTENT_TYPE};
use actix_web::http::{ConnectionType, StatusCode, Version};
use actix_web::{HttpMessage, HttpRequest, HttpResponse};
use bytes::Bytes;
use futures::future::{ready, LocalBoxFuture};
use futures::FutureExt;
use vaultdb_actors::{fairness, WorkerHandle};
use vaultdb_edge::Caller;
use vaultdb_kv::Overload;

use crate::access_control::{authenticate, authorize, caller_of, end_with_token};
use crate::audit_log::Audited;
use crate::browser_guard::refuse_foreign;
use crate::cluster_guard::{refuse_withdrawn_lease, ClusterGuard};
use crate::dashboard::cluster::{self, Hub};
use crate::dashboard::traffic_history::TrafficHistory;
use crate::dashboard::{node_report, page};
use crate::handlers::keys::{self, WriteKind};
use crate::handlers::long_poll::long_poll;
use crate::handlers::txn::{self, TxnKind};
use crate::handlers::{
    backup, caller, change_log, copy, early_ack, events, faults, follow, health, history, key_history,
    leases, list, locks, members, metrics, openapi, quotas, settings, tokens, undo, usage, users, watch,
};
use crate::problem::{Code, Effect, Problem};
use crate::request::key_path::echo;
use crate::request::known_parameters::refuse_unknown;
use crate::request::note::{parse_note, NOTE};
use crate::request::query::find_changed_since;
use crate::request_counters::WorkerCounters;
use crate::response::reply::{CommonHeaders, Media, Reply};
use crate::route::{Flag, Route, Verb};
use crate::slow_log::Timing;
use crate::worker::{no_such_route, Call, Shared, Worker};

/// The handler of a less frequent route. Without the box, the future of every request would be as large as that of the largest
/// handler, and the compiler would optimize all handlers as one huge function.
type BoxedHandler<'a> = LocalBoxFuture<'a, Result<Reply, Problem>>;

pub(crate) struct Router {
    worker: Rc<Worker>,
    history: Arc<TrafficHistory>,
    hub: Arc<Hub>,
    counters: Arc<WorkerCounters>,
    common_headers: CommonHeaders,
}

impl Router {
    pub(crate) fn new(
        node: WorkerHandle,
        shared: Arc<Shared>,
        history: Arc<TrafficHistory>,
        hub: Arc<Hub>,
    ) -> Self {
        let counters = shared.counters.add_worker();
        let common_headers = CommonHeaders::new(&shared.options.node_name);
        let worker = Rc::new(Worker { node, shared });
        cluster::poll_in_background(&worker, &history, &hub);
        if worker.node.mode().is_etcd() {
            actix_web::rt::spawn(node_report::report_to_members(worker.clone(), history.clone()));
        }
        Self { worker, history, hub, counters, common_headers }
    }

    pub(crate) async fn serve(self: Rc<Self>, request: ServiceRequest) -> ServiceResponse {
        let started = Instant::now();
        let (http, payload) = request.into_parts();
        let (route, raw_key) = Route::find(http.uri().path());
        let (route, verb) = route.with_method(http.method());
        let mut audited = Audited::begin(&self.worker.shared.edge.audit_log, &http, (route, raw_key), verb);
        let timing = Timing::begin(&self.worker.shared.edge.slow_log, &http, verb, started);
        let mut caller = caller_of(&self.worker, &http);
        audited.is_open = caller.is_trusted();
        let over_limit = http.extensions().get::<Overload>().copied();
        let cluster_guard = ClusterGuard::of(&http, route, &self.worker.node);
        let answer = async {
            refuse_foreign(&self.worker.shared, route, &http)?;
            let access = route.access(verb).ok_or_else(|| self.refuse(route, &http))?;
            let admit = async {
                over_limit.filter(|_| !route.has(Flag::Probe)).map_or(Ok(()), Err)?;
                let signed_in =
                    authenticate(&self.worker, &http, &mut caller, (route, verb, access), started).await;
                audited.who = Some(caller.clone());
                // These come first: another cluster does not know the token either, and a 401 ends a client's search.
                refuse_withdrawn_lease(&self.worker.node, &http, route, raw_key)?;
                cluster_guard.as_ref().map_or(Ok(()), ClusterGuard::check)?;
                signed_in?;
                authorize(&self.worker, &caller, access, raw_key)?;
                self.worker.check_serves(route)?;
                refuse_unknown(route, verb, http.uri().query())
            };
            admit.await.map_err(|refusal| if verb.is_read() { refusal } else { refusal.of_write() })?;
            if !verb.is_read() && http.headers().contains_key(NOTE) {
                let note = parse_note(http.headers()).map_err(Problem::of_write)?;
                let deadline = started + self.worker.shared.options.request_timeout;
                // The box keeps the future of all other requests small.
                Box::pin(caller.attach_note(&self.worker.node, note, deadline)).await?;
            }
            let call = Call { http: &http, route, verb, raw_key, started, caller: &caller };
            if !verb.is_read() {
                return self.change(call, payload).await;
            }
            // While a body waits to be read, actix-http buffers all that follows, and later decodes it at once.
            drop(payload);
            match self.wait_and_read(call).await {
                // Such an error reveals nothing, and the request's time may be up.
                Err(problem) if problem.code.status().is_server_error() => Err(problem),
                answer => call.recheck_token(&self.worker).await.and(answer),
            }
        };
        // Unwind safety: a panic leaves nothing half changed that outlives the request. Permits are released on
        // drop, and counters are atomic.
        let answer = AssertUnwindSafe(answer).catch_unwind().await;
        let answer = answer.unwrap_or_else(|_| Err(panicked(verb)));
        let retry = answer.as_ref().err().and_then(|problem| watch::retry_event(route, &http, problem));
        let mut response = self.respond((route, verb), &caller, answer);
        if let Some(guard) = cluster_guard.filter(|_| !caller.is_anonymous()) {
            guard.name_cluster(response.headers_mut());
        }
        if over_limit.is_some() || ends_connection(&http, &caller, response.status()) {
            response.head_mut().set_connection_type(ConnectionType::Close);
        }
        prepare_for_proxies(&mut response, http.version());
        audited.end(response.status());
        self.counters.record(route, verb, response.status(), started.elapsed());
        let response = replace_by_event(timing.end(response), retry);
        ServiceResponse::new(http, response)
    }

    fn respond(
        &self,
        (route, verb): (Route, Verb),
        caller: &Caller,
        answer: Result<Reply, Problem>,
    ) -> HttpResponse {
        let answer = answer.and_then(|reply| self.count_unsent((route, verb), reply));
        let answer = answer.map(|reply| end_with_token(&self.worker, caller, reply));
        if let Err(problem) = &answer {
            match problem.code {
                Code::Internal => log::error!("{} {}: {}", verb.as_str(), route.pattern(), problem.detail),
                Code::Overloaded | Code::RateLimited | Code::OverQuota => fairness::count_refusal(),
                _ => {}
            }
        }
        let node = &self.worker.node;
        let leadership = (!caller.is_anonymous()).then(|| node.leadership());
        self.common_headers.respond(answer, leadership, || node.revision())
    }

    async fn wait_and_read(&self, call: Call<'_>) -> Result<Reply, Problem> {
        let query =
            call.http.uri().query().filter(|_| matches!(call.route, Route::Key | Route::Kv | Route::List));
        let read = |call| self.read(call);
        match find_changed_since(query)? {
            // Boxed, so that the futures of other requests stay small.
            Some(since) => Box::pin(long_poll(&self.worker, call, since, read)).await,
            None => read(call).await,
        }
    }

    async fn read(&self, call: Call<'_>) -> Result<Reply, Problem> {
        match call.route {
            Route::Kv => keys::get_value(&self.worker, call).await,
            Route::Key => keys::get_json(&self.worker, call).await,
            _ => self.read_other(call).await,
        }
    }

    fn read_other<'a>(&'a self, call: Call<'a>) -> BoxedHandler<'a> {
        let worker = &self.worker;
        match call.route {
            Route::List => list::list(worker, call).boxed_local(),
            Route::Snapshot => backup::backup(worker, call).boxed_local(),
            Route::Writes => early_ack::outcome(worker, call).boxed_local(),
            Route::Watch => watch::watch(worker, call).boxed_local(),
            Route::Diff => history::diff(worker, call).boxed_local(),
            Route::History => key_history::key_history(worker, call).boxed_local(),
            Route::Log => change_log::change_log(worker, call).boxed_local(),
            Route::Search => list::search(worker, call).boxed_local(),
            Route::Usage => usage::usage(worker, call).boxed_local(),
            Route::Leases => leases::list(worker, call).boxed_local(),
            Route::Lease => leases::get(worker, call).boxed_local(),
            Route::Lock => locks::get(worker, call).boxed_local(),
            Route::Status => async move { Ok(members::status(worker, call).await) }.boxed_local(),
            Route::Members => members::members(worker, call).boxed_local(),
            Route::Follow => ready(follow::status(worker, call)).boxed_local(),
            Route::Livez => health::livez(worker, call).boxed_local(),
            Route::Readyz => health::readyz(worker, call).boxed_local(),
            Route::Metrics => async move { Ok(metrics::metrics(worker, call.caller).await) }.boxed_local(),
            Route::Events => ready(events::events(worker, call)).boxed_local(),
            Route::Observation => node_report::report(worker, &self.history, call).boxed_local(),
            Route::Cluster => cluster::cluster(worker, &self.history, &self.hub, call).boxed_local(),
            Route::OpenApi => ready(Ok(openapi::document())).boxed_local(),
            Route::Home => ready(Ok(page::page(&worker.shared.options))).boxed_local(),
            Route::Faults => ready(faults::list(worker, call)).boxed_local(),
            Route::MemberFaults => faults::forward(worker, call, Payload::None).boxed_local(),
            Route::Config => settings::list(worker, call).boxed_local(),
            Route::Quotas => quotas::list(worker, call).boxed_local(),
            Route::Caller => ready(Ok(caller::describe(call.caller))).boxed_local(),
            Route::Tokens => tokens::list(worker, call).boxed_local(),
            Route::Users | Route::Roles => users::list(worker, call).boxed_local(),
            Route::User => users::user(worker, call).boxed_local(),
            Route::Role => users::role(worker, call).boxed_local(),
            Route::ClusterSecret => ready(tokens::cluster_secret(worker)).boxed_local(),
            _ => ready(Err(self.refuse(call.route, call.http))).boxed_local(),
        }
    }

    async fn change(&self, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
        let kind = match (call.route, call.verb) {
            (Route::Kv, Verb::Put) => WriteKind::PutValue,
            (Route::Keys, Verb::Post) => WriteKind::SetPairs,
            (Route::Kv, Verb::Delete) => WriteKind::Delete,
            (Route::Key, Verb::Delete) => WriteKind::DeleteText,
            _ => return self.change_other(call, payload).await,
        };
        keys::write(&self.worker, call, payload, kind).await.map_err(Problem::of_write)
    }

    async fn change_other(&self, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
        let worker = &self.worker;
        let change: BoxedHandler<'_> = match (call.route, call.verb) {
            (Route::List, Verb::Delete) => {
                txn::run(worker, call, payload, TxnKind::DeletePrefix).boxed_local()
            }
            (Route::Txn, Verb::Post) => txn::run(worker, call, payload, TxnKind::InBody).boxed_local(),
            (Route::Incr, Verb::Post) => txn::run(worker, call, payload, TxnKind::Increment).boxed_local(),
            (Route::Copy | Route::Move, Verb::Post) => copy::copy(worker, call, payload).boxed_local(),
            (Route::Undo, Verb::Post) => undo::undo(worker, call, payload).boxed_local(),
            (Route::Leases, Verb::Post) => leases::grant(worker, call, payload).boxed_local(),
            (Route::Lease, Verb::Delete) => without_body(payload, leases::revoke(worker, call)).boxed_local(),
            (Route::KeepAlive, Verb::Post) => {
                without_body(payload, leases::keep_alive(worker, call)).boxed_local()
            }
            (Route::Lock, Verb::Post) => locks::acquire(worker, call, payload).boxed_local(),
            (Route::Lock, Verb::Delete) => without_body(payload, locks::release(worker, call)).boxed_local(),
            (Route::Compact, Verb::Post) => history::compact(worker, call, payload).boxed_local(),
            (Route::Join, Verb::Post) => members::join(worker, call, payload).boxed_local(),
            (Route::Leader, Verb::Post) => members::transfer_leader(worker, call, payload).boxed_local(),
            (Route::Member, Verb::Delete) => members::remove(worker, call, payload).boxed_local(),
            (Route::Promote, Verb::Post) => members::promote(worker, call, payload).boxed_local(),
            (Route::Follow, Verb::Post) => follow::start(worker, call, payload).boxed_local(),
            (Route::Follow, Verb::Delete) => follow::stop(worker, call, payload).boxed_local(),
            (Route::FollowPromote, Verb::Post) => follow::promote(worker, call, payload).boxed_local(),
            (Route::MemberFaults, Verb::Post | Verb::Delete) => {
                faults::forward(worker, call, payload).boxed_local()
            }
            (Route::Config, Verb::Post) => settings::change(worker, call, payload).boxed_local(),
            (Route::Quotas, Verb::Put | Verb::Delete) => quotas::change(worker, call, payload).boxed_local(),
            (Route::Tokens, Verb::Post) => tokens::create(worker, call, payload).boxed_local(),
            (Route::Token, Verb::Delete) => tokens::revoke(worker, call, payload).boxed_local(),
            (Route::Sessions, Verb::Delete) => users::sign_out(worker, call, payload).boxed_local(),
            _ if call.route.has(Flag::Users) => users::change(worker, call, payload).boxed_local(),
            // Signing in and faults are not writes: their errors have no `applied`.
            (Route::Sessions, Verb::Post) => {
                return users::sign_in(worker, call, payload).boxed_local().await
            }
            (Route::Faults, Verb::Post) => return faults::inject(worker, call, payload).boxed_local().await,
            (Route::Faults, Verb::Delete) => {
                return faults::clear_all(worker, call, payload).boxed_local().await
            }
            (Route::Fault, Verb::Delete) => {
                return faults::clear_one(worker, call, payload).boxed_local().await
            }
            _ => return Err(self.refuse(call.route, call.http)),
        };
        change.await.map_err(Problem::of_write)
    }

    /// Clients take a 429 for "not applied", so it must not replace the answer to a write.
    fn count_unsent(&self, (route, verb): (Route, Verb), reply: Reply) -> Result<Reply, Problem> {
        let is_data = reply.consistency.is_some() || route == Route::Txn;
        let is_write = !verb.is_read() && reply.consistency.is_none();
        let revision = reply.revision;
        let counted = reply.count_unsent(&self.worker.shared.unsent_answers, is_data);
        counted
            .map_err(|problem| if is_write { Problem { revision, ..problem.after_write() } } else { problem })
    }

    /// The error for a route that does not exist or does not support the method.
    fn refuse(&self, route: Route, http: &HttpRequest) -> Problem {
        let is_fault_route = matches!(route, Route::Faults | Route::Fault);
        if route == Route::Unknown || (is_fault_route && !self.worker.node.may_inject_faults()) {
            return no_such_route(http);
        }
        let allow = route.allow();
        let mut detail = format!("{} supports {allow}", route.pattern());
        if matches!(route, Route::Key | Route::Kv) {
            let (_, key) = Route::find(http.uri().path());
            detail += &format!("; to set a value, use PUT {}", echo(format!("/v1/kv/{key}").as_bytes()));
        }
        Problem { allow: Some(allow), ..Problem::new(Code::MethodNotAllowed, detail) }
    }
}

fn ends_connection(http: &HttpRequest, caller: &Caller, status: StatusCode) -> bool {
    // actix-http closes the connection after it has declined an upgrade, but would not say so: see docs/upstream.
    let offers_upgrade = http.head().connection_type() == ConnectionType::Upgrade;
    // On a new connection, the client may show a renewed certificate.
    let has_refused_certificate = caller.has_certificate() && status == StatusCode::UNAUTHORIZED;
    offers_upgrade || has_refused_certificate
}

/// Turns an error into a stream of one event. This comes last, so that the logs and metrics have the status of the error.
fn replace_by_event(mut response: HttpResponse, event: Option<Bytes>) -> HttpResponse {
    let Some(event) = event else { return response };
    *response.status_mut() = StatusCode::OK;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(Media::EventStream.as_str()));
    response.set_body(event.boxed())
}

/// By default, nginx asks with HTTP/1.0, which has no chunks, and holds a response back until its buffer is full.
fn prepare_for_proxies(response: &mut HttpResponse, version: Version) {
    if response.body().size() != BodySize::Stream {
        return;
    }
    if response.headers().get(CONTENT_TYPE).is_some_and(|media| media == Media::EventStream.as_str()) {
        let name = HeaderName::from_static("x-accel-buffering");
        response.headers_mut().insert(name, HeaderValue::from_static("no"));
    }
    if version < Version::HTTP_11 {
        response.head_mut().no_chunking(true);
        response.head_mut().set_connection_type(ConnectionType::Close);
    }
}

/// Drops the body before the handler waits, as [`Router::serve`] does for reads.
fn without_body<F>(_: Payload, handler: F) -> F {
    handler
}

fn panicked(verb: Verb) -> Problem {
    let problem = Problem::new(Code::Internal, "the request caused a panic in this node");
    // The panic may have come after the write was handed to the cluster.
    Problem { applied: verb.is_change().then_some(Effect::Unknown), ..problem }
}
