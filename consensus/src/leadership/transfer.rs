//! Hands leadership over to another voter.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{sleep, timeout, timeout_at};
use vaultdb_kv::{AdminError, NodeId};

use crate::api::Leadership;
use crate::context::Context;
use crate::leader_call::{run_on_leader, NotDone};
use crate::raft::type_config::index_of;
use crate::site::Rank;
use crate::transport::message::{Request, Response};

/// How long a leader whose successor failed stops its heartbeats at a time, in election timeouts.
const SILENCE_TIMEOUTS_MAX: u32 = 10;
/// A voter that is receiving entries and lacks no more than these catches up during a hand-over.
const LAG_ENTRIES_MAX: u64 = 1_024;
const CATCH_UP_POLL: Duration = Duration::from_millis(5);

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
            if context.sites.rank(id) == Rank::Tiebreaker {
                let reason = format!("\"{name}\" is a tiebreaker, and would hand leadership over at once");
                return Err(conflict(reason).into());
            }
            id
        }
        None => best_successor(context).await.ok_or_else(|| conflict("there is no other voter".into()))?,
    };
    hold_on(context, target).await;
    if target != context.me.id {
        hand_over(context, target, deadline).await?;
    }
    Ok(membership.get_node(&target).map(|n| n.name.clone()).unwrap_or_default())
}

/// Keeps the priorities from undoing the choice of `target` as the leader.
async fn hold_on(context: &Context, target: NodeId) {
    let (term, sites) = (context.leadership().term, &context.sites);
    let is_outranked = context.membership().voter_ids().any(|id| sites.rank(id) > sites.rank(target));
    if target == context.me.id {
        hold(context, term);
    } else if is_outranked {
        // A target that does not answer is hardly elected either.
        let request = Request::HoldLeadership { term: term + 1 };
        context.call_peer(target, request, context.timing.election_timeout_ms_max).await;
    }
}

/// This node is to lead in `term`, whatever its priority.
pub fn hold(context: &Context, term: u64) {
    *context.chosen.lock() = Some((term, context.sites.claims()));
}

/// A hold ends when a preferred voter has restarted or joined: the maintenance for which leadership was moved is over then. A
/// tiebreaker, which is chosen only if no other voter can lead, is never held.
pub fn is_held(context: &Context, term: u64) -> bool {
    let chosen = context.chosen.lock();
    let Some((_, known)) = chosen.as_ref().filter(|(chosen, _)| *chosen == term) else { return false };
    let preferred = preferred_voters(context);
    let mut claims = context.sites.claims().into_iter().filter(|claim| preferred.contains(&claim.id));
    context.sites.own_rank() != Rank::Tiebreaker && claims.all(|claim| known.contains(&claim))
}

/// The voters of higher rank than this node.
pub fn preferred_voters(context: &Context) -> Vec<NodeId> {
    let own = context.sites.own_rank();
    context.membership().voter_ids().filter(|id| context.sites.rank(*id) > own).collect()
}

/// The term in which this node began a hand-over, if that may still be in progress.
pub fn recent_hand_over(context: &Context) -> Option<u64> {
    let longest = context.timing.election_timeout_max() * (1 + SILENCE_TIMEOUTS_MAX);
    context.handed_over.lock().filter(|(_, begun)| begun.elapsed() < longest).map(|(term, _)| term)
}

/// Waits for about two round trips if a voter of higher rank is behind: its answer to the last write may be on its way.
pub async fn best_successor(context: &Context) -> Option<NodeId> {
    let end = Instant::now() + context.timing.vote_pause() / 2;
    loop {
        let best = *successors(context).first()?;
        let is_better = |id| context.sites.rank(id) > context.sites.rank(best) && is_in_contact(context, id);
        if Instant::now() >= end || !context.membership().voter_ids().any(is_better) {
            return Some(best);
        }
        sleep(CATCH_UP_POLL).await;
    }
}

/// Whether it is another node, and was heard within an election timeout.
pub fn is_in_contact(context: &Context, id: NodeId) -> bool {
    id != context.me.id && context.peers.had_contact_within(id, context.timing.election_timeout_max())
}

/// The other voters that had a recent contact and are up to date, the best first.
pub fn successors(context: &Context) -> Vec<NodeId> {
    let Context { peers, timing, .. } = context;
    let metrics = context.raft.metrics();
    let metrics = metrics.borrow_watched();
    let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().collect();
    let replication = metrics.replication.iter().flatten();
    let candidates = replication.filter(|(id, _)| voters.contains(id) && is_in_contact(context, **id)).map(
        |(id, matched)| Candidate {
            rank: context.sites.rank(*id),
            matched: index_of(matched),
            id: *id,
            is_receiving: peers.last_append(*id).is_some_and(|append| {
                append.answered.elapsed() < Duration::from_millis(timing.heartbeat_interval_ms)
            }),
        },
    );
    order(candidates.collect(), index_of(&metrics.local_committed))
}

/// Greater is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    rank: Rank,
    matched: u64,
    id: NodeId,
    is_receiving: bool,
}

/// If no voter has all committed entries, those with the longest log count as up to date.
fn order(mut candidates: Vec<Candidate>, committed: u64) -> Vec<NodeId> {
    let needed = candidates.iter().map(|voter| voter.matched).max().unwrap_or(0).min(committed);
    candidates.retain(|voter| voter.matched + if voter.is_receiving { LAG_ENTRIES_MAX } else { 0 } >= needed);
    candidates.sort_unstable();
    candidates.iter().rev().map(|voter| voter.id).collect()
}

/// Returns once the target leads.
pub async fn hand_over(context: &Context, target: NodeId, deadline: Instant) -> Result<(), AdminError> {
    let mut leadership = context.leadership.subscribe();
    *context.handed_over.lock() = Some((context.leadership().term, tokio::time::Instant::now()));
    if context.raft.trigger().transfer_leader(target).await.is_err() {
        return Err(AdminError::Unavailable);
    }
    let (raft, limit) = (context.raft.clone(), context.timing.election_timeout_max());
    let set_heartbeats = move |are_on| raft.runtime_config().heartbeat(are_on);
    context.runtime.spawn(ensure_election(set_heartbeats, context.leadership.subscribe(), limit));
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
    if let Some(successor) = best_successor(context).await {
        if let Err(e) = hand_over(context, successor, deadline).await {
            log::warn!("cannot transfer leadership: {e}");
        }
    }
}

/// A leader accepts no writes once a hand-over has begun. If the successor fails, it must not stay the leader: it stops its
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

    #[test]
    fn rank_decides_among_the_voters_that_are_up_to_date() {
        let ordered = |voters: &[(Rank, u64, bool)]| {
            let candidate =
                |(id, &(rank, matched, is_receiving))| Candidate { rank, matched, id, is_receiving };
            order((1..).zip(voters).map(candidate).collect(), 2_000)
        };
        let (tiebreaker, low, high) = (Rank::Tiebreaker, Rank::Priority(0), Rank::Priority(1));
        assert_eq!(
            ordered(&[(tiebreaker, 2_009, true), (low, 2_005, false), (high, 1_990, true)]),
            [3, 2, 1]
        );
        assert_eq!(ordered(&[(tiebreaker, 2_000, false), (low, 1_999, false), (high, 900, true)]), [1]);
        assert_eq!(ordered(&[(low, 2_000, false), (low, 2_001, false)]), [2, 1]);
        assert_eq!(ordered(&[(low, 7, false), (high, 6, false)]), [1]);
    }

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
