//! Transfers leadership to another voter.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::{FuturesUnordered, StreamExt};
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{timeout, timeout_at};
use vaultdb_kv::{AdminError, NodeId};

use super::decision::{successors, Voter};
use crate::api::Leadership;
use crate::context::Context;
use crate::leader_call::{run_on_leader, NotDone};
use crate::peer_status::exchange::gossip_with;
use crate::raft::type_config::index_of;
use crate::site::Rank;
use crate::tasks::spawn_on;
use crate::transport::message::{Offer, Request, Response};

/// How long a leader whose successor failed stops its heartbeats at a time, in election timeouts.
const SILENCE_TIMEOUTS_MAX: u32 = 10;
/// A voter gets this many election timeouts to catch up, to sync its log, and to reach the others.
const OFFER_TIMEOUTS_MAX: u64 = 3;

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
            if context.rank(id) == Rank::Tiebreaker {
                let reason = format!("\"{name}\" is a tiebreaker, and would transfer leadership at once");
                return Err(conflict(reason).into());
            }
            id
        }
        None => best_successor(context, deadline)
            .await
            .ok_or_else(|| conflict("there is no other voter".into()))?,
    };
    hold_on(context, target).await;
    if target != context.me.id {
        transfer_leadership(context, target, deadline).await?;
    }
    Ok(membership.get_node(&target).map(|n| n.name.clone()).unwrap_or_default())
}

/// Keeps the priorities from undoing the choice of `target` as the leader.
async fn hold_on(context: &Context, target: NodeId) {
    let term = context.leadership().term;
    let is_outranked = context.membership().voter_ids().any(|id| context.rank(id) > context.rank(target));
    if target == context.me.id {
        hold(context, term);
    } else if is_outranked {
        let limit_ms = context.timing.election_timeout_ms_max;
        // The target must know all sites before the hold. Otherwise it would mistake a site that it learns later for a restart.
        gossip_with(context, target, limit_ms).await;
        // A target that does not answer is hardly elected either.
        let request = Request::HoldLeadership { term: term + 1 };
        context.call_peer(target, request, limit_ms).await;
    }
}

/// This node is to lead in `term`, whatever its priority.
pub fn hold(context: &Context, term: u64) {
    *context.chosen.lock() = Some((term, context.sites()));
}

/// A hold ends when a preferred voter has restarted or joined: the maintenance for which leadership was moved is over then. A
/// tiebreaker, which is chosen only if no other voter can lead, is never held.
pub fn is_held(context: &Context, term: u64) -> bool {
    let chosen = context.chosen.lock();
    let Some((_, known)) = chosen.as_ref().filter(|(chosen, _)| *chosen == term) else { return false };
    let preferred = preferred_voters(context);
    let mut claims = context.sites().into_iter().filter(|claim| preferred.contains(&claim.id));
    context.own_rank() != Rank::Tiebreaker && claims.all(|claim| known.contains(&claim))
}

/// The voters of higher rank than this node.
pub fn preferred_voters(context: &Context) -> Vec<NodeId> {
    let own = context.own_rank();
    context.membership().voter_ids().filter(|id| context.rank(*id) > own).collect()
}

/// The term in which this node began a transfer, if that may still be in progress.
pub fn recent_transfer(context: &Context) -> Option<u64> {
    let longest = context.timing.election_timeout_max() * (1 + SILENCE_TIMEOUTS_MAX);
    context.last_transfer.lock().filter(|(_, begun)| begun.elapsed() < longest).map(|(term, _)| term)
}

/// Asks a voter whether it is fit to lead.
pub(super) async fn offer_to(context: &Context, voter: NodeId, offer: Offer) -> Option<Response> {
    let limit_ms = context.timing.election_timeout_ms_max * OFFER_TIMEOUTS_MAX;
    context.call_peer(voter, Request::CanLead(offer), limit_ms).await
}

/// For a leader that must go. It is the fit voter of the highest rank or, if none is fit, the most promising one.
pub async fn best_successor(context: &Context, deadline: Instant) -> Option<NodeId> {
    // The election needs the other half of the time.
    let end = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
    let (mut awaited, committed) = voters_in_contact(context);
    let offer = Offer { rank: Offer::ANY_RANK, committed };
    let ask = |voter: Voter| async move { (voter, offer_to(context, voter.id, offer).await) };
    let mut responses: FuturesUnordered<_> = awaited.iter().copied().map(ask).collect();
    let mut best: Option<Voter> = None;
    let beats = |voter: &Voter, best: Option<Voter>| best.is_none_or(|best| voter.rank > best.rank);
    while awaited.iter().any(|voter| beats(voter, best)) {
        let Ok(Some((voter, response))) = timeout_at(end.into(), responses.next()).await else { break };
        awaited.retain(|other| other.id != voter.id);
        if response == Some(Response::Done) && beats(&voter, best) {
            best = Some(voter);
        }
    }
    let (voters, _) = voters_in_contact(context);
    best.or_else(|| successors(&voters, committed).first().copied()).map(|voter| voter.id)
}

/// The other voters that this leader has heard within an election timeout, and its commit index.
pub(super) fn voters_in_contact(context: &Context) -> (Vec<Voter>, u64) {
    let Context { peers, timing, .. } = context;
    let mut ids = context.other_voters();
    ids.retain(|id| peers.had_contact_within(*id, timing.election_timeout_max()));
    let metrics = context.raft.metrics();
    let metrics = metrics.borrow_watched();
    let describe = |id| {
        let matched = index_of(metrics.replication.as_ref()?.get(&id)?);
        Some(Voter { id, rank: context.rank(id), matched, health: peers.health(id) })
    };
    (ids.into_iter().filter_map(describe).collect(), index_of(&metrics.local_committed))
}

/// A leader accepts no more writes in its term after this call. On any other node, the call does nothing.
pub(super) async fn begin_transfer(context: &Context, target: NodeId) -> Result<(), AdminError> {
    assert_ne!(target, context.me.id, "a leader transfers leadership to itself");
    let Leadership { term, is_local, .. } = *context.leadership();
    if !is_local {
        // openraft would ignore the request, and this node may still win the term.
        return Ok(());
    }
    let earlier = context.last_transfer.lock().replace((term, tokio::time::Instant::now()));
    // This comes first, because the caller may be cancelled at any await. One such task serves the whole term.
    if earlier.is_none_or(|(earlier_term, _)| earlier_term != term) {
        let raft = context.raft.clone();
        let limit = context.timing.election_timeout_max();
        let set_heartbeats = move |are_on| raft.runtime_config().heartbeat(are_on);
        spawn_on(&context.runtime, ensure_election(set_heartbeats, context.leadership.subscribe(), limit));
    }
    context.raft.trigger().transfer_leader(target).await.map_err(|_| AdminError::Unavailable)
}

/// Returns once the target leads.
pub async fn transfer_leadership(
    context: &Context,
    target: NodeId,
    deadline: Instant,
) -> Result<(), AdminError> {
    let mut leadership = context.leadership.subscribe();
    begin_transfer(context, target).await?;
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

/// For a node that is about to stop. It accepts no further offer, and hands over if it leads. A failure is only logged.
pub async fn leave(context: &Context, deadline: Instant) {
    context.is_leaving.store(true, Ordering::Relaxed);
    if !context.is_leader() {
        return;
    }
    // Another node may have been elected while the voters were asked.
    if let Some(successor) = best_successor(context, deadline).await.filter(|_| context.is_leader())
        && let Err(e) = transfer_leadership(context, successor, deadline).await
    {
        log::warn!("cannot transfer leadership: {e}");
    }
}

/// A leader accepts no writes once a transfer has begun. If the successor fails, it must not stay the leader: it stops its
/// heartbeats, so that the others elect, and does so again for as long as they cannot.
async fn ensure_election(
    set_heartbeats: impl Fn(bool),
    mut leadership: watch::Receiver<Arc<Leadership>>,
    limit: Duration,
) {
    while timeout(limit, leadership.wait_for(|l| !l.is_local)).await.is_err() {
        log::warn!(
            "the successor was not elected within {limit:?}: stopping heartbeats to force an election"
        );
        set_heartbeats(false);
        drop(timeout(limit * SILENCE_TIMEOUTS_MAX, leadership.wait_for(|l| !l.is_local)).await);
        set_heartbeats(true);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Nobody can be elected while a majority is down. When it returns, it must not follow a leader that takes no writes.
    #[tokio::test]
    async fn heartbeats_stop_again_until_there_is_another_leader() {
        let (sender, leadership) =
            watch::channel(Arc::new(Leadership { is_local: true, ..Leadership::default() }));
        let changes = RefCell::new(Vec::new());
        let set_heartbeats = |are_on| {
            changes.borrow_mut().push(are_on);
            if changes.borrow().len() == 3 {
                sender.send_replace(Arc::default());
            }
        };
        ensure_election(set_heartbeats, leadership, Duration::from_millis(1)).await;
        assert_eq!(changes.take(), [false, true, false, true]);
    }
}
