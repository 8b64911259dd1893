//! Time during which this process was run.

use std::time::{Duration, Instant};

/// A clock that stops while the whole process is paused, so that a pause does not look like a hung actor.
#[derive(Debug)]
pub(crate) struct RunningTime {
    last: Instant,
    step_max: Duration,
    total: Duration,
}

impl RunningTime {
    /// `step_max` is longer than the usual time between two calls of [`RunningTime::advance`].
    pub fn new(now: Instant, step_max: Duration) -> Self {
        Self { last: now, step_max, total: Duration::ZERO }
    }

    pub fn advance(&mut self, now: Instant) -> Duration {
        self.total += now.saturating_duration_since(self.last).min(self.step_max);
        self.last = now;
        self.total
    }

    pub fn get(&self) -> Duration {
        self.total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_counts_as_one_step() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let mut time = RunningTime::new(start, ms(200));
        assert_eq!(time.advance(start + ms(60_000)), ms(200));
        assert_eq!(time.advance(start + ms(60_100)), ms(300));
        assert_eq!(time.get(), ms(300));
    }
}
