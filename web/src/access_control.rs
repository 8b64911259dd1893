//! Applies the rules of [`Caller`] to HTTP: where the token is, what each route needs, and how a refusal is worded.
//!
//! Invariant: a request without a token or a certificate is refused at once, before it takes a permit or learns anything.

use std::rc::Rc;
use std::time::Instant;

use actix_web::http::header::{HeaderMap, HeaderValue, AUTHORIZATION};
use actix_web::{HttpMessage, HttpRequest};
use vaultdb_actors::tokens::TokenCheck;
use vaultdb_edge::{Caller, Denied, RateExceeded};
use vaultdb_kv::text::trim;
use vaultdb_kv::{Consistency, Freshness, Need, ReadError};

use crate::problem::{Code, Problem};
use crate::request::cursor::Origin;
use crate::request::key_path::key_from_path;
use crate::request::list_query::ListParams;
use crate::request::query::Params;
use crate::response::reply::{Content, Reply};
use crate::route::{Access, Flag, Route, Verb};
use crate::worker::Worker;

const NO_LONGER_VALID: &str = "the token was revoked or has expired";

impl From<Denied> for Problem {
    fn from(denied: Denied) -> Self {
        let (code, detail) = match denied {
            Denied::NoToken => {
                (Code::Unauthenticated, "this request needs a token: send it as Authorization: Bearer vdb_…")
            }
            Denied::InvalidToken => {
                (Code::Unauthenticated, "the token is not valid: it is unknown, was revoked or has expired")
            }
            Denied::TokenEnded => (Code::Unauthenticated, NO_LONGER_VALID),
            Denied::OutdatedJwt => {
                (Code::Unauthenticated, "the token is for another revision of the users and roles")
            }
            // Clients would not repeat the request after a 401, so this is another error. It also happens while the node starts.
            Denied::Unchecked(ReadError::Overloaded) => {
                (Code::NoLeader, "the token cannot be checked: too many unknown tokens wait for the leader")
            }
            Denied::Unchecked(_) => {
                (Code::NoLeader, "the token cannot be checked: this node has no contact with a leader")
            }
            Denied::Certificate(reason) | Denied::OversizedJwt(reason) => {
                return Problem::new(Code::Unauthenticated, reason)
            }
            Denied::NoGrant(need) => {
                return Problem::new(Code::Forbidden, format!("the token has no grant for {need}"))
            }
            Denied::RateExceeded(RateExceeded { per_second }) => {
                let detail = format!("the limit is {per_second} requests per second for each token");
                return Problem::new(Code::RateLimited, detail).with_limit(per_second.into());
            }
        };
        Problem::new(code, detail)
    }
}

/// Returns the sender of a request, who is not identified yet.
pub(crate) fn caller_of(worker: &Worker, http: &HttpRequest) -> Caller {
    match worker.has_users() {
        true => {
            let header = |name| http.headers().get(name).map(HeaderValue::as_bytes);
            Caller::with_token(bearer(http.headers()), worker.shared.edge.jwt.as_ref())
                .or_certificate(http.extensions().get(), header)
        }
        false => Caller::trusted(),
    }
}

/// Identifies the caller. On a route that needs no token, the caller stays anonymous.
pub(crate) async fn authenticate(
    worker: &Worker,
    http: &HttpRequest,
    caller: &mut Caller,
    (route, verb, access): (Route, Verb, Access),
    started: Instant,
) -> Result<(), Denied> {
    if caller.is_trusted() || is_public(worker, access) {
        return Ok(());
    }
    // The handler reports invalid parameters.
    let mut params = Params::parse(http.uri().query()).unwrap_or_default();
    // The later pages of a stale listing are stale reads, too, although only their cursors say so.
    if let Some(origin) =
        listing_origin(route, http).filter(|origin| origin.consistency == Consistency::Stale)
    {
        params.consistency.get_or_insert(Consistency::Stale);
        // A node that lags behind the revision of the listing needs a leader for the page, and so for the token, too.
        params.min_revision = params.min_revision.max(Some(origin.revision));
    }
    let deadline = started + params.timeout.unwrap_or(worker.shared.options.request_timeout);
    caller.identify(&worker.node, token_check(worker, route, verb, &params), deadline).await
}

/// Returns how the listing began, if the request continues one.
fn listing_origin(route: Route, http: &HttpRequest) -> Option<Origin> {
    if !matches!(route, Route::List | Route::Search) {
        return None;
    }
    // The handler reports a malformed query or cursor.
    let params = ListParams::parse(http.uri().query()).ok()?;
    let cursor = params.cursor().unwrap_or_default()?;
    Some(cursor.origin)
}

fn is_public(worker: &Worker, access: Access) -> bool {
    access == Access::Public || (access == Access::Metrics && worker.shared.options.metrics_public)
}

/// Decides whether a leader must confirm the token of a request.
///
/// Requests that work without a quorum cannot wait for that. Nor can a keepalive, because the confirmation waits until this node has
/// applied all entries.
fn token_check(worker: &Worker, route: Route, verb: Verb, params: &Params) -> TokenCheck {
    let needs_no_leader = |wanted: Freshness| {
        wanted.consistency == Consistency::Stale
            && wanted.min_revision.is_none_or(|least| least <= worker.node.revision())
    };
    let freshness = params.freshness(worker.shared.options.read_consistency);
    let is_diagnostic = route.has(Flag::Diagnostic) && verb.is_read();
    let is_local_read = || route.reads_state(verb) && freshness.is_ok_and(needs_no_leader);
    if is_diagnostic || route.has(Flag::Faults) || route == Route::KeepAlive || is_local_read() {
        TokenCheck::BestEffort
    } else {
        TokenCheck::Strict
    }
}

/// Returns the token in `Authorization: Bearer …`.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = str::from_utf8(headers.get(AUTHORIZATION)?.as_bytes()).ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| trim(token))
}

/// Checks the caller's rate limit, and its right to use the route. `raw_key` is the key in the path, still encoded.
///
/// # Errors
/// Fails with 403 `forbidden` or 429 `rate_limited`, and with 400 or 413 if the path lacks a valid key that it should have.
pub(crate) fn authorize(
    worker: &Worker,
    caller: &Caller,
    access: Access,
    raw_key: &str,
) -> Result<(), Problem> {
    if is_public(worker, access) {
        return Ok(());
    }
    caller.admit(&worker.shared.edge.rate_limits)?;
    if caller.is_trusted() {
        return Ok(());
    }
    Ok(match access {
        Access::Public | Access::Identity | Access::KeysOfRequest | Access::AdminOrOwn => {
            caller.check(&Need::Identity)
        }
        Access::ReadKey => caller.check(&Need::ReadKey(&key_from_path(raw_key)?)),
        Access::WriteKey => caller.check(&Need::WriteKey(&key_from_path(raw_key)?)),
        Access::Metrics | Access::Monitor => caller.check(&Need::Monitor),
        Access::Operator => caller.check(&Need::Operator),
        Access::Compact => caller.check(&Need::Compact),
        Access::ListLeases => caller.check(&Need::ListLeases),
        Access::AnyWrite => caller.check(&Need::NewLease),
        Access::Admin => caller.check(&Need::Admin),
        Access::Join => caller.check(&Need::ClusterSecret),
        Access::JoinOrOperator => caller.check(&Need::Operator).or_else(|_| caller.check(&Need::Join)),
    }?)
}

/// Cuts off a stream soon after its token was revoked or has expired.
pub(crate) fn end_with_token(worker: &Rc<Worker>, caller: &Caller, reply: Reply) -> Reply {
    let (Some(_), Content::Stream(_)) = (caller.principal(), &reply.content) else { return reply };
    let worker = Rc::clone(worker);
    let caller = caller.clone();
    reply.cut_off_after(async move {
        caller.ended(&worker.node).await;
        NO_LONGER_VALID
    })
}
