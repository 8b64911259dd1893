//! Whether this node is cut off, so that front ends can send their clients to another one.
//!
//! Invariant: neither an election nor a pause of this process counts as being cut off.

use std::future::pending;
use std::time::{Duration, Instant};

use vaultdb_kv::{Consistency, Freshness, ReadError};

use crate::handle::WorkerHandle;

/// After this long without a leader, new requests that require one are refused. An election takes less.
pub const LEADERLESS_BRIEFLY: Duration = Duration::from_millis(500);
/// After this long without a leader, the node is cut off: streams end.
pub const LEADERLESS_MAX: Duration = Duration::from_secs(3);
/// A node that is further behind its leader ends its watches.
const STALENESS_MAX: Duration = Duration::from_secs(5);
const STALENESS_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// For how long this node has looked for a leader with a majority. Zero while it has one. Cheap.
pub fn leaderless(worker: &WorkerHandle) -> Duration {
    worker.state().replica().map_or(Duration::ZERO, |replica| *replica.leaderless().borrow())
}

/// Resolves once this node has been without a leader for this long.
pub async fn leader_lost(worker: &WorkerHandle, limit: Duration) {
    wait_for_leaderless(worker, |time| *time >= limit).await;
}

pub(crate) async fn leader_found(worker: &WorkerHandle) {
    wait_for_leaderless(worker, Duration::is_zero).await;
}

async fn wait_for_leaderless(worker: &WorkerHandle, condition: impl Fn(&Duration) -> bool) {
    let Some(mut time) = worker.state().replica().map(|replica| replica.leaderless()) else {
        return pending().await;
    };
    // An error means that the node stops, which ends all requests.
    if time.wait_for(condition).await.is_err() {
        pending::<()>().await;
    }
}

/// Tells a watch that its node no longer gets or applies the writes of the cluster.
#[derive(Default)]
pub struct LagCheck {
    has_failed: bool,
}

impl LagCheck {
    /// Call it every few seconds. One failure is not final: a node that was paused needs a moment to find the leader and catch up.
    ///
    /// # Errors
    /// Why the watch should end.
    pub async fn run(&mut self, worker: &WorkerHandle) -> Result<(), ReadError> {
        let recent = Freshness { max_staleness: Some(STALENESS_MAX), ..Consistency::Stale.into() };
        let outcome =
            worker.local_read_barrier(recent, Instant::now() + STALENESS_CHECK_TIMEOUT).await.map(drop);
        let failed_before = std::mem::replace(&mut self.has_failed, outcome.is_err());
        match failed_before || leaderless(worker) >= LEADERLESS_MAX {
            true => outcome,
            false => Ok(()),
        }
    }
}
