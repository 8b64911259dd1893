//! Describes the cluster as this node sees it, from memory.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, ServerState};
use vaultdb_kv::{MemberRole, NodeId};

use crate::api::{ClusterStatus, Member, MemberStatus, RaftState, TransferStatus};
use crate::context::Context;
use crate::log_entry::PeerNode;
use crate::membership::quorum::voters_in_force;
use crate::raft::type_config::{index_of, StoredMembership};
use crate::repair::agreement::ConsistencyCheck;
use crate::snapshot::transfers::Transfers;

pub fn cluster_status(
    context: &Context,
    transfers: &Transfers,
    agreement: &ConsistencyCheck,
) -> ClusterStatus {
    let me = &context.me;
    let metrics = context.raft.metrics().borrow_watched().clone();
    let effective = &metrics.membership_config;
    let committed = &metrics.committed_membership_config;
    let voters = voters_in_force(metrics.state, effective.membership(), committed.membership());
    let role = |id: NodeId| if voters.contains(&id) { MemberRole::Voter } else { MemberRole::Learner };
    // The store publishes what it applied before openraft does.
    let applied = index_of(&metrics.last_applied).max(*context.applied.borrow());
    let committed = index_of(&metrics.local_committed).max(applied);
    let last_log = metrics.last_log_index.unwrap_or(0).max(committed);
    let lag_entries = |id: NodeId| {
        let replication = metrics.replication.as_ref()?;
        let matched = replication.get(&id).and_then(|m| m.as_ref()).map_or(0, |m| m.index());
        Some(if id == me.id { 0 } else { last_log.saturating_sub(matched) })
    };
    let members = effective.nodes().map(|(id, node)| member(context, *id, node, role(*id), lag_entries(*id)));
    let members = members.collect();
    let leadership = (*context.leadership()).clone();
    let acked = metrics.last_quorum_acked.map(|at| at.elapsed());
    let leads_alone = leadership.is_local
        && voters.len() > 1
        && acked.is_none_or(|ago| ago > context.timing.election_timeout_max());
    ClusterStatus {
        cluster_id: me.cluster_id.clone(),
        version: context.store.applied().version,
        node: Member { id: me.id, name: me.name.clone(), addr: me.addr.clone() },
        state: raft_state(metrics.state, role(me.id)),
        leadership,
        leads_alone,
        is_cut_off: *context.leaderless.borrow() > context.timing.election_timeout_max(),
        network_fault: context.network_fault.describe(tokio::time::Instant::now()),
        members,
        last_log,
        committed,
        leader_committed: index_of(&metrics.cluster_committed),
        applied,
        snapshot: index_of(&metrics.snapshot),
        purged: index_of(&metrics.purged),
        transfers: transfer_status(transfers, effective),
        transfer_totals: transfers.totals(),
        agreement: agreement.status(|id| name_of(effective, id)),
        fatal: context.fatal.borrow().clone(),
    }
}

/// Empty if the node is no longer a member.
fn name_of(membership: &StoredMembership, id: NodeId) -> String {
    membership.get_node(&id).map_or_else(String::new, |node| node.name.clone())
}

fn transfer_status(transfers: &Transfers, membership: &StoredMembership) -> Vec<TransferStatus> {
    let active = transfers.active().into_iter();
    active
        .map(|transfer| TransferStatus {
            peer: name_of(membership, transfer.peer),
            direction: transfer.direction,
            bytes_done: transfer.bytes_done(),
            bytes_total: transfer.bytes_total,
        })
        .collect()
}

fn member(
    context: &Context,
    id: NodeId,
    node: &PeerNode,
    role: MemberRole,
    lag_entries: Option<u64>,
) -> MemberStatus {
    let is_me = id == context.me.id;
    let last_contact = if is_me { Some(Duration::ZERO) } else { context.peers.last_contact(id) };
    MemberStatus {
        member: Member { id, name: node.name.clone(), addr: node.addr.clone() },
        role,
        reachable: is_me || context.peers.is_reachable(id),
        lag_entries,
        last_contact_ms: last_contact.map(|ago| u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)),
        stays_learner: role == MemberRole::Learner && node.stays_learner,
        traffic: context.peers.totals(id),
        site: context.site_of(id).map(|claim| claim.site),
    }
}

fn raft_state(state: ServerState, role: MemberRole) -> RaftState {
    match (state, role) {
        (ServerState::Leader, _) => RaftState::Leader,
        (ServerState::Candidate, _) => RaftState::Candidate,
        (ServerState::Follower, MemberRole::Voter) => RaftState::Follower,
        (ServerState::Follower | ServerState::Learner | ServerState::Shutdown, _) => RaftState::Learner,
    }
}
