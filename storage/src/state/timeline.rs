//! Tells which times of the history can be trusted, from the readings of the leaders' clocks (ADR 23).
//!
//! Invariant: after the origin, the times of revisions never fall, so they can be searched by bisection.

use serde::{Deserialize, Serialize};
use vaultdb_kv::{failpoint, Revision, CLOCK_SKEW_MS_MAX};

use super::client_compactions::ClientCompactions;

/// Beyond this many, the oldest fall is forgotten.
const FALLS_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Timeline {
    /// Earlier times cannot be resolved. `None` if the events alone tell all times.
    pub(crate) origin: Option<Origin>,
    /// The clock has jumped back at these points. A fall is dropped once the clock again reaches the time from which it fell.
    falls: Vec<Fall>,
    pub(crate) compactions: ClientCompactions,
}

/// A revision, and a time at which it was the current one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) revision: Revision,
    pub(crate) time_ms: u64,
}

/// Either the clock was ahead before a fall, or it is behind since. In the second case it will jump forward by at least as much.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Fall {
    from_ms: u64,
    by_ms: u64,
}

/// Why a time might be resolved to the wrong revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsafeTime {
    /// The leader's clock jumped after that time. Times are known from `time_ms` on, when the store was at `revision`.
    BeforeJump { revision: Revision, time_ms: u64 },
    /// The clock of this node does not continue from the latest reading of the leader's.
    ClocksDisagree { latest_ms: u64 },
}

impl Timeline {
    pub(crate) fn beginning_at(&self, origin: Origin) -> Self {
        Self { origin: Some(origin), ..self.clone() }
    }

    pub(crate) fn with_compaction(&self, time_ms: u64) -> Self {
        Self { compactions: self.compactions.with_request(time_ms), ..self.clone() }
    }

    /// Whether one of two consecutive readings must be wrong, or may be because of an earlier fall.
    pub(crate) fn is_jump(&self, latest_ms: u64, reading_ms: u64) -> bool {
        let is_jump = latest_ms.saturating_sub(reading_ms) > CLOCK_SKEW_MS_MAX
            || self.falls.iter().any(|fall| reading_ms.saturating_sub(latest_ms) >= fall.by_ms);
        is_jump && !failpoint::is_on("time-never-falls")
    }

    /// Whether the log needs a reading although nobody writes: to show a jump, or so that idle time does not look like one.
    pub(crate) fn needs_reading(&self, latest_ms: u64, now_ms: u64) -> bool {
        self.is_jump(latest_ms, now_ms)
            || self.falls.iter().any(|fall| now_ms.saturating_sub(latest_ms) >= fall.by_ms / 2)
    }

    /// The time after a reading at `revision`, and the timeline if that changes.
    pub(crate) fn advance(&self, latest_ms: u64, reading_ms: u64, revision: Revision) -> (u64, Option<Self>) {
        let is_jump = self.is_jump(latest_ms, reading_ms);
        let is_open = |fall: &Fall| fall.from_ms > reading_ms;
        let time_ms = if is_jump { reading_ms } else { reading_ms.max(latest_ms) };
        if !is_jump && self.falls.iter().all(is_open) {
            return (time_ms, None);
        }
        let mut falls: Vec<Fall> = self.falls.iter().copied().filter(is_open).collect();
        if time_ms < latest_ms {
            falls.push(Fall { from_ms: latest_ms, by_ms: latest_ms - time_ms });
            falls.drain(..falls.len().saturating_sub(FALLS_MAX));
        }
        let origin = if is_jump { Some(Origin { revision, time_ms }) } else { self.origin };
        (time_ms, Some(Self { origin, falls, ..*self }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reading number `n` is taken at revision `n`. Returns the timeline and the latest time.
    fn after(readings_s: impl IntoIterator<Item = u64>) -> (Timeline, u64) {
        (0..).zip(readings_s).fold(
            (Timeline::default(), 0),
            |(timeline, latest_ms), (revision, reading_s)| {
                let (time_ms, changed) = timeline.advance(latest_ms, reading_s * 1_000, revision);
                (changed.unwrap_or(timeline), time_ms)
            },
        )
    }

    #[test]
    fn the_origin_is_at_the_last_jump() {
        for (readings_s, origin, latest_s, what) in [
            (&[100, 101, 9_000][..], None, 9_000, "idle"),
            (&[100, 101, 100], None, 101, "skew"),
            (&[100, 700, 101, 102], Some(2), 102, "ahead"),
            (&[100, 700, 101, 400, 699, 701, 9_000], Some(2), 9_000, "ahead, made up, idle"),
            (&[700, 100, 101, 703, 9_000], Some(3), 9_000, "behind"),
            (&[700, 400, 100, 402, 703], Some(4), 703, "behind in two steps"),
            (&[700, 90_000, 701, 100, 703], Some(4), 703, "far ahead, then behind"),
        ] {
            let (timeline, latest_ms) = after(readings_s.iter().copied());
            let found = timeline.origin.map(|origin| origin.revision);
            assert_eq!((found, latest_ms), (origin, latest_s * 1_000), "{what}");
        }
    }

    #[test]
    fn an_idle_leader_makes_up_a_fall_with_a_few_readings() {
        let mut readings_s = vec![100, 3_700];
        for now_s in 101..20_000 {
            let (timeline, latest_ms) = after(readings_s.iter().copied());
            if timeline.needs_reading(latest_ms, now_s * 1_000) {
                readings_s.push(now_s);
            }
        }
        assert_eq!(readings_s[2..], [101, 1_901, 3_701]);
        let origin = Some(Origin { revision: 2, time_ms: 101_000 });
        assert_eq!(after(readings_s).0, Timeline { origin, ..Timeline::default() });
    }

    #[test]
    fn falls_are_limited() {
        assert_eq!(after((1..100).rev().map(|step| step * 10)).0.falls.len(), FALLS_MAX);
    }

    /// A change of these bytes would make existing data unreadable.
    #[test]
    fn encoding_is_pinned() {
        let origin = Some(Origin { revision: 2, time_ms: 3 });
        let timeline = Timeline { origin, falls: vec![Fall { from_ms: 4, by_ms: 5 }], ..Timeline::default() };
        let encoded = postcard::to_vec(&timeline.with_compaction(1_024)).expect("encode");
        assert_eq!(encoded, [1, 2, 3, 1, 4, 5, 0, 128, 8]);
    }
}
