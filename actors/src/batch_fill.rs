//! Lets a batch fill up under load. A batch costs about the same whatever its size, and the clients that were just answered are
//! about to send again.
//!
//! Invariant: nobody waits unless many requests were in flight a moment ago.

use std::cell::Cell;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

/// With fewer requests in flight, latency limits the rate, not the processor.
const IN_FLIGHT_MIN: usize = 16;
const FILL_PERCENT: usize = 75;
/// A larger batch saves little more. Two of this size overlap instead: one is replicated while the other one's clients are served.
const FILL_MAX: usize = 112;
const WAIT_MAX: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(crate) struct BatchFill {
    wanted: Cell<usize>,
    reached: Notify,
}

impl BatchFill {
    /// Called when a batch has been answered. Returns once most of the requests in flight are in the next one, or that is large.
    pub async fn wait(&self, answered: usize, waiting: usize) {
        let in_flight = answered + waiting;
        self.wanted.set(FILL_MAX.min(in_flight * FILL_PERCENT / 100));
        if in_flight >= IN_FLIGHT_MIN && waiting < self.wanted.get() {
            drop(timeout(WAIT_MAX, self.reached.notified()).await);
        }
    }

    /// Called when the next batch has grown.
    pub fn grown_to(&self, waiting: usize) {
        if waiting >= self.wanted.get() {
            self.reached.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    /// The test never yields, so no timer fires.
    #[actix::test]
    async fn only_many_requests_wait_and_only_until_most_are_back() {
        let fill = BatchFill::default();
        for (answered, waiting) in [(1, 0), (IN_FLIGHT_MIN - 1, 0), (25, 75), (1_000, FILL_MAX)] {
            assert!(poll!(pin!(fill.wait(answered, waiting))).is_ready());
        }
        let mut wait = pin!(fill.wait(60, 40));
        for waiting in 40..=75 {
            fill.grown_to(waiting);
            assert_eq!(poll!(&mut wait).is_ready(), waiting == 75);
        }
    }
}
