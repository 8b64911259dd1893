//! The quotas of the cluster: `/v1/quotas`.

use actix_web::dev::Payload;
use vaultdb_actors::quotas::{self, QuotaStatus};
use vaultdb_client::{QuotaChanged, QuotaList, QuotaUsage};
use vaultdb_kv::quota::{Quota, QUOTA_PREFIX_BYTES_MAX};
use vaultdb_kv::{Consistency, KeyBounds};

use crate::audit_log::note_names;
use crate::handlers::admin_request::AdminRequest;
use crate::problem::{Code, Problem};
use crate::request::json::parse;
use crate::request::query::find_prefix_or_all;
use crate::response::reply::Reply;
use crate::route::Verb;
use crate::worker::{Call, Worker};

/// `GET /v1/quotas`. Operators see all of them, and others those whose keys they may read.
pub(crate) async fn list(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let params = call.params()?;
    let _permit = worker.admit_read(&params)?;
    let (revision, consistency) = call.read_barrier(worker).await?;
    let deadline = call.deadline(worker, &params);
    let failed = |error| Problem::from(error).of_read(consistency);
    let is_visible = |keys: &KeyBounds| call.caller.may_see_quota(keys);
    let measured = quotas::measure(&worker.node, is_visible, deadline).await.map_err(failed)?;
    let quotas = measured.into_iter().map(usage).collect();
    Ok(Reply::json(&QuotaList { quotas }).at(revision).of_read(consistency))
}

fn usage(
    QuotaStatus { prefix, quota: Quota { bytes_max, keys_max }, bytes, keys }: QuotaStatus,
) -> QuotaUsage {
    QuotaUsage { prefix, bytes, bytes_max, keys, keys_max }
}

/// `PUT` and `DELETE /v1/quotas?prefix=`
pub(crate) async fn change(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    let request = AdminRequest::read(worker, &call, payload).await?;
    let prefix = prefix_of(call.http.uri().query())?;
    let quota: Option<Quota> = (call.verb == Verb::Put).then(|| parse(&request.body)).transpose()?;
    if quota == Some(Quota::default()) {
        return Err(Problem::new(Code::InvalidParameter, "a quota needs bytes_max or keys_max"));
    }
    note_names(call.http, vec![prefix.clone()]);
    worker.node.local_read_barrier(Consistency::Linearizable.into(), request.deadline).await?;
    let existed = quotas::known(&worker.node).by_prefix.contains_key(&prefix);
    let revision = quotas::set(&call.writer(worker), prefix, quota, request.deadline).await?;
    Ok(Reply::json(&QuotaChanged { existed }).at(revision))
}

fn prefix_of(query: Option<&str>) -> Result<String, Problem> {
    let given = find_prefix_or_all(query)?;
    let text = String::from_utf8(given.to_vec()).ok().filter(|text| text.len() <= QUOTA_PREFIX_BYTES_MAX);
    text.ok_or_else(|| {
        Problem::parameter("prefix", format!("must be text of at most {QUOTA_PREFIX_BYTES_MAX} bytes"))
    })
}
