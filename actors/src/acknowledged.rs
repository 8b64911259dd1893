//! Remembers the last write that this node has acknowledged, and for how long reads may wait for it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaultdb_kv::Revision;

/// The longest wait for an acknowledged write. A follower that has lost its leader may never learn of the commit, and local reads must go
/// on without a quorum.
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

    /// Returns the time at which reads stop waiting for `revision`. The first read that waits for a revision starts the clock.
    pub fn end_of_wait(&self, revision: Revision, now: Instant) -> Instant {
        let mut awaited = self.awaited.lock();
        match *awaited {
            Some((latest, end)) if latest >= revision => end,
            _ => {
                let end = now + WAIT_MAX;
                *awaited = Some((revision, end));
                end
            }
        }
    }
}
