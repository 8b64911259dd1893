//! A leader whose disk hangs resigns. Its heartbeats still arrive, so the others would never replace it by themselves.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::transfer::{hand_over, successors};
use crate::context::Context;
use crate::raft::log_progress::LogProgress;
use crate::transport::peer_table::AppendTime;

/// Checks within the longest standstill.
const CHECKS: u32 = 5;
/// Election timeouts without progress of the log after which a leader resigns.
const STANDSTILL_TIMEOUTS_MAX: u32 = 2;
/// How much faster the successor's disk must be, so that leadership does not move back and forth between slow disks.
const SPEEDUP_MIN: u32 = 2;
/// Election timeouts that the successor gets. A second request would make it start its election anew.
const HANDOVER_TIMEOUTS_MAX: u32 = 20;

pub async fn watch_disk(context: Arc<Context>, progress: Arc<LogProgress>) {
    let timeout = Duration::from_millis(context.timing.election_timeout_ms_min);
    let longest = timeout * STANDSTILL_TIMEOUTS_MAX;
    loop {
        context.tick(longest / CHECKS).await;
        let standstill = progress.standstill();
        if standstill <= longest || !context.is_leader() {
            continue;
        }
        let can_help =
            |id: &_| context.peers.last_append(*id).is_some_and(|append| is_faster(append, standstill));
        let Some(successor) = successors(&context).into_iter().find(can_help) else { continue };
        log::warn!("the disk of the Raft log has stalled for {standstill:?}: transferring leadership");
        if let Err(e) = hand_over(&context, successor, Instant::now() + timeout * HANDOVER_TIMEOUTS_MAX).await
        {
            log::warn!("cannot transfer leadership: {e}");
        }
    }
}

/// Whether a peer's disk works while this one has stood still, and needs much less time.
fn is_faster(append: AppendTime, standstill: Duration) -> bool {
    append.answered.elapsed() < standstill && append.took * SPEEDUP_MIN < standstill
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_faster_disk_takes_over() {
        let append = |answered_ms_ago, took_ms| AppendTime {
            answered: Instant::now() - Duration::from_millis(answered_ms_ago),
            took: Duration::from_millis(took_ms),
        };
        let standstill = Duration::from_secs(10);
        assert!(is_faster(append(0, 5), standstill));
        assert!(!is_faster(append(11_000, 5), standstill), "it may hang as well");
        assert!(!is_faster(append(1_000, 9_000), standstill), "it is as slow");
    }
}
