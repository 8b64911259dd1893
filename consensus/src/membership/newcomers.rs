//! Answers the nodes that call on the Raft port and belong to no cluster.
//!
//! Invariant: as in etcd, a node joins here only under a name that the membership lists.

use std::time::{Duration, Instant};

use vaultdb_kv::{AdminError, NodeId};

use super::join::join;
use super::registration::MembershipChanges;
use super::removal_check::confirmed_membership;
use crate::api::{JoinReply, JoinRequest};
use crate::context::Context;
use crate::identity::Plan;
use crate::log_entry::PeerNode;
use crate::options::NodeMode;
use crate::transport::hello::{FormAnswer, FormCall, JoinRefusal, Listed, PeerJoin, Roster};

/// Ends before the caller gives up.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn answer(changes: &MembershipChanges, call: FormCall) -> FormAnswer {
    let context = &*changes.context;
    if let FormCall::Look { addr, .. } = &call {
        changes.standing.callers.record(addr.as_deref());
    }
    if let Err(reason) = changes.standing.check_admits() {
        return FormAnswer::NotJoined(JoinRefusal::Temporary(reason));
    }
    let has_leader = match call {
        FormCall::Join(asked) => {
            return admit(changes, asked).await.map_or_else(FormAnswer::NotJoined, FormAnswer::Joined);
        }
        FormCall::ConfirmLeader => confirmed_membership(context, &changes.read_index).await.is_ok(),
        FormCall::Look { .. } | FormCall::Hold(_) | FormCall::Begun(_) => {
            context.leadership().leader.is_some() && context.leaderless.borrow().is_zero()
        }
    };
    let cluster = Plan { cluster_id: context.me.cluster_id.clone(), founders: changes.founders.clone() };
    FormAnswer::Member { cluster, has_leader, roster: Some(roster(context)) }
}

pub fn roster(context: &Context) -> Roster {
    // After a confirmation, only the applied membership is certain to be current. The founders of a new cluster have none yet.
    let membership =
        context.applied_membership().unwrap_or_else(|_| context.membership().membership().clone());
    let list = |(id, node): (&NodeId, &PeerNode)| {
        let registered = context.store.registered(&node.name).filter(|(latest, ..)| latest == id);
        let instance = registered.and_then(|(_, instance, _)| instance);
        Listed {
            id: *id,
            name: node.name.clone(),
            instance,
            is_voter: membership.voter_ids().any(|voter| voter == *id),
            is_silent: *id != context.me.id && !context.peers.is_reachable(*id),
            addr: Some(node.addr.raft.clone()),
        }
    };
    Roster {
        own_id: context.me.id,
        own_addr: context.me.addr.clone(),
        members: membership.nodes().map(list).collect(),
    }
}

async fn admit(changes: &MembershipChanges, asked: PeerJoin) -> Result<JoinReply, JoinRefusal> {
    let (context, PeerJoin { request, cluster_id, .. }) = (&*changes.context, asked);
    if context.mode == NodeMode::Native {
        return Err(JoinRefusal::Permanent("its cluster does not run in etcd mode: use -join".into()));
    }
    if let Some(wanted) = cluster_id.filter(|wanted| *wanted != context.me.cluster_id) {
        let found = &context.me.cluster_id;
        return Err(JoinRefusal::Temporary(format!(
            "it belongs to cluster \"{found}\", not to \"{wanted}\""
        )));
    }
    let membership =
        confirmed_membership(context, &changes.read_index).await.map_err(JoinRefusal::Temporary)?;
    let stays_learner = match membership.nodes().filter(|(_, node)| node.name == request.name).last() {
        Some((_, added)) => added.stays_learner,
        None => {
            return Err(JoinRefusal::Permanent(format!(
                "no member was added with the peer address {}: run `etcdctl member add` first",
                request.addr.raft
            )));
        }
    };
    let joined = join(changes, JoinRequest { stays_learner, ..request }, Instant::now() + JOIN_TIMEOUT).await;
    joined.map_err(|error| match error {
        AdminError::Conflict { reason } => JoinRefusal::Conflict(reason),
        other => JoinRefusal::Temporary(other.to_string()),
    })
}
