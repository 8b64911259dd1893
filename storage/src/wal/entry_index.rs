//! Records where each entry is on disk, with four bytes per entry.
//!
//! The index covers what is durable, so it lags behind the callers: it still contains entries that a pending truncation removes, and lacks
//! pending entries. Readers are not affected, since pending entries are always cached.

use std::collections::VecDeque;
use std::ops::Range;

/// The distance of a record from the beginning of its segment, in bytes of payload.
pub(super) type Offset = u32;

/// All existing segments, oldest first.
#[derive(Default)]
pub(crate) struct EntryIndex {
    segments: VecDeque<IndexedSegment>,
}

struct IndexedSegment {
    entries: Extent,
    /// The size of the file. Segments differ in size, because they shrink with the free disk space and grow for a large batch.
    file_bytes: u64,
}

/// Consecutive entries in one segment.
pub(super) struct Extent {
    pub segment: u64,
    /// The log index of the first entry. It has no meaning if there is no entry.
    pub first: u64,
    pub offsets: Vec<Offset>,
}

impl Extent {
    fn range(&self) -> Range<u64> {
        if self.offsets.is_empty() {
            return 0..0;
        }
        self.first..self.first + self.offsets.len() as u64
    }
}

impl EntryIndex {
    /// Returns the approximate size on disk of the entries after `index`.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        let after = |(entries, end): (&Extent, u64)| {
            let skipped = index.saturating_add(1).saturating_sub(entries.first) as usize;
            entries.offsets.get(skipped).map_or(0, |offset| end - u64::from(*offset))
        };
        self.with_ends().map(after).sum()
    }

    /// Returns the first index of the newest entries that take about `bytes_max` or less on disk, or 0 if all entries fit.
    pub(super) fn first_index_within(&self, bytes_max: u64) -> u64 {
        let mut left = bytes_max;
        for (entries, end) in self.with_ends() {
            let bytes_from = |offset: &Offset| end - u64::from(*offset);
            let excess = entries.offsets.partition_point(|offset| bytes_from(offset) > left);
            if excess > 0 {
                return entries.first + excess as u64;
            }
            left -= entries.offsets.first().map_or(0, bytes_from);
        }
        0
    }

    /// Returns all segments, newest first, each with the approximate end of its entries. All but the newest count as full.
    fn with_ends(&self) -> impl Iterator<Item = (&Extent, u64)> {
        self.segments.iter().rev().enumerate().map(|(i, IndexedSegment { entries, file_bytes })| {
            let last = entries.offsets.last().copied().map_or(0, u64::from);
            (entries, if i == 0 { last } else { last.max(*file_bytes) })
        })
    }

    /// Returns the numbers of all segments but the newest.
    pub(super) fn closed_segments(&self) -> Vec<u64> {
        let numbers = self.segments.iter().map(|segment| segment.entries.segment);
        numbers.take(self.segments.len().saturating_sub(1)).collect()
    }

    pub(super) fn is_purged(&self, segment: u64) -> bool {
        self.segments.front().is_some_and(|oldest| segment < oldest.entries.segment)
    }

    /// Adds the newest segment, or updates its size if it is known.
    pub(super) fn add_segment(&mut self, segment: u64, file_bytes: u64) {
        match self.segments.back_mut() {
            Some(newest) if newest.entries.segment == segment => newest.file_bytes = file_bytes,
            _ => {
                let entries = Extent { segment, first: 0, offsets: Vec::new() };
                self.segments.push_back(IndexedSegment { entries, file_bytes });
            }
        }
    }

    /// Adds the next entry, which is in the newest segment. The caller has checked that it follows the last one.
    pub(super) fn push(&mut self, index: u64, offset: Offset) {
        let newest = &mut self.segments.back_mut().expect("a segment is added before its entries").entries;
        if newest.offsets.is_empty() {
            newest.first = index;
        }
        assert_eq!(newest.first + newest.offsets.len() as u64, index, "the index of the log has a gap");
        newest.offsets.push(offset);
    }

    /// Removes all entries from `end` on.
    pub(super) fn truncate(&mut self, end: u64) {
        for IndexedSegment { entries, .. } in self.segments.iter_mut().rev() {
            let range = entries.range();
            if range.end > end {
                let left = usize::try_from(end.saturating_sub(range.start)).unwrap_or(usize::MAX);
                entries.offsets.truncate(left);
            }
        }
    }

    /// Removes the oldest segments that have no entry after `upto`, except the newest one. Returns their numbers.
    pub(super) fn purge(&mut self, upto: u64) -> Vec<u64> {
        let is_purged = |segment: &IndexedSegment| segment.entries.range().end <= upto.saturating_add(1);
        let mut purged = Vec::new();
        while self.segments.len() > 1 && is_purged(&self.segments[0]) {
            purged.extend(self.segments.pop_front().map(|segment| segment.entries.segment));
        }
        if let Some(first) = self.segments.front_mut().filter(|first| is_purged(first)) {
            // After a snapshot was installed, the next entry may be far ahead.
            first.entries.offsets.clear();
        }
        purged
    }

    /// Returns up to `count_max` entries from the start of `range` that are in one segment, or `None` if the first one is unknown.
    pub(super) fn find(&self, range: Range<u64>, count_max: usize) -> Option<Extent> {
        let mut extents = self.segments.iter().map(|segment| &segment.entries);
        let entries = extents.find(|entries| entries.range().contains(&range.start))?;
        let from = usize::try_from(range.start - entries.first).ok()?;
        let count = usize::try_from(range.end - range.start).unwrap_or(usize::MAX).min(count_max);
        let end = entries.offsets.len().min(from.saturating_add(count));
        let offsets = entries.offsets[from..end].to_vec();
        Some(Extent { segment: entries.segment, first: range.start, offsets })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_on_disk() {
        let mut index = EntryIndex::default();
        assert_eq!((index.bytes_after(0), index.first_index_within(0)), (0, 0));
        index.add_segment(1, 100);
        (0..10).for_each(|i| index.push(i, i as u32 * 10));
        index.add_segment(2, 100);
        (10..13).for_each(|i| index.push(i, (i as u32 - 10) * 20));
        index.add_segment(3, 100);
        assert_eq!([0, 5, 9, 10, 12].map(|i| index.bytes_after(i)), [190, 140, 100, 80, 0]);
        let sizes = [0, 79, 80, 100, 139, 140, 200, u64::MAX];
        let first = sizes.map(|bytes| index.first_index_within(bytes));
        assert_eq!(first, [13, 12, 11, 10, 7, 6, 0, 0]);
    }
}
