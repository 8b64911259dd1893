//! A voter's answer to a leader that would hand over to it because of its rank.
//!
//! Invariant: it declines whenever it could not win the election, or would soon hand over itself: see `disk_watchdog` and `handicap`.

use tokio::time::Instant;
use vaultdb_kv::{failpoint, DiskBudget};

use super::handicap::ability;
use super::probes::{answers_ping, majority_passes};
use super::transfer::recent_hand_over;
use crate::context::Context;
use crate::raft::log_progress::LogProgress;
use crate::transport::message::Offer;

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
        (context.abstention.reason(Instant::now()).is_some(), "its network was impaired"),
        (!own.has_space, "its disk is nearly full"),
        // Half of the time after which a leader resigns.
        (log.standstill() > context.timing.vote_pause(), "its disk is slow"),
        (own.applied < offer.committed, "it has not caught up"),
    ];
    let found = objections.into_iter().find(|(applies, _)| *applies);
    if let Some((_, objection)) = found.filter(|_| !failpoint::is_on("priority-without-health")) {
        return Err(objection);
    }
    let can_win = failpoint::is_on("priority-without-majority")
        || majority_passes(context, |id| answers_ping(context, id)).await;
    can_win.then_some(()).ok_or("it does not reach a majority")
}
