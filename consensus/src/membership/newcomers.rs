//! Answers the nodes that call on the Raft port and belong to no cluster.
//!
//! Invariant: as in etcd, a node that was removed joins here again only after somebody has added it.

use std::time::{Duration, Instant};

use vaultdb_kv::AdminError;

use super::join::join;
use super::registration::MembershipChanges;
use super::removal_check::confirmed_membership;
use crate::api::{JoinReply, JoinRequest};
use crate::identity::Plan;
use crate::transport::hello::{FormAnswer, FormCall, JoinRefusal, PeerJoin};

/// Ends before the caller gives up.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn answer(changes: &MembershipChanges, call: FormCall) -> FormAnswer {
    let context = &*changes.context;
    let has_leader = match call {
        FormCall::Join(asked) => {
            return admit(changes, asked).await.map_or_else(FormAnswer::NotJoined, FormAnswer::Joined);
        }
        FormCall::ConfirmLeader => confirmed_membership(context, &changes.read_index).await.is_ok(),
        FormCall::Look { .. } | FormCall::Hold(_) | FormCall::Begun(_) => {
            context.leadership().leader.is_some()
        }
    };
    let cluster = Plan { cluster_id: context.me.cluster_id.clone(), founders: changes.founders.clone() };
    FormAnswer::Member { cluster, has_leader }
}

async fn admit(changes: &MembershipChanges, asked: PeerJoin) -> Result<JoinReply, JoinRefusal> {
    let (context, PeerJoin { request, cluster_id, is_founder }) = (&*changes.context, asked);
    if context.me.addr.has_http_port() {
        return Err(JoinRefusal::Permanent("its cluster does not run in etcd's place: use -join".into()));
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
        None if is_founder && context.store.registered(&request.name).is_none() => request.stays_learner,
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
