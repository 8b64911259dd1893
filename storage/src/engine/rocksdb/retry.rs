//! Decides when the space of removed data is reclaimed again, after a compaction has found the disk full.
//!
//! Each attempt that fails fills the disk for a second and adds a file to level 0. So attempts become rare while nothing changes.

use std::time::{Duration, Instant};

/// RocksDB has removed the files of the failed compaction by then.
const DELAY_MIN: Duration = Duration::from_secs(2);
const DELAY_MAX: Duration = Duration::from_secs(300);
/// The removal of this much more data ends a delay, because the result of the compaction may fit now.
const MORE_GARBAGE_BYTES: u64 = 1 << 20;
/// RocksDB checks every five seconds whether it may end its caution.
const PREPARATION_TIME: Duration = Duration::from_millis(5_500);

#[derive(Debug, Default, Clone, Copy)]
pub(super) enum Retry {
    #[default]
    Unneeded,
    /// An attempt to free `garbage_bytes` has failed.
    Waiting { since: Instant, delay: Duration, garbage_bytes: u64 },
    /// RocksDB is about to end its caution.
    Prepared { since: Instant, next_delay: Duration },
}

impl Retry {
    pub(super) fn needs_preparation(&self, now: Instant, garbage_bytes_now: u64) -> bool {
        let Self::Waiting { since, delay, .. } = *self else { return false };
        now >= since + delay || self.has_more_garbage(garbage_bytes_now)
    }

    pub(super) fn note_preparation(&mut self, now: Instant, garbage_bytes_now: u64) {
        let Self::Waiting { delay, .. } = *self else { return };
        let next_delay =
            if self.has_more_garbage(garbage_bytes_now) { DELAY_MIN } else { DELAY_MAX.min(2 * delay) };
        *self = Self::Prepared { since: now, next_delay };
    }

    pub(super) fn allows_attempt(&self, now: Instant) -> bool {
        match *self {
            Self::Unneeded => true,
            Self::Waiting { .. } => false,
            Self::Prepared { since, .. } => now >= since + PREPARATION_TIME,
        }
    }

    pub(super) fn note_failure(&mut self, now: Instant, garbage_bytes: u64) {
        let delay = match *self {
            Self::Unneeded => DELAY_MIN,
            Self::Prepared { next_delay, .. } if self.allows_attempt(now) => next_delay,
            // An attempt out of turn must not put off the one that is planned.
            Self::Waiting { .. } | Self::Prepared { .. } => return,
        };
        *self = Self::Waiting { since: now, delay, garbage_bytes };
    }

    fn has_more_garbage(&self, garbage_bytes_now: u64) -> bool {
        matches!(*self, Self::Waiting { garbage_bytes, .. } if garbage_bytes_now >= garbage_bytes + MORE_GARBAGE_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds of the attempts, all of which fail.
    fn attempts(seconds: u64, garbage_bytes_at: impl Fn(u64) -> u64) -> Vec<u64> {
        let start = Instant::now();
        let mut retry = Retry::default();
        let is_attempted = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            let garbage_bytes = garbage_bytes_at(*second);
            if retry.needs_preparation(now, garbage_bytes) {
                retry.note_preparation(now, garbage_bytes);
            }
            let is_allowed = retry.allows_attempt(now);
            retry.note_failure(now, garbage_bytes);
            is_allowed
        };
        (0..seconds).filter(is_attempted).collect()
    }

    #[test]
    fn attempts_become_rare_but_never_end() {
        assert_eq!(attempts(1_200, |second| second), [0, 8, 18, 32, 54, 92, 162, 296, 558, 864, 1_170]);
    }

    #[test]
    fn a_large_removal_ends_the_delay() {
        let garbage_bytes_at = |second| if second < 100 { 0 } else { MORE_GARBAGE_BYTES };
        assert_eq!(attempts(120, garbage_bytes_at), [0, 8, 18, 32, 54, 92, 106, 114]);
    }
}
