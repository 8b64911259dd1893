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
    /// The highest Raft term of an acknowledged write, and the revision of the first such write.
    term: Mutex<(u64, Revision)>,
    /// The last revision for which a read has waited, and the time at which all reads give up on it.
    awaited: Mutex<Option<(Revision, Instant)>>,
}

impl Acknowledged {
    pub fn record(&self, term: u64, revision: Revision) {
        self.revision.fetch_max(revision, Ordering::AcqRel);
        let mut newest = self.term.lock();
        let is_first_of_term = term == newest.0 && revision < newest.1;
        if term > newest.0 || is_first_of_term {
            *newest = (term, revision);
        }
    }

    /// Returns the highest term of an acknowledged write, or 0 if the state at `revision` has no write of that term.
    pub fn term_at(&self, revision: Revision) -> u64 {
        let (term, first) = *self.term.lock();
        if revision >= first {
            term
        } else {
            0
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_term_counts_from_its_first_acknowledged_revision() {
        let acknowledged = Acknowledged::default();
        for (term, revision) in [(2, 5), (3, 9), (3, 8), (2, 6), (3, 12)] {
            acknowledged.record(term, revision);
        }
        assert_eq!([7, 8, 20].map(|revision| acknowledged.term_at(revision)), [0, 3, 3]);
    }
}
