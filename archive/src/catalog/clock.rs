//! Tells which times cannot be trusted, because the names of objects show that the clock fell (ADR 41).
//!
//! A fall does not tell which readings were wrong. The clock was ahead before it, since an unknown moment, or it is behind after it.

use vaultdb_kv::{Revision, CLOCK_SKEW_MS_MAX};

use crate::object::{Kind, Object};

/// A smaller fall is a usual correction. It puts only the times around it in doubt, since earlier ones are off by no more than this.
pub(crate) const CORRECTION_MS_MAX: u64 = 60_000;

/// The times in the names of objects, in the order in which they were read.
pub(super) struct Readings(Vec<(Revision, u64)>);

impl Readings {
    pub fn of<'o>(objects: impl Iterator<Item = &'o Object>) -> Self {
        // A full backup begins after the changes of its revision.
        let (change, backup, mut readings) = (0, 1, Vec::new());
        for &Object { revision, time_ms, kind, .. } in objects {
            match kind {
                Kind::Full { mark } => {
                    readings.extend(mark.filter(|mark| *mark > 0).map(|mark| (revision, change, mark)));
                    readings.push((revision, backup, time_ms));
                }
                Kind::Segment { after, first_ms } => {
                    readings.extend([(after + 1, change, first_ms), (revision, change, time_ms)])
                }
                Kind::Credentials { .. } => {}
            }
        }
        readings.sort_unstable();
        Self(readings.into_iter().map(|(revision, _, time_ms)| (revision, time_ms)).collect())
    }

    /// A doubt lasts until the clock has passed the reading from which it fell.
    pub fn cast_doubt_on(&self, time_ms: u64) -> bool {
        let (mut previous_ms, mut highest_ms, mut is_in_doubt) = (0u64, 0, false);
        for (index, &(_, reading_ms)) in self.0.iter().enumerate() {
            let fall_ms = previous_ms.saturating_sub(reading_ms);
            if fall_ms > CLOCK_SKEW_MS_MAX {
                let trusted = self.0[..index].iter().rfind(|(_, earlier_ms)| *earlier_ms <= reading_ms);
                is_in_doubt |= fall_ms > CORRECTION_MS_MAX || trusted.is_none_or(|(_, ms)| *ms <= time_ms);
            }
            if reading_ms > highest_ms {
                if is_in_doubt && time_ms < reading_ms {
                    return true;
                }
                (highest_ms, is_in_doubt) = (reading_ms, false);
            }
            previous_ms = reading_ms;
        }
        is_in_doubt
    }

    /// The last revision at which the clock showed no later time.
    pub fn last_until(&self, time_ms: u64) -> Option<Revision> {
        self.0.iter().rfind(|(_, reading_ms)| *reading_ms <= time_ms).map(|(revision, _)| *revision)
    }
}
