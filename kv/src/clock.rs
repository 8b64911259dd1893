//! The wall clock. It may jump, so no decision about data depends on it.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::failpoint;

/// Clocks of nodes may differ by this much. It decides the times of revisions: a change needs a new cluster version.
pub const CLOCK_SKEW_MS_MAX: u64 = 1_000;

/// Milliseconds since 1970. With the failpoint `clock-ahead`, the clock is wrong by that many.
pub fn unix_ms() -> u64 {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now_ms = u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX);
    now_ms.saturating_add(failpoint::value_or("clock-ahead", 0))
}
