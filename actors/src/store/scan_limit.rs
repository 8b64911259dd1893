//! Limits the rate of large listings while the node is busy with writes, so that both can share its processors.
//!
//! A read pays afterwards, by delaying the next large one. So a lone page is never delayed, and nothing is held during a wait.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::sleep_until;
use vaultdb_kv::Revision;

/// For all listings of a busy node together.
const BYTES_PER_SECOND: f64 = (32 << 20) as f64;
const BUSY_REVISIONS_PER_SECOND: f64 = 2_000.0;
/// Writes are applied in batches, so a shorter sample says little.
const SAMPLE_MIN: Duration = Duration::from_millis(50);
/// Reads that do not wait are counted as well. They must not stop the others for long.
const DELAY_MAX: Duration = Duration::from_secs(5);

pub(crate) struct ScanLimit(Mutex<State>);

struct State {
    sample: (Instant, Revision),
    is_busy: bool,
    next_read: Instant,
}

impl ScanLimit {
    pub fn new(now: Instant) -> Self {
        Self(Mutex::new(State { sample: (now, Revision::MAX), is_busy: false, next_read: now }))
    }

    /// Called before a large read. Leaves it at least half of its time. `revision` is the store's current one.
    pub async fn wait(&self, revision: Revision, deadline: Instant) {
        let now = Instant::now();
        let delay = self.count(0, revision, now).min(deadline.saturating_duration_since(now) / 2);
        if !delay.is_zero() {
            sleep_until((now + delay).into()).await;
        }
    }

    /// Called after a read. Returns the delay of the next one.
    pub fn count(&self, bytes: usize, revision: Revision, now: Instant) -> Duration {
        let mut state = self.0.lock();
        let (since, before) = state.sample;
        let elapsed = now.saturating_duration_since(since);
        if elapsed >= SAMPLE_MIN {
            let rate = revision.saturating_sub(before) as f64 / elapsed.as_secs_f64();
            (state.sample, state.is_busy) = ((now, revision), rate >= BUSY_REVISIONS_PER_SECOND);
        }
        let owed = state.next_read.saturating_duration_since(now);
        let delay = match state.is_busy {
            true => DELAY_MAX.min(owed + Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND)),
            false => Duration::ZERO,
        };
        state.next_read = now + delay;
        delay
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn listings_are_delayed_only_during_many_writes_and_never_for_long() {
        let start = Instant::now();
        let limit = ScanLimit::new(start);
        let count = |mib: usize, revision, second| limit.count(mib << 20, revision, start + SECOND * second);
        assert_eq!(count(64, 1_000_000, 1), Duration::ZERO, "the revision at the start is no write rate");
        assert_eq!(count(64, 1_001_999, 2), Duration::ZERO);
        assert_eq!(count(64, 1_004_000, 3), 2 * SECOND);
        assert_eq!(count(64, 1_006_000, 4), 3 * SECOND);
        assert_eq!(count(640, 1_008_000, 5), DELAY_MAX);
        assert!(limit.wait(1_008_000, start).now_or_never().is_some(), "it has no time to wait");
        assert_eq!(count(64, 1_008_000, 6), Duration::ZERO);
    }
}
