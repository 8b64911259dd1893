//! Lets a read of the local store see the writes that this node has acknowledged.
//!
//! A follower acknowledges a write when the leader has applied it, which is a moment before the follower applies it. A member of
//! etcd applies a write first, and etcd's clients rely on that in their serializable reads.

use std::time::Instant;

use vaultdb_kv::{Consistency, Freshness};

use crate::handle::WorkerHandle;

/// Waits until the local store has the writes that this node has acknowledged, or gives up on them.
pub async fn await_own_writes(worker: &WorkerHandle, deadline: Instant) {
    let acknowledged = &worker.state().acknowledged;
    let revision = acknowledged.revision();
    if worker.revision() >= revision {
        return;
    }
    let now = Instant::now();
    // The wait takes at most half of the remaining time, because the read itself needs the rest.
    let halfway = now + deadline.saturating_duration_since(now) / 2;
    let give_up = acknowledged.end_of_wait(revision, now).min(halfway);
    if now < give_up {
        let wanted = Freshness { min_revision: Some(revision), ..Consistency::Stale.into() };
        // A failure is ignored: the read then returns the older state.
        let _ = Box::pin(worker.shared_read_barrier(wanted, give_up)).await;
    }
}
