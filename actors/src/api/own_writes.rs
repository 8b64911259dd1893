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
    // The read itself needs the other half of its time.
    let give_up =
        acknowledged.end_of_wait(revision, now).min(now + deadline.saturating_duration_since(now) / 2);
    if now < give_up {
        let wanted = Freshness { min_revision: Some(revision), ..Consistency::Stale.into() };
        // After a failure, the read returns the older state.
        drop(Box::pin(worker.shared_read_barrier(wanted, give_up)).await);
    }
}
