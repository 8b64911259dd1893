//! The time by which leases run out. It stands still while the leader could not answer a keepalive.
//!
//! Invariant: it never runs faster than the leader's monotonic clock.

use std::time::{Duration, Instant};

use vaultdb_kv::failpoint;

/// Of the time between two confirmations, no more than this counts.
const STEP_MAX: Duration = Duration::from_millis(400);
/// After this long without a confirmation, keepalives may have failed instead of waiting.
const OUTAGE_MIN: Duration = Duration::from_secs(1);

/// A reading of the [`LeaseClock`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reading {
    /// The time that has counted in this term.
    pub time: Duration,
    /// The time at which the last outage ended.
    pub resumed: Option<Duration>,
}

pub struct LeaseClock {
    confirmed_at: Instant,
    confirmed: Reading,
}

impl LeaseClock {
    pub fn new(now: Instant) -> Self {
        Self { confirmed_at: now, confirmed: Reading::default() }
    }

    /// A majority has just confirmed the leader.
    pub fn confirm(&mut self, now: Instant) {
        let is_outage = self.is_stopped_for(OUTAGE_MIN, now);
        (self.confirmed, self.confirmed_at) = (self.at(now), now);
        if is_outage {
            self.confirmed.resumed = Some(self.confirmed.time);
        }
    }

    /// For deadlines that begin now.
    pub fn at(&self, now: Instant) -> Reading {
        let step = if self.is_stopped_for(STEP_MAX, now) { STEP_MAX } else { now - self.confirmed_at };
        Reading { time: self.confirmed.time + step, ..self.confirmed }
    }

    /// For deadlines that end: an outage may have begun since.
    pub fn confirmed(&self) -> Reading {
        self.confirmed
    }

    fn is_stopped_for(&self, time: Duration, now: Instant) -> bool {
        now - self.confirmed_at >= time && !failpoint::is_on("lease-clock-never-stops")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_confirmed_time_counts() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let mut clock = LeaseClock::new(start);
        let mut confirm = |at| {
            clock.confirm(start + ms(at));
            (clock.confirmed().time, clock.confirmed().resumed)
        };
        assert_eq!(confirm(100), (ms(100), None));
        assert_eq!(confirm(1_000), (ms(500), None));
        assert_eq!(confirm(60_000), (ms(900), Some(ms(900))));
        assert_eq!(confirm(60_100), (ms(1_000), Some(ms(900))));
        assert_eq!([60_150, 70_000].map(|at| clock.at(start + ms(at)).time), [ms(1_050), ms(1_400)]);
        assert_eq!(clock.confirmed().time, ms(1_000));
    }
}
