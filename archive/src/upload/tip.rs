//! The end of the archive: its newest full backup, and how far segments lead from there.

use std::time::{Duration, Instant};

use vaultdb_kv::{Consistency, Interest, KeyEvent, ReadError, Refusal, Revision};

use super::target::{Setback, Target, UploadOptions, READ_TIMEOUT};
use crate::catalog::Catalog;
use crate::error::ArchiveError;
use crate::object::{Folder, Kind, Object};

/// Fewer changes take a restore only seconds, however small the full backup is.
const OUTWEIGHING_BYTES_MIN: u64 = 64 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Tip {
    pub full: Object,
    /// Has the newest revision that can be restored.
    pub last: Object,
    /// Of the segments after `full`.
    changes_bytes: u64,
}

impl Tip {
    fn at(full: Object) -> Self {
        Self { full, last: full, changes_bytes: 0 }
    }

    /// Lists only what is newer than `known`, or else the segments after the newest full backup. `None` if there is none.
    pub async fn find(target: &Target, known: Option<Self>) -> Result<Option<Self>, ArchiveError> {
        let Target { archive, cluster_id, .. } = target;
        let fulls = archive.list(cluster_id, Folder::Full, known.map_or(0, |tip| tip.full.revision)).await?;
        let Some(&full) = fulls.last() else { return Ok(None) };
        let mut tip = known.filter(|tip| tip.full == full).unwrap_or(Self::at(full));
        let segments = archive.list(cluster_id, Folder::Changes, tip.last.revision + 1).await?;
        Catalog::new(segments).chain(tip.last.revision).for_each(|segment| tip.extend(segment));
        Ok(Some(tip))
    }

    /// Where the next segment begins. If that is before the newest full backup, the revisions in between would be a gap.
    pub async fn end_of_segments(&self, target: &Target) -> Result<Revision, ArchiveError> {
        let (Target { archive, cluster_id, .. }, newest) = (target, self.last.revision);
        if self.last.kind != Kind::Full {
            return Ok(newest);
        }
        let fulls = archive.list(cluster_id, Folder::Full, 0).await?;
        let Some(earlier) = fulls.iter().rfind(|full| full.revision < newest) else { return Ok(newest) };
        let segments = Catalog::new(archive.list(cluster_id, Folder::Changes, earlier.revision + 1).await?);
        Ok(segments.chain(earlier.revision).last().unwrap_or(*earlier).revision)
    }

    /// Ignores a segment that does not lead on from here.
    pub fn extend(&mut self, segment: Object) {
        if (segment.beginning().0..segment.revision).contains(&self.last.revision) {
            self.last = segment;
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

    /// Whether the archive has a revision that this cluster has not, as after its disks were set back to snapshots.
    pub async fn has_diverged(&self, target: &Target) -> Result<bool, Setback> {
        let Object { revision, time_ms, kind, .. } = self.last;
        if revision > target.worker.revision() {
            let deadline = Instant::now() + READ_TIMEOUT;
            target.worker.freshen_locally(Consistency::Linearizable.into(), deadline).await?;
        }
        if revision > target.worker.revision() || kind == Kind::Full {
            return Ok(revision > target.worker.revision());
        }
        let differs = target.history(move |history| {
            let mut differs = false;
            let compare = |event: KeyEvent| {
                differs = event.time_ms != time_ms;
                false
            };
            history.visit_events(revision, 0..1, |_, _| Interest::Event, compare)?;
            Ok(differs)
        });
        match differs.await {
            Err(ReadError::Refused(Refusal::Compacted { .. })) => Ok(false),
            differs => Ok(differs?),
        }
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
            changes_interval: interval,
            full_interval: interval,
            retention: interval,
        };
        let next_ms = |full, now_ms| Tip::at(full).next_full_in(&options, now_ms).as_millis();
        assert_eq!([1_030, 1_200, 990, 0].map(|now_ms| next_ms(full(5, 1_000), now_ms)), [70, 0, 90, 0]);
        assert_eq!(next_ms(Object { is_encrypted: true, ..full(5, 1_000) }, 1_000), 0);
    }
}
