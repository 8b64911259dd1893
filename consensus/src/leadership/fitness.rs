//! Says whether this node is fit to lead. A leader and a possible successor judge themselves by the same function, [`faults`].
//!
//! Invariant: a node measures only itself. No leader infers the state of a voter from its traffic.

use std::sync::atomic::Ordering;

use tokio::time::{timeout, Instant};
use vaultdb_kv::DiskState;

use crate::context::Context;
use crate::write::backlog::Backlog;

/// A log counts as hung once it has stood still for this many election timeouts.
const HUNG_TIMEOUTS: u32 = 16;

/// What a leader asks of its successor.
#[derive(Debug, Clone, Copy)]
pub enum Demand {
    Fit,
    /// The leader cannot store entries, or its network fails. So even a slow or a tight disk is better.
    Working,
}

/// The reasons why a node should not lead, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Stopping,
    DiskPaused,
    LogStalled,
    NetworkImpaired,
    ApplyStalled,
    DiskTight,
}

impl Fault {
    pub fn describe(self) -> &'static str {
        match self {
            Self::Stopping => "it is stopping",
            Self::DiskPaused => "its disk is full",
            Self::LogStalled => "the disk of its Raft log has stalled",
            Self::NetworkImpaired => "its network was impaired",
            Self::ApplyStalled => "applying entries has stalled",
            Self::DiskTight => "its disk is nearly full",
        }
    }
}

/// Returns the faults of this node. Without any, it is fit to lead. `due` is an index that it should have applied by now.
pub fn faults(context: &Context, due: u64) -> Vec<Fault> {
    let health = context.health();
    // A node with corrupt data exits, so that its next start repairs them.
    let is_stopping =
        context.is_leaving.load(Ordering::Relaxed) || !context.is_running() || health.alarms.is_corrupt;
    let checks = [
        (Fault::Stopping, is_stopping),
        (Fault::DiskPaused, is_paused(context)),
        (Fault::LogStalled, context.log_progress.standstill() > context.timing.vote_pause()),
        (Fault::NetworkImpaired, context.network_fault.resignation(Instant::now()).is_some()),
        (Fault::ApplyStalled, health.applied < due),
        (Fault::DiskTight, health.alarms.is_full),
    ];
    checks.into_iter().filter_map(|(fault, applies)| applies.then_some(fault)).collect()
}

pub fn is_paused(context: &Context) -> bool {
    context.disk_budget.plan().state == DiskState::Paused
}

pub fn is_log_hung(context: &Context) -> bool {
    context.log_progress.standstill() > context.timing.vote_pause() * HUNG_TIMEOUTS
}

/// Tests a voter that is asked to take over. Returns its most urgent fault.
pub async fn examine(context: &Context, backlog: &Backlog, due: u64, demand: Demand) -> Result<(), Fault> {
    let election_timeout = context.timing.vote_pause();
    let (tolerated, sync_limit): (&[Fault], _) = match demand {
        Demand::Fit => (&[], election_timeout),
        // A log that passes is far from hung, so leadership does not move on for the same reason.
        Demand::Working => (&[Fault::LogStalled, Fault::DiskTight], election_timeout * HUNG_TIMEOUTS / 2),
    };
    let find_fault = || faults(context, due).into_iter().find(|fault| !tolerated.contains(fault));
    if find_fault() == Some(Fault::ApplyStalled) {
        // The entries, or the news of their commit, may be on their way.
        let _ = timeout(sync_limit / 2, context.applied.clone().wait_for(|applied| *applied >= due)).await;
    }
    if let Some(fault) = find_fault() {
        return Err(fault);
    }
    // The log is tested with a sync: an idle log shows no stall, and a leader with a stalled log may send no entries.
    let syncs = !is_log_hung(context) && timeout(sync_limit, backlog.sync_log()).await == Ok(true);
    syncs.then_some(()).ok_or(Fault::LogStalled)
}
