//! A voter's answer to a leader that would hand over to it because of its rank.
//!
//! Invariant: it declines whenever it could not win the election, or would soon hand over itself: see `disk_watchdog` and `handicap`.

use std::collections::BTreeSet;

use futures::stream::{FuturesUnordered, StreamExt};
use vaultdb_kv::{failpoint, DiskBudget, NodeId};

use super::handicap::ability;
use super::transfer::recent_hand_over;
use crate::context::Context;
use crate::raft::log_progress::LogProgress;
use crate::transport::message::{Offer, Request};

/// # Errors
/// Why this node should not lead, for the leader's log.
pub async fn check_fitness(
    context: &Context,
    disk_budget: &DiskBudget,
    log: &LogProgress,
    offer: Offer,
) -> Result<(), &'static str> {
    let own = ability(context, disk_budget);
    let objections = [
        // The leader may know an earlier site of this node.
        (context.sites.own_rank() <= offer.rank, "its priority is not higher"),
        (!context.is_running() || recent_hand_over(context).is_some(), "it has just given up leadership"),
        (!own.has_space, "its disk is nearly full"),
        // Half of the time after which a leader resigns.
        (log.standstill() > context.timing.vote_pause(), "its disk is slow"),
        (own.applied < offer.committed, "it has not caught up"),
    ];
    let found = objections.into_iter().find(|(applies, _)| *applies);
    if let Some((_, objection)) = found.filter(|_| !failpoint::is_on("priority-without-health")) {
        return Err(objection);
    }
    let can_win = failpoint::is_on("priority-without-majority") || reaches_majority(context).await;
    can_win.then_some(()).ok_or("it does not reach a majority")
}

/// Asks the voters now: a recent contact may have been in one direction only.
async fn reaches_majority(context: &Context) -> bool {
    let (me, membership) = (context.me.id, context.membership());
    let is_majority = |reached: &BTreeSet<NodeId>| {
        let mut voter_sets = membership.get_joint_config().iter();
        voter_sets.all(|voters| voters.intersection(reached).count() > voters.len() / 2)
    };
    let ping = |id| async move {
        context.call_peer(id, Request::Ping, context.timing.election_timeout_ms_min).await.map(|_| id)
    };
    let others = membership.voter_ids().filter(|id| *id != me && context.peers.is_reachable(*id));
    let mut answers: FuturesUnordered<_> = others.map(ping).collect();
    let mut reached = BTreeSet::from([me]);
    while !is_majority(&reached) {
        let Some(answer) = answers.next().await else { return false };
        reached.extend(answer);
    }
    true
}
