//! Computes pauses: between attempts that fail, and between the steps of background work.

use std::time::Duration;

/// The pause doubles with each failure, up to a limit.
#[derive(Debug, Clone)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, failures: 0 }
    }

    /// Counts a failure, and returns the pause that follows it.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.pause_after(self.failures);
        self.failures = self.failures.saturating_add(1);
        pause
    }

    /// The next pause is the first one again.
    pub fn reset(&mut self) {
        self.failures = 0;
    }

    /// This is for callers that count failures themselves.
    pub fn pause_after(&self, earlier_failures: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(earlier_failures)).min(self.max)
    }
}

/// Limits background work to a share of the time: each step is followed by a pause in proportion to its duration.
#[derive(Debug, Clone, Copy)]
pub struct DutyCycle {
    /// The pause is this many times as long as the step.
    pub pause_factor: u32,
    pub pause_max: Duration,
}

impl DutyCycle {
    pub fn pause_after(self, worked: Duration) -> Duration {
        worked.saturating_mul(self.pause_factor).min(self.pause_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_follow_the_work_up_to_the_limit() {
        let cycle = DutyCycle { pause_factor: 9, pause_max: Duration::from_secs(1) };
        assert_eq!(cycle.pause_after(Duration::from_millis(10)).as_millis(), 90);
        assert_eq!(cycle.pause_after(Duration::MAX), cycle.pause_max);
    }

    #[test]
    fn pauses_double_up_to_the_limit_until_a_reset() {
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(100));
        let pauses_ms: Vec<_> = (0..5).map(|_| backoff.next_pause().as_millis()).collect();
        assert_eq!(pauses_ms, [20, 40, 80, 100, 100]);
        assert_eq!(backoff.pause_after(u32::MAX).as_millis(), 100);
        backoff.reset();
        assert_eq!(backoff.next_pause().as_millis(), 20);
    }
}
