//! Lets a read of the local store see the writes that this node has acknowledged.
//!
//! A follower acknowledges a write when the leader has applied it, which is a moment before the follower applies it. A member of
//! etcd applies a write first, and etcd's clients rely on that in their serializable reads.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaultdb_kv::{Consistency, Freshness, Revision};

use crate::handle::WorkerHandle;

/// A follower that has lost its leader may never learn of the commit. Local reads must go on without a quorum.
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct OwnWrites {
    /// The highest revision that this node has reported to a writer. The local store may not have it yet.
    acknowledged: AtomicU64,
    /// The last revision for which a read has waited, and the time at which all reads give up on it.
    awaited: Mutex<Option<(Revision, Instant)>>,
}

impl OwnWrites {
    pub fn acknowledge(&self, revision: Revision) {
        self.acknowledged.fetch_max(revision, Ordering::AcqRel);
    }

    fn end_of_wait(&self, revision: Revision, now: Instant) -> Instant {
        let mut awaited = self.awaited.lock();
        awaited.take_if(|(earlier, _)| *earlier < revision);
        awaited.get_or_insert((revision, now + WAIT_MAX)).1
    }
}

/// Waits until the local store has the writes that this node has acknowledged, or gives up on them.
pub async fn await_own_writes(worker: &WorkerHandle, deadline: Instant) {
    let own = &worker.state().own_writes;
    let revision = own.acknowledged.load(Ordering::Acquire);
    if worker.revision() >= revision {
        return;
    }
    let now = Instant::now();
    // The read itself needs the other half of its time.
    let give_up = own.end_of_wait(revision, now).min(now + deadline.saturating_duration_since(now) / 2);
    if now < give_up {
        let wanted = Freshness { min_revision: Some(revision), ..Consistency::Stale.into() };
        // After a failure, the read returns the older state.
        drop(Box::pin(worker.freshen_store(wanted, give_up)).await);
    }
}
