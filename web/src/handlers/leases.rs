//! Leases: `/v1/leases`, `/v1/leases/{id}`, `/v1/leases/{id}/keepalive`.

use std::time::Instant;

use actix_web::dev::Payload;
use base64::prelude::{Engine, BASE64_STANDARD};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::json;
use vaultdb_actors::leases::{self, PAGE_ITEMS_MAX};
use vaultdb_edge::{owned_leases, Caller};
use vaultdb_kv::{Consistency, Key, Lease, LeaseId, Need, ReadError, Refusal, Ttl};

use crate::audit_log::note_names;
use crate::handlers::body::{read_body, SMALL_BODY};
use crate::handlers::keys::explain_unknown;
use crate::problem::Problem;
use crate::request::json::{parse, DurationText};
use crate::request::preconditions::{refuse_preconditions, Preconditions};
use crate::request::query::{find, find_number};
use crate::response::reply::Reply;
use crate::worker::{Call, Worker};

const LIST_ITEMS_DEFAULT: u64 = 100;
const LISTED_KEYS_MAX: usize = 8;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GrantBody {
    ttl: DurationText,
}

/// `GET /v1/leases/{id}`. The server has each key as JSON, and the commands decode it.
#[derive(Serialize, Deserialize)]
pub struct LeaseView<K = serde_json::Value> {
    pub lease: LeaseId,
    pub ttl_ms: u64,
    pub remaining_ms: u64,
    granted_ms: u64,
    pub owner: Option<String>,
    pub keys: Vec<K>,
    pub more_keys: bool,
}

/// `GET /v1/leases`.
#[derive(Serialize, Deserialize)]
pub struct LeasePage<L> {
    pub leases: Vec<L>,
    pub next: Option<LeaseId>,
}

pub(crate) async fn grant(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    let permit = worker.shared.edge.admission.admit()?;
    let (deadline, headers) = (deadline(worker, &call)?, call.http.headers());
    let idempotency_key = Preconditions::read(headers)?.into_idempotency_key()?;
    let body = read_body(worker, &call, payload, SMALL_BODY, &permit, deadline).await?;
    let ttl = parse::<GrantBody>(&body)?.ttl.0.parse()?;
    let is_repeatable = idempotency_key.is_some();
    let granted =
        leases::grant(&call.writer(worker), call.caller.new_lease(None, ttl), idempotency_key, deadline)
            .await;
    let (id, revision) = granted.map_err(|error| explain_unknown(error, is_repeatable))?;
    note_names(call.http, vec![id.to_string()]);
    Ok(renewed(id, ttl).at(revision))
}

/// Takes no permit, so that an overload with other requests ends no lease. Consensus limits the keepalives that wait.
pub(crate) async fn keep_alive(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let (id, deadline) = (call.raw_key.parse()?, deadline(worker, &call)?);
    refuse_preconditions(call.http.headers())?;
    let time = owned_leases::keep_alive::<Problem>(&worker.node, call.caller, id, deadline).await?;
    Ok(renewed(id, time.ttl))
}

pub(crate) async fn revoke(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let _permit = worker.shared.edge.admission.admit()?;
    let (id, deadline) = (call.raw_key.parse()?, deadline(worker, &call)?);
    refuse_preconditions(call.http.headers())?;
    let revision = owned_leases::revoke::<Problem>(&worker.node, call.caller, id, deadline).await?;
    Ok(Reply::json_line(format!("{{\"revoked\":true,\"revision\":{revision}}}")).at(revision))
}

pub(crate) async fn get(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let _permit = worker.shared.edge.admission.admit()?;
    let (id, deadline) = (call.raw_key.parse()?, deadline(worker, &call)?);
    let lease = leases::find(&worker.node, id, deadline).await?;
    owned_leases::check_reader::<Problem>(&worker.node, call.caller, &lease, deadline).await?;
    let view = describe(worker, call.caller, lease, PAGE_ITEMS_MAX, deadline).await?;
    Ok(Reply::json(&view).of_read(Consistency::Linearizable))
}

pub(crate) async fn list(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let _permit = worker.shared.edge.admission.admit_administration()?;
    let (query, deadline) = (call.http.uri().query(), deadline(worker, &call)?);
    let after = find(query, "after", |text| {
        text.parse().map_err(|_| Problem::parameter("after", "must be the id of a lease"))
    })?;
    let Ok(limit @ 1..=PAGE_ITEMS_MAX) =
        usize::try_from(find_number(query, "limit")?.unwrap_or(LIST_ITEMS_DEFAULT))
    else {
        return Err(Problem::parameter("limit", format!("must be from 1 to {PAGE_ITEMS_MAX}")));
    };
    worker.node.shared_read_barrier(Consistency::Linearizable.into(), deadline).await?;
    let page = leases::page(&worker.node, after, limit + 1);
    let next = (page.len() > limit).then(|| page[limit - 1].terms.id);
    let views = page
        .into_iter()
        .take(limit)
        .map(|lease| describe(worker, call.caller, lease, LISTED_KEYS_MAX, deadline));
    let views = join_all(views).await.into_iter();
    let alive = views.filter(|view| !matches!(view, Err(ReadError::Refused(Refusal::LeaseNotFound))));
    Ok(Reply::json(&LeasePage { leases: alive.collect::<Result<_, _>>()?, next })
        .of_read(Consistency::Linearizable))
}

async fn describe(
    worker: &Worker,
    caller: &Caller,
    Lease { terms, granted_ms, .. }: Lease,
    keys_max: usize,
    deadline: Instant,
) -> Result<LeaseView, ReadError> {
    let time = leases::time_left(&worker.node, terms.id, deadline).await?;
    let keys = leases::keys(&worker.node, terms.id, None, keys_max + 1, deadline).await?;
    let readable = keys.iter().take(keys_max).filter(|key| caller.may(&Need::ReadKey(key)));
    Ok(LeaseView {
        lease: terms.id,
        ttl_ms: time.ttl.duration().as_millis() as u64,
        remaining_ms: time.remaining.as_millis() as u64,
        granted_ms,
        owner: terms.owner,
        keys: readable.map(key_json).collect(),
        more_keys: keys.len() > keys_max,
    })
}

fn key_json(key: &Key) -> serde_json::Value {
    match std::str::from_utf8(key.as_bytes()) {
        Ok(text) => json!({ "key": text }),
        Err(_) => json!({ "key_base64": BASE64_STANDARD.encode(key.as_bytes()) }),
    }
}

fn renewed(id: LeaseId, ttl: Ttl) -> Reply {
    Reply::json_line(format!("{{\"lease\":\"{id}\",\"ttl_ms\":{}}}", ttl.duration().as_millis()))
}

pub(super) fn deadline(worker: &Worker, call: &Call<'_>) -> Result<Instant, Problem> {
    Ok(call.deadline(worker, &call.params()?))
}
