//! When a request ends. Waits for a leader or in a queue end at a fixed time; a scan may go on while it makes progress.

use std::time::{Duration, Instant};

#[derive(Debug, Clone, Copy)]
pub struct Deadline {
    at: Instant,
    /// How long a scan may make no progress.
    patience: Duration,
    scan_end: Option<Instant>,
}

/// Ends scans, too.
impl From<Instant> for Deadline {
    fn from(at: Instant) -> Self {
        Self { at, patience: Duration::ZERO, scan_end: Some(at) }
    }
}

impl Deadline {
    /// A scan goes on after `at` while it makes progress within each `patience`, up to `scan_end`: the client's own deadline.
    pub fn extensible(at: Instant, patience: Duration, scan_end: Option<Instant>) -> Self {
        Self { at, patience, scan_end }
    }

    pub(crate) fn at(self) -> Instant {
        self.at
    }

    /// For the next step of a read that has just made progress.
    pub(crate) fn renewed(self, now: Instant) -> Self {
        let at = self.at.max(now + self.patience);
        Self { at: self.scan_end.map_or(at, |end| at.min(end)), ..self }
    }

    pub(crate) fn with_patience_min(self, patience: Duration) -> Self {
        Self { patience: self.patience.max(patience), ..self }
    }
}
