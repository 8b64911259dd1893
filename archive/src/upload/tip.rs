//! The end of a line of the archive: its newest full backup, and how far segments lead from there.

use std::time::Duration;

use vaultdb_kv::{unix_ms, Revision};

use super::evidence::{judge, Verdict};
use super::target::{Setback, Target, UploadOptions};
use crate::catalog::{Catalog, CORRECTION_MS_MAX};
use crate::object::{Folder, Object};

/// Of each kind in one listing. Earlier objects can be foreign only if two clusters wrote at once, and a restore notices that.
const JUDGED_MAX: usize = 32;
/// Fewer changes take a restore only seconds, however small the full backup is.
const OUTWEIGHING_BYTES_MIN: u64 = 64 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Tip {
    pub full: Object,
    /// Has the newest revision that can be restored.
    pub last: Object,
    /// Whether `last` is known to be this cluster's, so that segments may continue it.
    pub is_proven: bool,
    /// Of the segments after `full`.
    changes_bytes: u64,
}

impl Tip {
    fn at(full: Object) -> Self {
        Self { full, last: full, is_proven: false, changes_bytes: 0 }
    }

    /// Lists only what is not older than `known`, or else than the newest full backup. `None` if there is none. The verdict is that of
    /// the line.
    pub async fn find(target: &Target, known: Option<Self>) -> Result<(Option<Self>, Verdict), Setback> {
        let Target { archive, cluster_id, worker, .. } = target;
        let fulls = archive.list(cluster_id, Folder::Full, known.map_or(0, |tip| tip.full.revision)).await?;
        let mut tip =
            fulls.last().map(|&full| known.filter(|tip| tip.full == full).unwrap_or(Self::at(full)));
        let from = tip.map_or(worker.revision(), |tip| tip.last.revision);
        let segments = archive.list(cluster_id, Folder::Changes, from).await?;
        let mut judged = Vec::from_iter(
            [&fulls, &segments].into_iter().flat_map(|all| all.iter().rev().take(JUDGED_MAX)).copied(),
        );
        if let Some(tip) = &mut tip {
            Catalog::new(segments).chain(from).for_each(|segment| tip.extend(segment));
            judged.push(tip.last);
        }
        judged.retain(|object| known.is_none_or(|known| ![known.full, known.last].contains(object)));
        let verdicts = judge(target, judged).await?;
        if let Some(tip) = &mut tip {
            let unchanged = known.filter(|known| known.last == tip.last);
            let is_own = verdicts.last() == Some(&Verdict::Own);
            tip.is_proven = unchanged.map_or(is_own, |known| known.is_proven);
        }
        let foreign = verdicts.iter().find(|verdict| **verdict == Verdict::Foreign);
        Ok((tip, *foreign.or(verdicts.iter().max()).unwrap_or(&Verdict::Unknown)))
    }

    /// The revision of `last`, if segments may continue it.
    pub fn proven(&self) -> Option<Revision> {
        self.is_proven.then_some(self.last.revision)
    }

    /// Where the next segment can begin. If that is before the newest full backup, the revisions in between would be a gap.
    pub async fn end_of_segments(&self, target: &Target) -> Result<Option<Revision>, Setback> {
        let (Target { archive, cluster_id, .. }, newest) = (target, self.last.revision);
        if !self.last.is_full() || !self.is_proven {
            return Ok(self.proven());
        }
        let fulls = archive.list(cluster_id, Folder::Full, 0).await?;
        let Some(earlier) = fulls.iter().rfind(|full| full.revision < newest) else {
            return Ok(Some(newest));
        };
        let segments = Catalog::new(archive.list(cluster_id, Folder::Changes, earlier.revision + 1).await?);
        let end = segments.chain(earlier.revision).last().unwrap_or(*earlier);
        let is_own = judge(target, vec![end]).await? == [Verdict::Own];
        Ok(Some(if is_own { end.revision } else { newest }))
    }

    /// Takes the segment for this cluster's. Ignores one that does not lead on from here.
    pub fn extend(&mut self, segment: Object) {
        if (segment.beginning().0..segment.revision).contains(&self.last.revision) {
            (self.last, self.is_proven) = (segment, true);
            self.changes_bytes = self.changes_bytes.saturating_add(segment.bytes);
        }
    }

    pub fn is_outweighed(&self) -> bool {
        self.changes_bytes > self.full.bytes.max(OUTWEIGHING_BYTES_MIN)
    }

    /// A full backup that is dated far in the future does not put the next one off.
    pub fn next_full_in(&self, options: &UploadOptions, now_ms: u64) -> Duration {
        let wants_encryption = !options.recipients.is_empty();
        if self.full.is_encrypted != wants_encryption {
            // Encryption was switched on or off, so a full backup is due now.
            return Duration::ZERO;
        }
        let age = Duration::from_millis(now_ms.abs_diff(self.full.time_ms));
        options.full_interval.saturating_sub(age)
    }

    /// Whether the clock of an idle cluster was set back, and no name shows that. A restore would trust the times before the fall.
    pub async fn hides_fall(&self, target: &Target) -> Result<bool, Setback> {
        let has_fallen = |now_ms: u64| self.last.time_ms.saturating_sub(now_ms) > CORRECTION_MS_MAX;
        let is_last = !self.last.is_full() && self.last.revision == target.worker.revision();
        Ok(is_last
            && has_fallen(unix_ms())
            && has_fallen(target.history(|history| Ok(history.latest_ms())).await?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encryption::Recipients;
    use crate::object::tests::{full, segment};

    #[test]
    fn only_segments_that_lead_on_count_against_the_full_backup() {
        let large = |revisions| Object { bytes: OUTWEIGHING_BYTES_MIN, ..segment(revisions, [0, 0]) };
        for (full_bytes, is_outweighed) in [(1, true), (2 * OUTWEIGHING_BYTES_MIN, false)] {
            let mut tip = Tip::at(Object { bytes: full_bytes, ..full(5, 0) });
            [[2, 5], [6, 9], [4, 6]].map(large).into_iter().for_each(|segment| tip.extend(segment));
            assert_eq!((tip.last.revision, tip.is_outweighed()), (6, false));
            tip.extend(large([6, 9]));
            assert_eq!((tip.last.revision, tip.is_outweighed()), (9, is_outweighed));
        }
    }

    #[test]
    fn the_next_full_backup_is_at_most_one_interval_away() {
        let (interval, recipients) = (Duration::from_millis(100), Recipients::default());
        let options = UploadOptions {
            recipients,
            may_end_encryption: false,
            changes_interval: interval,
            full_interval: interval,
            retention: interval,
        };
        let next_ms = |full, now_ms| Tip::at(full).next_full_in(&options, now_ms).as_millis();
        assert_eq!([1_030, 1_200, 990, 0].map(|now_ms| next_ms(full(5, 1_000), now_ms)), [70, 0, 90, 0]);
        assert_eq!(next_ms(Object { is_encrypted: true, ..full(5, 1_000) }, 1_000), 0);
    }
}
