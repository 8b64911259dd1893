//! Serves a request in gRPC or JSON: admits it, reads its message and calls its service.
//!
//! Invariant: a request without a token is refused before it takes a permit.

use std::borrow::Cow;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures::FutureExt;
use hyper::body::Incoming;
use hyper::header::{HeaderValue, CONNECTION, HOST, ORIGIN};
use hyper::{Request, StatusCode, Version};
use tokio::time::timeout_at;
use tonic::Code;
use vaultdb_actors::fairness::stopwatch::{self, Phase};
use vaultdb_actors::{follow, has_withdrawn, leader_lost, leaderless, LEADERLESS_MAX, SECOND_CLUSTER};
use vaultdb_edge::{collect_body, host_name, Permit, JWT_BYTES_MAX};
use vaultdb_kv::limits::{txn_parts_max, BATCH_BYTES_MAX};
use vaultdb_kv::users::ROLE_BYTES_MAX;
use vaultdb_kv::{text, Limits};

use crate::answer::{empty, failure, plain, success, Answer, AnswerBody};
use crate::backlog::STREAM_BYTES;
use crate::call::Call;
use crate::error::Error;
use crate::method::{Access, Method};
use crate::request_body::RequestBody;
use crate::services::{
    auth, cluster, election, following, keepalives, kv, lease, lock, maintenance, probes, roles, snapshot,
    users, watch,
};
use crate::upstream;
use crate::wire::{Message, Wire};
use crate::worker::{Client, Worker};

/// The size limit for a request that carries no keys.
const SMALL_REQUEST_BYTES_MAX: usize = 1024;
/// The size that a request may have besides its keys and values.
const ENVELOPE_BYTES_MAX: usize = 128 * 1024;
/// If long transactions are allowed and need more than that, the envelope has this size for each comparison or operation.
const PART_ENVELOPE_BYTES: usize = 64;
/// The body of a refused HTTP/1 request is read up to this size and time, so that its connection can go on.
const REFUSED_BODY_BYTES_MAX: usize = 16 * 1024;
const REFUSED_BODY_TIME_MAX: Duration = Duration::from_millis(100);

pub(crate) async fn serve(worker: Rc<Worker>, client: Client, request: Request<Incoming>) -> Answer {
    let wire = Wire::of(&request);
    let outbox = client.outbox.clone();
    let room = outbox.backlog.check_room();
    if room.is_err() && wire == Wire::Json {
        return empty(StatusCode::TOO_MANY_REQUESTS);
    }
    let checked = room.and_then(|()| refuse_foreign(&worker, &client, wire, &request));
    let flags = &worker.shared.options.flags;
    let is_plain_json = wire == Wire::Json && !client.has_tls && !client.is_for_metrics;
    if is_plain_json && !names_one_of(&flags.hosts, &request) {
        return plain(&outbox, StatusCode::MISDIRECTED_REQUEST);
    }
    let has_methods = !client.is_for_metrics && (wire == Wire::Grpc || !flags.refuses_json);
    let Some(method) = Method::find(wire, request.uri().path()).filter(|_| has_methods) else {
        // A path that names no method may be a probe.
        return match checked {
            Ok(()) => Box::pin(probes::serve(&worker, &client, request)).await,
            Err(error) => failure(wire, &outbox, error),
        };
    };
    if request.method() != hyper::Method::POST {
        return plain(&outbox, StatusCode::METHOD_NOT_ALLOWED);
    }
    let mut call = Call::new(worker, client, method, wire, request.headers());
    let wants_upstream = request.headers().contains_key(upstream::HEADER);
    let upstream = wants_upstream.then(|| upstream::encode(&follow::upstream(&call.worker.node)));
    let is_http1 = request.version() < Version::HTTP_2;
    let mut body = Some(RequestBody::Direct(request.into_body()));
    let outcome = match checked {
        // It is safe to catch a panic, because all that outlives the request is released on drop.
        Ok(()) => AssertUnwindSafe(run(&mut call, &mut body))
            .catch_unwind()
            .await
            .unwrap_or_else(|_| Err(Error::new(Code::Internal, "the request caused a panic in this node"))),
        Err(error) => Err(error),
    };
    let outcome = outcome.map(|body| call.time_answer(body));
    match (call.end(outcome), body.filter(|_| is_http1)) {
        (Ok(body), _) => {
            let mut response = success(wire, body);
            if let Some(ids) = upstream {
                response.headers_mut().insert(upstream::HEADER, ids);
            }
            response
        }
        (Err(error), None) => failure(wire, &outbox, error),
        (Err(error), Some(unread)) => Box::pin(skip_body(unread, failure(wire, &outbox, error))).await,
    }
}

/// Returns whether the request names one of these hosts. An empty list allows every host.
fn names_one_of(hosts: &[String], request: &Request<Incoming>) -> bool {
    let authority = request.uri().authority().map(|target| target.as_str());
    let named = authority.or_else(|| request.headers().get(HOST)?.to_str().ok()).map(host_name);
    hosts.is_empty() || hosts.iter().any(|host| Some(host.as_str()) == named)
}

/// Reads and discards the body of a refused HTTP/1 request. Otherwise hyper would close the connection, and the client's next request would
/// fail. If the body is too large or too slow, the response announces the close.
async fn skip_body(body: RequestBody, mut response: Answer) -> Answer {
    let deadline = Instant::now() + REFUSED_BODY_TIME_MAX;
    if collect_body(body, REFUSED_BODY_BYTES_MAX, None, Vec::new(), deadline).await.is_err() {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Refuses requests that a web page of another site may have sent.
///
/// gRPC clients are exempt, because they send any name as the host. A browser cannot pass for one: it sends `Origin` with every POST.
fn refuse_foreign(
    worker: &Worker,
    client: &Client,
    wire: Wire,
    request: &Request<Incoming>,
) -> Result<(), Error> {
    let headers = request.headers();
    if wire == Wire::Grpc && !headers.contains_key(ORIGIN) {
        return Ok(());
    }
    let authority = request.uri().authority().map(|target| target.as_str());
    let values = |name: &'static str| headers.get_all(name).into_iter().map(HeaderValue::as_bytes);
    let needs_own_host = !worker.is_secure() || worker.shared.options.flags.needs_own_host;
    let any_name = client.has_tls || !needs_own_host || probes::is_public(request.uri().path());
    Ok(worker.shared.edge.browser_guard.check(authority, values, any_name)?)
}

/// Runs a request. One that requires a leader also ends if the node is cut off after the request has begun.
async fn run(call: &mut Call, body: &mut Option<RequestBody>) -> Result<AnswerBody, Error> {
    // A request for a lock is not cancelled here, because it first tries to leave the queue of the lock.
    let gives_up = call.requires_leader && !matches!(call.method, Method::Lock | Method::Campaign);
    let worker = call.worker.clone();
    tokio::select! {
        biased;
        outcome = dispatch(call, body) => return outcome,
        () = async { Box::pin(leader_lost(&worker.node, LEADERLESS_MAX)).await }, if gives_up => {}
    }
    let may_be_applied = call.is_write || call.method.access() == Access::Operator;
    Err(if may_be_applied { Error::TIMED_OUT } else { Error::NO_LEADER })
}

/// Admits a request and calls its service. It takes `body` only once the request is admitted.
async fn dispatch(call: &mut Call, body: &mut Option<RequestBody>) -> Result<AnswerBody, Error> {
    let is_sign_in = call.method.access() == Access::Public;
    let _sign_in_permit = if is_sign_in { Some(call.client.admit_sign_in()?) } else { None };
    let permit = admit_counted(call, body).await?;
    let body = body.take().expect("a request is dispatched once");
    match call.method {
        Method::Range => kv::range(read(call, body, permit.as_ref()).await?, call).await,
        Method::Put => kv::put(read(call, body, permit.as_ref()).await?, call).await,
        Method::Txn => kv::txn(read(call, body, permit.as_ref()).await?, call).await,
        // The box keeps the futures of the most frequent requests small.
        _ => Box::pin(dispatch_other(call, body, permit)).await,
    }
}

async fn dispatch_other(
    call: &mut Call,
    body: RequestBody,
    owned_permit: Option<Permit>,
) -> Result<AnswerBody, Error> {
    let permit = owned_permit.as_ref();
    match call.method {
        Method::Range | Method::Put | Method::Txn => unreachable!("`dispatch` serves them"),
        Method::RangeStream => kv::range_stream(read(call, body, permit).await?, call).await,
        Method::DeleteRange => kv::delete_range(read(call, body, permit).await?, call).await,
        Method::Compact => kv::compact(read(call, body, permit).await?, call).await,
        Method::Watch => watch::open(body, call),
        Method::LeaseGrant => lease::grant(read(call, body, permit).await?, call).await,
        Method::LeaseRevoke => lease::revoke(read(call, body, permit).await?, call).await,
        Method::LeaseKeepAlive => keepalives::open(body, call).await,
        Method::LeaseTimeToLive => lease::time_to_live(read(call, body, permit).await?, call).await,
        Method::LeaseLeases => lease::list(read(call, body, permit).await?, call).await,
        Method::Lock => lock::lock(read(call, body, permit).await?, call, owned_permit).await,
        Method::Unlock => lock::unlock(read(call, body, permit).await?, call).await,
        Method::Campaign => election::campaign(read(call, body, permit).await?, call, owned_permit).await,
        Method::Proclaim => election::proclaim(read(call, body, permit).await?, call).await,
        Method::Leader => election::leader(read(call, body, permit).await?, call).await,
        Method::Observe => election::observe(read(call, body, permit).await?, call).await,
        Method::Resign => election::resign(read(call, body, permit).await?, call).await,
        Method::MemberList => cluster::member_list(read(call, body, permit).await?, call).await,
        Method::MemberAdd | Method::MemberUpdate if !call.worker.node.mode().is_etcd() => {
            Err(Error::NODES_JOIN)
        }
        Method::MemberAdd => cluster::add_member(read(call, body, permit).await?, call).await,
        Method::MemberUpdate => cluster::update_member(read(call, body, permit).await?, call).await,
        Method::MemberRemove | Method::MemberPromote => {
            cluster::change_member(read(call, body, permit).await?, call).await
        }
        Method::MoveLeader => cluster::move_leader(read(call, body, permit).await?, call).await,
        Method::Status => maintenance::status(read(call, body, permit).await?, call).await,
        Method::Alarm => maintenance::alarm(read(call, body, permit).await?, call).await,
        Method::Defragment => Ok(maintenance::defragment(read(call, body, permit).await?, call)),
        Method::Hash => maintenance::hash(read(call, body, permit).await?, call).await,
        Method::HashKv => maintenance::hash_kv(read(call, body, permit).await?, call).await,
        Method::Snapshot => snapshot::snapshot(read(call, body, permit).await?, call).await,
        Method::Downgrade => Err(Error::NO_DOWNGRADE),
        Method::AuthStatus => auth::status(read(call, body, permit).await?, call),
        Method::Authenticate => auth::authenticate(read(call, body, permit).await?, call).await,
        Method::AuthEnable => auth::enable(read(call, body, permit).await?, call).await,
        Method::AuthDisable => auth::disable(read(call, body, permit).await?, call).await,
        Method::UserAdd => users::add(read(call, body, permit).await?, call).await,
        Method::UserGet => users::get(read(call, body, permit).await?, call).await,
        Method::UserList => users::list(read(call, body, permit).await?, call).await,
        Method::UserDelete => users::delete(read(call, body, permit).await?, call).await,
        Method::UserChangePassword => users::change_password(read(call, body, permit).await?, call).await,
        Method::UserGrantRole => users::grant_role(read(call, body, permit).await?, call).await,
        Method::UserRevokeRole => users::revoke_role(read(call, body, permit).await?, call).await,
        Method::RoleAdd => roles::add(read(call, body, permit).await?, call).await,
        Method::RoleGet => roles::get(read(call, body, permit).await?, call).await,
        Method::RoleList => roles::list(read(call, body, permit).await?, call).await,
        Method::RoleDelete => roles::delete(read(call, body, permit).await?, call).await,
        Method::RoleGrantPermission => roles::grant(read(call, body, permit).await?, call).await,
        Method::RoleRevokePermission => roles::revoke(read(call, body, permit).await?, call).await,
        Method::Credentials => following::credentials(read(call, body, permit).await?, call).await,
    }
}

/// Admits a request. If it must wait for that, the request and its body count in the backlog of its connection.
async fn admit_counted(call: &mut Call, body: &mut Option<RequestBody>) -> Result<Option<Permit>, Error> {
    let backlog = call.client.outbox.backlog.clone();
    let window_bytes = call.worker.shared.options.stream_window_bytes;
    let token_bytes = call.caller.token_bytes();
    let mut admitted = pin!(admit(call));
    // Most requests are admitted at the first poll, and need no accounting.
    if let Poll::Ready(admitted) = poll_fn(|cx| Poll::Ready(admitted.poll_unpin(cx))).await {
        return admitted;
    }
    let _waiting = backlog.hold(STREAM_BYTES + token_bytes);
    *body = body.take().map(|body| body.read_ahead(&backlog, window_bytes));
    admitted.await
}

/// Checks that the caller and the state of this node allow the request. Returns its permit, if its method needs one.
async fn admit(call: &mut Call) -> Result<Option<Permit>, Error> {
    let access = call.method.access();
    if call.worker.node.mode().is_etcd() {
        // Only the cluster knows whether authentication is enabled.
        call.worker.await_start(call.deadline).await?;
    }
    if access != Access::Public {
        call.admit().await?;
    }
    if call.worker.shared.options.is_tiebreaker && call.method.is_for_applications() {
        return Err(Error::TIEBREAKER);
    }
    call.worker.await_start(call.deadline).await?;
    let node = &call.worker.node;
    if call.method.is_for_applications() && has_withdrawn(node) {
        return Err(Error::new(Code::Unavailable, SECOND_CLUSTER));
    }
    if call.requires_leader && (node.leadership().leader.is_none() || call.is_cut_off()) {
        return Err(Error::NO_LEADER);
    }
    if call.method == Method::Watch && leaderless(node) >= LEADERLESS_MAX {
        return Err(Error::NO_LEADER);
    }
    match access {
        Access::Public | Access::Identity => Ok(None),
        Access::Operator => {
            call.authorize([call.method.need()])?;
            // In etcd mode, no leader has to confirm the token for a snapshot, which is needed most when there is no quorum.
            let works_without_quorum = call.method == Method::Snapshot && call.worker.node.mode().is_etcd();
            if !works_without_quorum {
                call.confirm_token().await?;
            }
            Ok(Some(call.worker.shared.edge.admission.admit_administration()?))
        }
        Access::Keys => Ok(Some(call.worker.shared.edge.admission.admit()?)),
    }
}

async fn read<T: Message>(call: &Call, body: RequestBody, permit: Option<&Permit>) -> Result<T, Error> {
    let bytes = receive(call, body, permit).await?;
    call.wire.decode(&prepare_decoding(call, &bytes, permit)?)
}

/// Receives the whole body. This function is not generic, so it is compiled once instead of for each type of request.
async fn receive(call: &Call, body: RequestBody, permit: Option<&Permit>) -> Result<Vec<u8>, Error> {
    let Limits { value_bytes_max, txn_list_max } = call.worker.shared.options.limits;
    let payload = value_bytes_max.max(BATCH_BYTES_MAX);
    let envelope = ENVELOPE_BYTES_MAX.max(txn_parts_max(txn_list_max) * PART_ENVELOPE_BYTES);
    let bytes_max = match (call.method.access(), call.wire) {
        (Access::Keys, Wire::Grpc) => payload + envelope,
        // JSON has keys and values in Base64, which takes four bytes for three.
        (Access::Keys, Wire::Json) => payload / 3 * 4 + envelope,
        _ if matches!(call.method, Method::RoleGrantPermission | Method::RoleRevokePermission) => {
            2 * ROLE_BYTES_MAX
        }
        // The password may be a JWT.
        _ if call.method == Method::Authenticate && call.worker.shared.edge.jwt.is_some() => {
            SMALL_REQUEST_BYTES_MAX + JWT_BYTES_MAX
        }
        _ => SMALL_REQUEST_BYTES_MAX,
    };
    let bytes = collect_body(body, bytes_max, permit, Vec::new(), call.deadline).await?;
    call.worker.shared.traffic.count_received(call.wire, bytes.len());
    // The request waits for its client to read earlier responses only now, because an unread body would be counted nowhere.
    if call.method.access() == Access::Keys && !call.client.outbox.has_room() {
        if let Some(permit) = permit {
            permit.start_waiting()?;
        }
        let _timer = stopwatch::time(Phase::Sending);
        let room = timeout_at(call.deadline.into(), call.client.outbox.wait_for_room());
        room.await.map_err(|_| Error::TOO_MANY_REQUESTS)?;
    }
    call.recheck_token().await?;
    Ok(bytes)
}

/// Converts JSON to UTF-8, and reserves the memory that a decoded transaction needs.
fn prepare_decoding<'a>(
    call: &Call,
    bytes: &'a [u8],
    permit: Option<&Permit>,
) -> Result<Cow<'a, [u8]>, Error> {
    let txn_list_max = call.worker.shared.options.limits.txn_list_max;
    let bytes = match call.wire {
        Wire::Json => text::to_utf8(bytes).map_err(Error::invalid)?,
        Wire::Grpc => bytes.into(),
    };
    if call.method == Method::Txn {
        let decoded_bytes = kv::check_txn_parts(call.wire, &bytes, txn_parts_max(txn_list_max))?;
        if let Some(permit) = permit {
            permit.reserve_body(decoded_bytes)?;
        }
    }
    Ok(bytes)
}
