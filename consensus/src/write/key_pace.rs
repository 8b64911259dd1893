//! Slows writes with an idempotency key down, so that the keys which all nodes must remember fit into their memory.
//!
//! The leader paces these writes instead of refusing them at a limit. A refusal would last until the oldest keys expire, so one busy
//! client could lock all others out for minutes.
//!
//! Invariant: the keys exceed the limit at most by the batches in flight.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::api::ProposeError;

/// Writes are not slowed down until this part of the limit is used. The rest of it is spread over the lifetime of a key.
const BURST_DIVISOR: usize = 4;

pub struct KeyPace {
    burst_keys: usize,
    time_per_key: Duration,
    /// The paced writes so far have used up the time until then.
    used_until: Mutex<Instant>,
}

impl KeyPace {
    pub fn new(keys_max: usize, key_lifetime: Duration, now: Instant) -> Self {
        let burst_keys = keys_max / BURST_DIVISOR;
        let time_per_key = key_lifetime.div_f64((keys_max - burst_keys) as f64);
        Self { burst_keys, time_per_key, used_until: Mutex::new(now) }
    }

    /// Returns the time for which a batch with `added` keys must wait, while the store has `remembered` ones.
    pub fn reserve(
        &self,
        added: usize,
        remembered: usize,
        now: Instant,
        deadline: Instant,
    ) -> Result<Duration, ProposeError> {
        if remembered < self.burst_keys {
            return Ok(Duration::ZERO);
        }
        let mut used_until = self.used_until.lock();
        let start = now.max(*used_until);
        if start >= deadline {
            return Err(ProposeError::Overloaded);
        }
        *used_until = start + self.time_per_key.mul_f64(added as f64);
        Ok(start - now)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const LIFETIME: Duration = Duration::from_secs(750);
    const TIMEOUT: Duration = Duration::from_secs(5);

    #[test]
    fn a_client_at_full_speed_stays_within_the_limit_and_never_waits_long() {
        let keys_max = 400_000;
        let batch = 100;
        let start = Instant::now();
        let pace = KeyPace::new(keys_max, LIFETIME, start);
        let mut now = start;
        let mut batches = VecDeque::new();
        let mut most = 0;
        while now < start + 4 * LIFETIME {
            while batches.front().is_some_and(|written| *written + LIFETIME <= now) {
                batches.pop_front();
            }
            let wait = pace.reserve(batch, batches.len() * batch, now, now + TIMEOUT).expect("in time");
            assert!(wait < Duration::from_millis(300), "{wait:?}");
            now += wait + Duration::from_millis(1);
            batches.push_back(now);
            most = most.max(batches.len() * batch);
        }
        assert!((keys_max * 9 / 10..=keys_max + 2 * batch).contains(&most), "{most}");
    }

    #[test]
    fn a_batch_that_would_miss_its_deadline_is_refused_and_uses_no_time() {
        let now = Instant::now();
        // One key takes a second.
        let pace = KeyPace::new(1_000, LIFETIME, now);
        assert!(matches!(pace.reserve(900, 249, now, now + TIMEOUT), Ok(Duration::ZERO)));
        assert!(matches!(pace.reserve(6, 250, now, now + TIMEOUT), Ok(Duration::ZERO)));
        assert!(matches!(pace.reserve(9, 250, now, now + TIMEOUT), Err(ProposeError::Overloaded)));
        assert_eq!(pace.reserve(1, 250, now, now + 2 * TIMEOUT).ok(), Some(Duration::from_secs(6)));
    }
}
