//! Says whether this node is fit to lead. A leader and a possible successor judge themselves by the same function, [`faults`].
//!
//! Invariant: a node measures only itself. No leader infers the state of a voter from its traffic.

use std::sync::atomic::Ordering;

use tokio::time::{timeout, Instant};

use crate::context::Context;
use crate::write::backlog::Backlog;

/// Why a node should not lead, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Stopping,
    LogStalled,
    NetworkImpaired,
    ApplyStalled,
    DiskFull,
}

impl Fault {
    pub fn describe(self) -> &'static str {
        match self {
            Self::Stopping => "it is stopping",
            Self::LogStalled => "the disk of its Raft log has stalled",
            Self::NetworkImpaired => "its network was impaired",
            Self::ApplyStalled => "applying entries has stalled",
            Self::DiskFull => "its disk is nearly full",
        }
    }
}

/// A node without any is fit to lead. `due` is an index that it should have applied by now.
pub fn faults(context: &Context, due: u64) -> Vec<Fault> {
    let health = context.health();
    // A node with corrupt data exits, so that its next start repairs them.
    let is_stopping =
        context.is_leaving.load(Ordering::Relaxed) || !context.is_running() || health.alarms.is_corrupt;
    let checks = [
        (Fault::Stopping, is_stopping),
        (Fault::LogStalled, context.log_progress.standstill() > context.timing.vote_pause()),
        (Fault::NetworkImpaired, context.network_fault.resignation(Instant::now()).is_some()),
        (Fault::ApplyStalled, health.applied < due),
        (Fault::DiskFull, health.alarms.is_full),
    ];
    checks.into_iter().filter_map(|(fault, applies)| applies.then_some(fault)).collect()
}

/// Tests a voter that is asked to take over. Returns its most urgent fault.
pub async fn examine(context: &Context, backlog: &Backlog, due: u64) -> Result<(), Fault> {
    let limit = context.timing.vote_pause();
    if faults(context, due) == [Fault::ApplyStalled] {
        // The entries, or the news of their commit, may be on their way.
        drop(timeout(limit / 2, context.applied.clone().wait_for(|applied| *applied >= due)).await);
    }
    if let Some(fault) = faults(context, due).first() {
        return Err(*fault);
    }
    // An idle log shows no stall, and a leader with a stalled log may send no entries.
    match timeout(limit, backlog.sync_log()).await {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => Err(Fault::LogStalled),
    }
}
