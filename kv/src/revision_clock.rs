//! The revision at which a cluster continues after a restore, a recovery or a forced promotion (ADR 24).
//!
//! Invariant: a cluster takes revisions more slowly than its clock counts, so every revision that it has used is below that clock.

use crate::Revision;

/// Lua's JSON encoders write 14 digits. The short clock reaches this in 2057.
const SHORT_END: Revision = 10_u64.pow(14);
/// The short clock begins on 2026-01-01.
const SHORT_START_MS: u64 = 1_767_225_600_000;
const SHORT_REVISIONS_PER_MS: u64 = 100;
const LONG_REVISIONS_PER_MS: u64 = 1_000;

/// Returns the reading of the clock for data at the revision `known`. Data that has passed the end of the short clock uses the long one.
pub fn at(known: Revision, now_ms: u64) -> Revision {
    match known < SHORT_END {
        true => now_ms.saturating_sub(SHORT_START_MS).saturating_mul(SHORT_REVISIONS_PER_MS),
        false => long(now_ms),
    }
}

/// Returns the Unix time in microseconds.
pub fn long(now_ms: u64) -> Revision {
    now_ms.saturating_mul(LONG_REVISIONS_PER_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_keep_14_digits_for_decades_unless_they_have_more() {
        let in_2056_ms = 2_713_910_400_000;
        assert!((SHORT_END / 2..SHORT_END).contains(&at(7, in_2056_ms)));
        assert_eq!(at(SHORT_END, in_2056_ms), in_2056_ms * 1_000);
    }
}
