//! Hands leadership over to another voter.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{timeout, timeout_at};
use vaultdb_kv::{AdminError, NodeId};

use crate::api::Leadership;
use crate::context::Context;
use crate::leader_call::{run_on_leader, NotDone};
use crate::raft::state_machine::Raft;
use crate::transport::message::{Request, Response};

/// How long a leader whose successor failed stops its heartbeats at most, in election timeouts.
const SILENCE_TIMEOUTS_MAX: u32 = 10;

pub async fn move_leader(
    context: &Context,
    to: Option<String>,
    deadline: Instant,
) -> Result<String, AdminError> {
    let remote = |deadline_ms| Request::MoveLeader { to: to.clone(), deadline_ms };
    let local = || move_leader_here(context, to.as_deref(), deadline);
    run_on_leader(context, deadline, local, remote, |response| match response {
        Response::MoveLeader(result) => Some(result),
        _ => None,
    })
    .await
}

async fn move_leader_here(context: &Context, to: Option<&str>, deadline: Instant) -> Result<String, NotDone> {
    let conflict = |reason: String| AdminError::Conflict { reason };
    let membership = context.membership();
    let target = match to {
        Some(name) => {
            let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
            let named = membership.nodes().filter(|(_, node)| node.name == name).map(|(id, _)| *id);
            let id = named.max_by_key(|id| voters.contains(id));
            let id = id.ok_or_else(|| AdminError::NoSuchMember { name: name.to_owned() })?;
            if !voters.contains(&id) {
                return Err(conflict(format!("\"{name}\" is not a voter")).into());
            }
            id
        }
        None => best_successor(context).ok_or_else(|| conflict("there is no other voter".into()))?,
    };
    if target != context.me.id {
        hand_over(context, target, deadline).await?;
    }
    Ok(membership.get_node(&target).map(|n| n.name.clone()).unwrap_or_default())
}

/// Of the other voters with a recent contact, the one with the longest log.
pub fn best_successor(context: &Context) -> Option<NodeId> {
    let metrics = context.raft.metrics();
    let metrics = metrics.borrow_watched();
    let replication = metrics.replication.as_ref()?;
    let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().collect();
    replication
        .iter()
        .filter(|(id, _)| **id != context.me.id && voters.contains(id))
        .filter(|(id, _)| context.peers.had_contact_within(**id, context.timing.election_timeout_max()))
        .max_by_key(|(_, matched)| matched.as_ref().map_or(0, |id| id.index()))
        .map(|(id, _)| *id)
}

/// Returns once the target leads.
pub async fn hand_over(context: &Context, target: NodeId, deadline: Instant) -> Result<(), AdminError> {
    let mut leadership = context.leadership.subscribe();
    if context.raft.trigger().transfer_leader(target).await.is_err() {
        return Err(AdminError::Unavailable);
    }
    let limit = context.timing.election_timeout_max();
    context.runtime.spawn(ensure_election(context.raft.clone(), context.leadership.subscribe(), limit));
    let moved = leadership.wait_for(|l| l.leader.as_ref().is_some_and(|leader| leader.id == target));
    let outcome = timeout_at(deadline.into(), moved).await.map(|moved| moved.is_ok());
    match outcome {
        Ok(true) => Ok(()),
        Ok(false) => Err(AdminError::Unavailable),
        Err(_) => {
            Err(AdminError::Unknown { reason: "the successor was not elected before the deadline".into() })
        }
    }
}

/// Hands over to the best successor, if there is one; only logs a failure.
pub async fn try_hand_over(context: &Context, deadline: Instant) {
    if !context.is_leader() {
        return;
    }
    if let Some(successor) = best_successor(context) {
        if let Err(e) = hand_over(context, successor, deadline).await {
            log::warn!("cannot transfer leadership: {e}");
        }
    }
}

/// A leader accepts no writes once a hand-over has begun. If the successor fails, it must not stay the leader: it stops its
/// heartbeats, so that the others elect.
async fn ensure_election(raft: Raft, mut leadership: watch::Receiver<Arc<Leadership>>, limit: Duration) {
    if timeout(limit, leadership.wait_for(|l| !l.is_local)).await.is_err() {
        log::warn!(
            "the successor was not elected within {limit:?}: stopping heartbeats to force an election"
        );
        pause_heartbeats(&raft, leadership, limit * SILENCE_TIMEOUTS_MAX).await;
    }
}

/// Sends no heartbeats until this node no longer leads, at most for `longest`.
pub async fn pause_heartbeats(
    raft: &Raft,
    mut leadership: watch::Receiver<Arc<Leadership>>,
    longest: Duration,
) {
    raft.runtime_config().heartbeat(false);
    drop(timeout(longest, leadership.wait_for(|l| !l.is_local)).await);
    raft.runtime_config().heartbeat(true);
}
