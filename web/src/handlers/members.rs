//! Status of the node, membership and leadership: `/status`, `/join`, `/v1/members`, `/v1/leader`.

use actix_web::dev::Payload;
use serde::{Deserialize, Serialize};
use vaultdb_actors::{JoinRequest, MemberOrder, MemberReply};
use vaultdb_kv::limits::INSTANCE_BYTES_MAX;
use vaultdb_kv::member::{check_address, check_node_name};
use vaultdb_kv::{MemberAddr, MemberRole, Need, NodeId, Revision, Versions};

use crate::audit_log::note_names;
use crate::handlers::admin_request::AdminRequest;
use crate::problem::{Code, Problem};
use crate::request::json::{parse, parse_optional};
use crate::response::redaction::redact_status;
use crate::response::reply::Reply;
use crate::response::status_json::{MemberView, StatusView};
use crate::worker::{Call, Worker};

/// Body of `POST /join`. Unknown fields are ignored, because a newer node may send more.
#[derive(Debug, Deserialize)]
struct JoinBody {
    id: String,
    addr: String,
    http_addr: Option<String>,
    instance: Option<String>,
    /// The node stays a learner.
    #[serde(default)]
    learner: bool,
    /// Sent by nodes.
    versions: Option<Versions>,
}

#[derive(Serialize)]
struct Joined<'a> {
    cluster_id: &'a str,
    id: NodeId,
    name: &'a str,
    revision: Revision,
}

/// Body of `POST /v1/leader`.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct LeaderBody {
    name: Option<String>,
}

#[derive(Serialize)]
struct Removed<'a> {
    removed: bool,
    name: &'a str,
    id: NodeId,
}

#[derive(Serialize)]
struct Promoted<'a> {
    name: &'a str,
    id: NodeId,
    role: MemberRole,
    /// Whether it was a learner before.
    changed: bool,
}

/// `GET /status`: answered from memory, so also without a quorum.
pub(crate) async fn status(worker: &Worker, call: Call<'_>) -> Reply {
    let mut status = worker.node.status().await;
    if call.caller.check(&Need::Operator).is_err() {
        redact_status(&mut status);
    }
    let status = StatusView::of(status);
    Reply::json(&status).at(status.store.revision)
}

/// `GET /v1/members`
pub(crate) async fn members(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    call.params()?;
    let status = worker.node.status().await;
    let starting = || Problem::new(Code::Starting, "the node has not joined a cluster yet");
    let members = Vec::from_iter(status.cluster.ok_or_else(starting)?.members.iter().map(MemberView::of));
    Ok(Reply::json_field("members", members).at(status.store.revision))
}

/// `POST /join`
pub(crate) async fn join(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    let request = AdminRequest::read(worker, &call, payload).await?;
    if worker.node.mode().is_etcd() {
        return Err(Problem::new(Code::Conflict, "this cluster runs in etcd mode: use `etcdctl member add`"));
    }
    let join = join_request(parse(&request.body)?)?;
    let name = join.name.clone();
    note_names(call.http, vec![name.clone()]);
    let joined = worker.node.join(join, request.deadline).await?;
    let reply =
        Joined { cluster_id: &joined.cluster_id, id: joined.id, name: &name, revision: joined.revision };
    Ok(Reply::json(&reply).at(joined.revision))
}

fn join_request(body: JoinBody) -> Result<JoinRequest, Problem> {
    check_node_name(&body.id)?;
    check_address(&body.addr)?;
    let http = body.http_addr.unwrap_or_default();
    if !http.is_empty() {
        check_address(&http)?;
    }
    let instance = body.instance.as_deref().unwrap_or_default();
    if instance.len() > INSTANCE_BYTES_MAX {
        let reason = format!("has more than {INSTANCE_BYTES_MAX} bytes");
        return Err(Problem::parameter("instance", reason));
    }
    if instance.contains(char::is_control) {
        return Err(Problem::parameter("instance", "has a control character"));
    }
    let addr = MemberAddr { raft: body.addr, http };
    let JoinBody { id: name, instance, learner: stays_learner, versions, .. } = body;
    Ok(JoinRequest { name, addr, instance, stays_learner, versions })
}

/// `POST /v1/leader`: without a name, the node chooses the new leader.
pub(crate) async fn transfer_leader(
    worker: &Worker,
    call: Call<'_>,
    payload: Payload,
) -> Result<Reply, Problem> {
    let request = AdminRequest::read(worker, &call, payload).await?;
    let LeaderBody { name } = parse_optional(&request.body)?;
    if let Some(name) = &name {
        check_node_name(name)?;
        note_names(call.http, vec![name.clone()]);
    }
    let leader = worker.node.transfer_leader(name, request.deadline).await?;
    Ok(Reply::json_field("leader", leader))
}

/// `DELETE /v1/members/{name}`
pub(crate) async fn remove(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    let order = MemberOrder::Remove { name: call.raw_key.to_owned() };
    let MemberReply { name, id, .. } = change(worker, &call, payload, order).await?;
    Ok(Reply::json(&Removed { removed: true, name: &name, id }))
}

/// `POST /v1/members/{name}/promote`
pub(crate) async fn promote(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    let order = MemberOrder::Promote { name: call.raw_key.to_owned() };
    let MemberReply { name, id, changed } = change(worker, &call, payload, order).await?;
    Ok(Reply::json(&Promoted { name: &name, id, role: MemberRole::Voter, changed }))
}

async fn change(
    worker: &Worker,
    call: &Call<'_>,
    payload: Payload,
    order: MemberOrder,
) -> Result<MemberReply, Problem> {
    check_node_name(call.raw_key)?;
    let request = AdminRequest::read(worker, call, payload).await?;
    Ok(worker.node.change_member(order, request.deadline).await?)
}
