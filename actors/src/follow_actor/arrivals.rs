//! When this node first heard of the source's recent revisions. etcd keeps no times, and those of local events are another node's.
//!
//! Invariant: no revision is taken for older than it is.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use vaultdb_kv::Revision;

/// Samples that are closer are merged into the later one.
const SPACING: Duration = Duration::from_millis(100);
/// At most two for each [`SPACING`], so they cover more than the longest period of a writer.
const SAMPLES_MAX: usize = 2_048;

/// Revisions and times both ascend.
#[derive(Default)]
pub(super) struct Arrivals(VecDeque<(Revision, Instant)>);

impl Arrivals {
    /// The source has answered with this revision.
    pub fn note(&mut self, revision: Revision, now: Instant) {
        if self.0.back().is_some_and(|(last, _)| *last >= revision) {
            return;
        }
        if self.0.iter().nth_back(1).is_some_and(|(_, heard)| now - *heard < SPACING) {
            self.0.pop_back();
        } else if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((revision, now));
    }

    /// The revision was written no later than this. `None` if it was not heard of.
    pub fn heard(&self, revision: Revision) -> Option<Instant> {
        self.0.get(self.0.partition_point(|(known, _)| *known < revision)).map(|(_, heard)| *heard)
    }

    /// The latest revision that is known to be at least `age` old, or else the first one that was heard of.
    pub fn older_than(&self, age: Duration, now: Instant) -> Option<Revision> {
        let old = self.0.partition_point(|(_, heard)| now - *heard >= age);
        self.0.get(old.saturating_sub(1)).map(|(revision, _)| *revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::status::WRITER_PERIOD_MAX;

    #[test]
    fn samples_are_limited_and_never_overstate_an_age() {
        let (mut arrivals, start, step) = (Arrivals::default(), Instant::now(), Duration::from_millis(7));
        let time = |revision: Revision| start + step * revision as u32;
        (1..=50_000).for_each(|revision| arrivals.note(revision, time(revision)));
        arrivals.note(50_000, time(60_000));
        assert_eq!((arrivals.0.len(), arrivals.heard(50_001)), (SAMPLES_MAX, None));
        assert!((1..=50_000).all(|revision| arrivals.heard(revision) >= Some(time(revision))));
        assert_eq!(arrivals.heard(50_000), Some(time(50_000)));

        let now = time(50_000);
        let age = now - time(arrivals.older_than(WRITER_PERIOD_MAX, now).expect("there are samples"));
        assert!((WRITER_PERIOD_MAX..=WRITER_PERIOD_MAX + 2 * SPACING).contains(&age), "{age:?}");
    }
}
