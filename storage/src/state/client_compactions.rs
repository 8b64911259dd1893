//! Tells whether a client compacts the history regularly, as Kubernetes does.
//!
//! The times are part of the replicated state, so that a new or restarted leader knows them. No outcome depends on them.

use serde::{Deserialize, Serialize};

const MINUTE_MS: u64 = 60_000;
/// Requests that are closer together count as one.
const INTERVAL_MS_MIN: u64 = 1_000;
const INTERVAL_MS_MAX: u64 = 120 * MINUTE_MS;
/// The client is expected for this many of its intervals.
const PATIENCE_INTERVALS: u64 = 3;
/// A restarted API server of Kubernetes takes ten minutes until it compacts again.
const PATIENCE_MS_MIN: u64 = 20 * MINUTE_MS;

/// Unix times of the last two requests, also of those that came too late; 0 if there was none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct ClientCompactions {
    previous_ms: u64,
    latest_ms: u64,
}

impl ClientCompactions {
    pub(crate) fn with_request(self, time_ms: u64) -> Self {
        match time_ms.abs_diff(self.latest_ms) < INTERVAL_MS_MIN {
            true => self,
            false => Self { previous_ms: self.latest_ms, latest_ms: time_ms },
        }
    }

    pub(crate) fn are_regular(self, now_ms: u64) -> bool {
        let interval_ms = self.latest_ms.abs_diff(self.previous_ms);
        self.previous_ms > 0
            && interval_ms <= INTERVAL_MS_MAX
            && now_ms.abs_diff(self.latest_ms) <= (PATIENCE_INTERVALS * interval_ms).max(PATIENCE_MS_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_requests_are_regular_until_the_next_is_overdue() {
        for (requests_s, now_s, expected) in [
            (&[][..], 1, false),
            (&[1_000], 1_001, false),
            (&[1_000, 1_000], 1_001, false),
            (&[1_000, 1_300], 2_500, true),
            (&[1_000, 1_300], 2_501, false),
            (&[1_000, 4_600, 4_600], 15_400, true),
            (&[1_000, 4_600], 15_401, false),
            (&[1_000, 8_201], 8_202, false),
            (&[9_000, 9_300], 1_000, false),
        ] {
            let note = |seen: ClientCompactions, time_s: &u64| seen.with_request(time_s * 1_000);
            let seen = requests_s.iter().fold(ClientCompactions::default(), note);
            assert_eq!(seen.are_regular(now_s * 1_000), expected, "{requests_s:?} at {now_s}");
        }
    }
}
