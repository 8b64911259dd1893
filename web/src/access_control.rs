//! Finds out who sends a request, and refuses what they may not do.
//!
//! Invariant: a request without a token is refused at once, before it takes a place or learns anything.

use std::rc::Rc;
use std::time::Instant;

use actix_web::http::header::{HeaderMap, AUTHORIZATION};
use actix_web::HttpRequest;
use vaultdb_actors::tokens::{self, TokenCheck};
use vaultdb_edge::{is_token_valid, token_ended, RECHECK_AFTER};
use vaultdb_kv::{Consistency, Freshness, Need, Principal, ReadError};

use crate::caller::Caller;
use crate::problem::{Code, Problem};
use crate::request::key_path::key_from_path;
use crate::request::query::Params;
use crate::response::reply::{Content, Reply};
use crate::route::{Access, Route, Verb};
use crate::worker::{Call, Worker};

const NO_LONGER_VALID: &str = "the token was revoked or has expired";

/// Only called in a secure cluster.
///
/// # Errors
/// 401 `unauthenticated` without a valid token, 503 `no_leader` if it is unknown whether the token is valid.
pub(crate) async fn authenticate(
    worker: &Worker,
    http: &HttpRequest,
    (route, verb): (Route, Verb),
    access: Access,
    started: Instant,
) -> Result<Caller, Problem> {
    let options = &worker.shared.options;
    if access == Access::Public || (access == Access::Metrics && options.metrics_public) {
        return Ok(Caller::Anonymous);
    }
    let bearer = bearer(http.headers()).ok_or_else(|| {
        let detail = "this request needs a token: send it as Authorization: Bearer vdb_…";
        Problem::new(Code::Unauthenticated, detail)
    })?;
    // The handler reports invalid parameters.
    let params = Params::parse(http.uri().query()).unwrap_or_default();
    let deadline = started + params.timeout.unwrap_or(options.request_timeout);
    match tokens::authenticate(&worker.node, bearer, token_check(worker, route, verb, &params), deadline)
        .await
    {
        Ok(Some(principal)) => Ok(Caller::Known(principal)),
        Ok(None) => {
            let detail = "the token is not valid: it is unknown, was revoked or has expired";
            Err(Problem::new(Code::Unauthenticated, detail))
        }
        // Also while the node starts. Clients would not repeat a request that was answered with 401.
        Err(error) => {
            let detail = match error {
                ReadError::Overloaded => {
                    "the token cannot be checked: too many unknown tokens wait for the leader"
                }
                _ => "the token cannot be checked: this node has no contact with a leader",
            };
            Err(Problem::new(Code::NoLeader, detail))
        }
    }
}

/// Requests that work without a quorum cannot wait until a leader confirms their token. Nor can a keepalive: the
/// confirmation waits until this node has applied all entries.
fn token_check(worker: &Worker, route: Route, verb: Verb, params: &Params) -> TokenCheck {
    let needs_no_leader = |wanted: Freshness| {
        wanted.consistency == Consistency::Stale
            && wanted.min_revision.is_none_or(|least| least <= worker.node.revision())
    };
    let freshness = params.freshness(worker.shared.options.read_consistency);
    match route.is_diagnostic()
        || route == Route::KeepAlive
        || (route.reads_state(verb) && freshness.is_ok_and(needs_no_leader))
    {
        true => TokenCheck::BestEffort,
        false => TokenCheck::Strict,
    }
}

/// The token in `Authorization: Bearer …`.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// `raw_key` is the key in the path, still encoded.
///
/// # Errors
/// 403 `forbidden`, 429 `rate_limited`; 400 or 413 if the path should have a key but has none.
pub(crate) fn authorize(
    worker: &Worker,
    caller: &Caller,
    access: Access,
    raw_key: &str,
) -> Result<(), Problem> {
    if let Some(who) = caller.principal() {
        worker.shared.edge.rate_limits.admit_principal(who, Instant::now())?;
    }
    match access {
        Access::Public => Ok(()),
        Access::Metrics if worker.shared.options.metrics_public => Ok(()),
        Access::Identity | Access::KeysOfRequest => caller.check(&Need::Identity),
        Access::ReadKey => caller.check(&Need::ReadKey(&key_from_path(raw_key)?)),
        Access::WriteKey => caller.check(&Need::WriteKey(&key_from_path(raw_key)?)),
        Access::Metrics | Access::Operator => caller.check(&Need::Operator),
        Access::AnyWrite => caller.check(&Need::NewLease),
        Access::Admin => caller.check(&Need::Admin),
        Access::Join => caller.check(&Need::ClusterSecret),
        Access::JoinOrOperator => caller.check(&Need::Operator).or_else(|_| caller.check(&Need::Join)),
    }
}

/// Cuts off a stream soon after its token was revoked or has expired.
pub(crate) fn end_with_token(
    worker: &Rc<Worker>,
    http: &HttpRequest,
    caller: &Caller,
    reply: Reply,
) -> Reply {
    let (Caller::Known(_), Content::Stream(_)) = (caller, &reply.content) else { return reply };
    let (worker, bearer) = (Rc::clone(worker), bearer(http.headers()).unwrap_or_default().to_owned());
    reply.cut_off_after(async move {
        token_ended(&worker.node, &bearer).await;
        NO_LONGER_VALID
    })
}

/// Called after a wait that the client controls.
///
/// # Errors
/// 401 `unauthenticated` if the token has ended meanwhile.
pub(crate) async fn recheck_token(worker: &Worker, call: &Call<'_>) -> Result<(), Problem> {
    if matches!(call.caller.principal(), Some(Principal::Token(_))) && call.started.elapsed() >= RECHECK_AFTER
    {
        // Boxed, so that the futures of all requests stay small.
        Box::pin(LastingAccess::new(call.http, call.caller).check(worker)).await?;
    }
    Ok(())
}

/// The token of a request that may outlast it.
pub(crate) struct LastingAccess(Option<String>);

impl LastingAccess {
    pub(crate) fn new(http: &HttpRequest, caller: &Caller) -> Self {
        Self(caller.principal().map(|_| bearer(http.headers()).unwrap_or_default().to_owned()))
    }

    pub(crate) async fn ended(&self, worker: &Worker) {
        let Some(bearer) = &self.0 else { return std::future::pending().await };
        token_ended(&worker.node, bearer).await;
    }

    /// # Errors
    /// 401 `unauthenticated` once this node knows that the token is no longer valid.
    pub(crate) async fn check(&self, worker: &Worker) -> Result<(), Problem> {
        let Some(bearer) = &self.0 else { return Ok(()) };
        match is_token_valid(&worker.node, bearer).await {
            true => Ok(()),
            false => Err(Problem::new(Code::Unauthenticated, NO_LONGER_VALID)),
        }
    }
}
