//! Adds a node to the cluster as a learner.
//!
//! Invariant: a node that lost its disk never votes under its old id. It joins under a new one.

use std::collections::BTreeMap;
use std::time::Instant;

use openraft::ChangeMembers;
use vaultdb_kv::{AdminError, NodeId, Versions};

use super::quorum::settled_membership;
use super::registration::MembershipChanges;
use crate::api::{JoinReply, JoinRequest};
use crate::context::Context;
use crate::leader_call::{run_on_leader, NotDone};
use crate::log_entry::PeerNode;
use crate::raft::type_config::Membership;
use crate::transport::message::{Request, Response};

pub async fn join(
    changes: &MembershipChanges,
    request: JoinRequest,
    deadline: Instant,
) -> Result<JoinReply, AdminError> {
    changes.standing.check_admits().map_err(|reason| AdminError::Conflict { reason })?;
    if let Some(reason) = cluster_conflict(&changes.context, &request).await {
        return Err(AdminError::Conflict { reason });
    }
    let remote = |deadline_ms| Request::Join { request: request.clone(), deadline_ms };
    let local = || join_here(changes, &request);
    run_on_leader(&changes.context, deadline, local, remote, |response| match response {
        Response::Join(result) => Some(result),
        _ => None,
    })
    .await
}

/// Why a request made by a person is refused at once. A node that asks for itself belongs to no cluster yet, and one that
/// does not run yet cannot be asked.
async fn cluster_conflict(context: &Context, request: &JoinRequest) -> Option<String> {
    if request.instance.is_some() {
        return None;
    }
    let other = context.connections.cluster_at(&request.addr.raft).await?;
    (other != context.me.cluster_id)
        .then(|| format!("the node at {} belongs to another cluster, {other}", request.addr.raft))
}

async fn join_here(changes: &MembershipChanges, request: &JoinRequest) -> Result<JoinReply, NotDone> {
    let context = &*changes.context;
    let _lock = changes.lock.lock().await;
    // Nothing is registered unless the change can follow at once: see `retire_id`.
    let settled = settled_membership(context).ok_or(NotDone::Retry)?;
    if let Some(reason) = name_conflict(context, &settled.membership, request) {
        return Err(AdminError::Conflict { reason }.into());
    }
    changes.register_founders().await?;
    // The cluster version that an earlier leader has set is applied now, and the lock is held when this one raises it.
    if let Some(reason) = version_conflict(context, request) {
        return Err(AdminError::Conflict { reason }.into());
    }
    // The registration is applied, and with it every earlier change of the membership.
    let membership = context.applied_membership().map_err(|reason| AdminError::Unknown { reason })?;
    changes.retire_id(&membership, &request.name).await?;
    let (id, revision) =
        changes.register(&request.name, request.instance.clone(), request.addr.clone()).await?;
    let reply = JoinReply { cluster_id: context.me.cluster_id.clone(), id, revision };
    let known = membership.get_node(&id);
    let node = joined_node(&membership, known, request);
    match known {
        Some(known) if *known == node => return Ok(reply),
        Some(known) if request.instance.is_none() && !known.addr.may_be(&node.addr) => {
            let reason = format!("\"{}\" is already a member at {}", request.name, known.addr.raft);
            return Err(AdminError::Conflict { reason }.into());
        }
        // The same data directory at a new address, or its HTTP address was not known before.
        Some(known) => {
            log::info!("{} (id {id}) moves from {} to {}", node.name, known.addr.raft, node.addr.raft);
        }
        None => log::info!("{} (id {id}) at {} joins as a learner", node.name, node.addr.raft),
    }
    settled.change(context, ChangeMembers::SetNodes(BTreeMap::from([(id, node)]))).await?;
    Ok(reply)
}

/// A node that does not support the cluster version could not read the log.
fn version_conflict(context: &Context, request: &JoinRequest) -> Option<String> {
    let (asked, ours) = (request.versions?, context.store.versions());
    if let Err(reason) = asked.check_peer() {
        return Some(reason);
    }
    let version = context.store.applied().version;
    let fits = asked.support(version) && Versions::common([asked, ours]).is_some();
    (!fits).then(|| {
        format!(
            "\"{}\" supports versions {asked}, but the cluster has version {version} and its leader supports {ours}",
            request.name
        )
    })
}

/// `known`: the node as it is in the membership already.
fn joined_node(membership: &Membership, known: Option<&PeerNode>, request: &JoinRequest) -> PeerNode {
    // A node that returns under a member's name has the role of that member, whatever its flags say.
    let namesakes = membership.nodes().filter(|(_, node)| node.name == request.name);
    let stays_learner = match known.or(namesakes.map(|(_, node)| node).last()) {
        Some(member) => member.stays_learner,
        None => request.stays_learner,
    };
    let mut addr = request.addr.clone();
    if let Some(known) = known.filter(|known| addr.http.is_empty() && known.addr.may_be(&addr)) {
        addr.http.clone_from(&known.addr.http);
    }
    PeerNode { name: request.name.clone(), addr, stays_learner }
}

/// Why the name is refused: another, reachable node has it.
fn name_conflict(context: &Context, membership: &Membership, request: &JoinRequest) -> Option<String> {
    let registered = context.store.registered(&request.name);
    let same = |id: NodeId, node: &PeerNode| match &registered {
        // The same data directory asks again, or a person repeats the request.
        Some((known, instance, _)) if *known == id => match (&request.instance, instance) {
            (Some(asked), Some(known)) => asked == known,
            (None, _) | (_, None) => node.addr.may_be(&request.addr),
        },
        _ => false,
    };
    let reachable = |id: NodeId| id == context.me.id || context.peers.is_reachable(id);
    membership
        .nodes()
        .find(|(id, node)| node.name == request.name && !same(**id, node) && reachable(**id))
        .map(|(_, node)| {
            format!(
                "the name \"{}\" is in use by a running member at {}. This node can replace it once it is down. To run both, \
                 choose another name with -id",
                node.name, node.addr.raft
            )
        })
}
