//! Tells when the newest archived revision was still the current one. No I/O.

use std::time::{Duration, Instant};

use vaultdb_kv::Revision;

/// The name of an object tells when its revision became current. After idle time that is too early, so the node also notes when
/// it saw its own revisions.
#[derive(Debug, Default)]
pub(super) struct Age {
    archived: Option<(Revision, Instant)>,
    /// A revision that is not archived yet, and when it was current.
    awaited: Option<(Revision, Instant)>,
}

impl Age {
    /// `archived`: the revision, and its age by its name. `current`: the revision of the local store.
    pub fn update(
        &mut self,
        archived: Option<(Revision, Duration)>,
        current: Revision,
        now: Instant,
    ) -> Option<(Revision, Instant)> {
        self.archived = archived.map(|(revision, by_name)| {
            let by_name = now.checked_sub(by_name).unwrap_or(now);
            let at = match self.archived {
                _ if revision >= current => now,
                // The wall clock may have jumped since.
                Some((known, at)) if known == revision => at,
                Some((known, at)) if known < revision => at.max(by_name),
                _ => by_name,
            };
            let seen = self.awaited.take_if(|(awaited, _)| *awaited <= revision);
            (revision, seen.map_or(at, |(_, seen)| at.max(seen)))
        });
        self.awaited.get_or_insert((current, now));
        self.archived
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_idle_time_nor_a_wrong_clock_changes_the_age() {
        let (mut age, start, seconds) = (Age::default(), Instant::now(), Duration::from_secs);
        for (now_s, archived, by_name_s, current, expected_s, what) in [
            (100, 5, 30, 6, 30, "at the start, only the name tells"),
            (110, 6, 9_000, 6, 0, "idle"),
            (200, 6, 9_090, 6, 0, "still idle"),
            (201, 6, 9_091, 7, 1, "a write"),
            (210, 6, 0, 9, 10, "the clock was set back"),
            (212, 8, 9_000, 9, 11, "the clock is ahead"),
            (220, 10, 2, 12, 2, "the name tells more"),
            (230, 5, 160, 12, 160, "objects were lost"),
        ] {
            let now = start + seconds(now_s);
            let found = age.update(Some((archived, seconds(by_name_s))), current, now);
            assert_eq!(found, Some((archived, now - seconds(expected_s))), "{what}");
        }
        assert_eq!(age.update(None, 12, start + seconds(240)), None);
    }
}
