//! Lets a read of the local store see the writes that this node has acknowledged.
//!
//! A follower acknowledges a write when the leader has applied it, which is a moment before the follower applies it. A member of
//! etcd applies a write first, and etcd's clients rely on that in their serializable reads.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use vaultdb_kv::{Consistency, Freshness};

use crate::handle::WorkerHandle;

/// A follower that has lost its leader may never learn of the commit. Local reads must go on without a quorum.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Waits until the local store has the writes that this node has acknowledged, or gives up on them.
pub async fn await_own_writes(worker: &WorkerHandle, deadline: Instant) {
    let acknowledged = &worker.state().acknowledged_revision;
    let revision = acknowledged.load(Ordering::Acquire);
    if worker.revision() >= revision {
        return;
    }
    // The read itself needs the other half of the time.
    let now = Instant::now();
    let give_up = now + WAIT_MAX.min(deadline.saturating_duration_since(now) / 2);
    let wanted = Freshness { min_revision: Some(revision), ..Consistency::Stale.into() };
    let has_failed = Box::pin(worker.freshen_store(wanted, give_up)).await.is_err();
    // A read with little time must not end the wait for those with more.
    if has_failed && now.elapsed() >= WAIT_MAX {
        // Later reads do not wait for these writes again. The exchange fails if a newer write has been acknowledged meanwhile.
        acknowledged.compare_exchange(revision, 0, Ordering::AcqRel, Ordering::Acquire).ok();
    }
}
