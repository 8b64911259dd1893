//! Remembers the last write that this node has acknowledged, and for how long reads may wait for it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaultdb_kv::Revision;

/// A follower that has lost its leader may never learn of the commit. Local reads must go on without a quorum.
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Acknowledged {
    /// The highest revision that this node has reported to a writer. The local store may not have it yet.
    revision: AtomicU64,
    /// The last revision for which a read has waited, and the time at which all reads give up on it.
    awaited: Mutex<Option<(Revision, Instant)>>,
}

impl Acknowledged {
    pub fn record(&self, revision: Revision) {
        self.revision.fetch_max(revision, Ordering::AcqRel);
    }

    pub fn revision(&self) -> Revision {
        self.revision.load(Ordering::Acquire)
    }

    pub fn end_of_wait(&self, revision: Revision, now: Instant) -> Instant {
        let mut awaited = self.awaited.lock();
        awaited.take_if(|(earlier, _)| *earlier < revision);
        awaited.get_or_insert((revision, now + WAIT_MAX)).1
    }
}
