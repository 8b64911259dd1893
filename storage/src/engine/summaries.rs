//! Summaries of consecutive ranges of keys. They make counts cheap, and let scans skip deleted keys (ADR 27).
//!
//! They are local to a node and derived from its records. Invariants: the ranges cover all keys; a size that is known is exact; no key
//! of a range was deleted after its `last_delete`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use vaultdb_kv::{Key, KeyBounds, KeySet, Revision};

use crate::error::{ReadFailure, StorageError};
use crate::state::changes::Change;
use crate::state::record::Record;
use crate::state::size::Size;

/// Passing a record takes about as long as reading this many bytes.
pub(crate) const RECORD_COST_BYTES: u64 = 256;
/// Ranges that one scan of the engine covers. Limits the work under the lock for a scan that ends early.
const KEY_SPAN_RANGES_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// `None` until the statistics of the range are collected.
    pub(crate) size: Option<Size>,
    /// About what a scan costs, tombstones included. Only new statistics or a merge lower it.
    pub(crate) scan_bytes: u64,
    /// Only meaningful if the size is known.
    pub(crate) last_delete: Revision,
}

impl Summary {
    /// Compares the size, if it is known, with what a scan of the range has found.
    pub(crate) fn check(&self, found: Size) -> Result<(), StorageError> {
        let Some(Size { keys, bytes }) = self.size.filter(|size| *size != found) else { return Ok(()) };
        let reason = format!(
            "a range has {} keys with {} bytes instead of {keys} with {bytes}",
            found.keys, found.bytes
        );
        Err(StorageError::corrupt("the RocksDB data", reason))
    }

    fn is_empty_since(&self, revision: Revision) -> bool {
        self.size.is_some_and(|size| size.keys == 0) && self.last_delete <= revision
    }

    /// Without tombstones, if those before `below` are gone and there are no others.
    fn cleaned(&self, below: Revision) -> Option<Self> {
        let size = self.size.filter(|_| self.last_delete < below)?;
        Some(Self { scan_bytes: self.scan_bytes.min(size.keys * RECORD_COST_BYTES + size.bytes), ..*self })
    }
}

/// A range, or the part of one that lies within some bounds.
#[derive(Debug)]
pub(crate) struct SummedRange {
    pub(crate) bounds: KeyBounds,
    /// `None` if only a scan can tell.
    pub(crate) size: Option<Size>,
    pub(crate) scan_bytes: u64,
}

/// The part of a range that lies within some bounds, and whose size is not known.
#[derive(Debug)]
pub(crate) struct Edge {
    pub(crate) part: KeyBounds,
    range: KeyBounds,
    pub(crate) range_size: Option<Size>,
}

impl Edge {
    /// The rest of the range, before and after the part.
    pub(crate) fn outside(&self) -> impl Iterator<Item = KeyBounds> + use<> {
        let before = KeyBounds { lower: self.range.lower.clone(), upper: Some(self.part.lower.clone()) };
        let after = self.part.upper.clone().map(|lower| KeyBounds { lower, upper: self.range.upper.clone() });
        std::iter::once(before).chain(after).filter(|bounds| !bounds.is_empty())
    }
}

#[derive(Debug)]
pub(crate) struct Summaries {
    /// By the lower bound of the range. The first one is empty.
    ranges: BTreeMap<Bytes, Summary>,
    /// Ranges that were changed, added or removed since they were last stored.
    unsaved: BTreeSet<Bytes>,
    /// Ranges that need new statistics: they are too large, or of unknown size.
    due: BTreeSet<Bytes>,
    pub(crate) range_bytes_max: u64,
}

impl Summaries {
    /// Without a stored range, nothing is known.
    pub(crate) fn new(stored: Vec<(Bytes, Summary)>, range_bytes_max: u64) -> Self {
        let (ranges, unsaved, due) = Default::default();
        let mut summaries = Self { ranges, unsaved, due, range_bytes_max };
        summaries.set(Bytes::new(), Summary::default());
        stored.into_iter().for_each(|(start, summary)| summaries.set(start, summary));
        summaries.unsaved.clear();
        summaries
    }

    /// What a scan pays for one record. Limited, so that a single record never fills a range.
    pub(crate) fn cost_bytes(&self, key: &[u8], inline_bytes: usize) -> u64 {
        (RECORD_COST_BYTES + (key.len() + inline_bytes) as u64).min(self.range_bytes_max / 4)
    }

    /// Adds or replaces the range that begins at `start`.
    pub(crate) fn set(&mut self, start: Bytes, summary: Summary) {
        match summary.size.is_none() || summary.scan_bytes > self.range_bytes_max {
            true => self.due.insert(start.clone()),
            false => self.due.remove(&start),
        };
        self.unsaved.insert(start.clone());
        self.ranges.insert(start, summary);
    }

    /// Counts changes, which are in the order of their keys. Returns what they add to the cost of scans.
    pub(crate) fn count(&mut self, changes: &[(&Key, &Change)]) -> u64 {
        let value_bytes = |change: &Change| change.record.as_ref().and_then(Record::value_bytes);
        // Most overwrites of small values keep the size. A key that was created and deleted again leaves a tombstone.
        let matters =
            |change: &Change| change.replaced_bytes.is_none_or(|old| value_bytes(change) != Some(old));
        let mut changes = changes.iter().filter(|(_, change)| matters(change)).peekable();
        let mut added_bytes = 0;
        while let Some((first, _)) = changes.peek() {
            let (start, mut summary) = self.range_of(first.as_bytes());
            let end = self.end_of(&start);
            while let Some((key, change)) =
                changes.next_if(|(key, _)| end.is_none_or(|end| key.as_bytes() < end))
            {
                let [old, new] =
                    [change.replaced_bytes, value_bytes(change)].map(|n| Size::of(key.as_bytes(), n));
                summary.size = summary.size.and_then(|size| (size + new).without(old));
                let Some(Record { header, value }) = &change.record else { continue };
                if !header.exists() {
                    summary.last_delete = summary.last_delete.max(header.position.revision);
                }
                if change.replaced_bytes.is_none() {
                    let cost_bytes = self.cost_bytes(key.as_bytes(), value.inline_len());
                    summary.scan_bytes += cost_bytes;
                    added_bytes += cost_bytes;
                }
            }
            self.set(start, summary);
        }
        added_bytes
    }

    /// Counts a revision that has written a key, or deleted all keys of a range.
    pub(crate) fn count_bulk(&mut self, changed: &KeySet, revision: Revision) {
        let touched: Vec<_> = match changed {
            KeySet::One(key) => vec![(self.range_of(key.as_bytes()), false)],
            KeySet::Range(bounds) => self
                .overlapping(bounds)
                .map(|(start, summary)| ((start.clone(), *summary), self.is_within(start, bounds)))
                .collect(),
        };
        for ((start, summary), is_emptied) in touched {
            // The cost of a range without statistics is unknown, so it stays due.
            let size = summary.size.filter(|_| is_emptied).map(|_| Size::default());
            self.set(start, Summary { size, last_delete: revision, ..summary });
        }
    }

    /// Counts a revision that may have written or deleted any key within `bounds`.
    pub(crate) fn forget(&mut self, bounds: &KeyBounds, revision: Revision) {
        let touched: Vec<_> =
            self.overlapping(bounds).map(|(start, summary)| (start.clone(), *summary)).collect();
        for (start, summary) in touched {
            self.set(start, Summary { size: None, last_delete: revision, ..summary });
        }
    }

    /// Merges small neighbours, once the tombstones before revision `below` are gone.
    pub(crate) fn merge(&mut self, below: Revision) {
        let ranges: Vec<_> =
            self.ranges.iter().map(|(start, summary)| (start.clone(), summary.cleaned(below))).collect();
        let mut last: Option<(Bytes, Summary)> = None;
        for (start, cleaned) in ranges {
            last = match (last, cleaned) {
                (Some((first, a)), Some(b)) if a.scan_bytes + b.scan_bytes <= self.range_bytes_max / 4 => {
                    let merged = Summary {
                        size: a.size.zip(b.size).map(|(a, b)| a + b),
                        scan_bytes: a.scan_bytes + b.scan_bytes,
                        last_delete: a.last_delete.max(b.last_delete),
                    };
                    self.ranges.remove(&start);
                    self.due.remove(&start);
                    self.unsaved.insert(start);
                    self.set(first.clone(), merged);
                    Some((first, merged))
                }
                (_, cleaned) => cleaned.map(|summary| (start, summary)),
            };
        }
    }

    /// The first range that needs new statistics.
    pub(crate) fn next_due(&self) -> Option<(KeyBounds, Summary)> {
        let start = self.due.first()?;
        Some((self.clip(start, start, &KeyBounds::default()), self.ranges[start]))
    }

    /// `None` for a range that no longer exists.
    pub(crate) fn take_unsaved(&mut self) -> Vec<(Bytes, Option<Summary>)> {
        let unsaved = std::mem::take(&mut self.unsaved).into_iter();
        unsaved.map(|start| (start.clone(), self.ranges.get(&start).copied())).collect()
    }

    /// The size of the ranges that lie within `bounds`, and the parts of `bounds` that have to be scanned.
    pub(crate) fn measure(&self, bounds: &KeyBounds) -> (Size, Vec<Edge>) {
        let (mut total, mut rest) = (Size::default(), Vec::new());
        let mut ranges = self.overlapping(bounds).enumerate().peekable();
        while let Some((index, (start, summary))) = ranges.next() {
            let is_inner = index > 0 && ranges.peek().is_some();
            match summary.size {
                Some(size) if is_inner || size.keys == 0 || self.is_within(start, bounds) => total += size,
                size => rest.push(Edge {
                    part: self.clip(start, start, bounds),
                    range: self.clip(start, start, &KeyBounds::default()),
                    range_size: size,
                }),
            }
        }
        (total, rest)
    }

    /// Adds the keys of the first ranges that lie within `bounds`.
    pub(crate) fn estimate_keys(&self, bounds: &KeyBounds) -> u64 {
        let within = self
            .overlapping(bounds)
            .take(KEY_SPAN_RANGES_MAX)
            .filter(|(start, _)| self.is_within(start, bounds));
        within.filter_map(|(_, summary)| summary.size).map(|size| size.keys).sum()
    }

    /// Whether `bounds` touch at most two ranges, whose sizes are known.
    pub(crate) fn is_narrow(&self, bounds: &KeyBounds) -> bool {
        self.overlapping(bounds).enumerate().all(|(index, (_, summary))| index < 2 && summary.size.is_some())
    }

    /// Divides `bounds` along the ranges.
    pub(crate) fn outline(&self, bounds: &KeyBounds) -> Vec<SummedRange> {
        let summed = |(start, summary): (&Bytes, &Summary)| SummedRange {
            bounds: self.clip(start, start, bounds),
            size: summary.size.filter(|size| size.keys == 0 || self.is_within(start, bounds)),
            scan_bytes: summary.scan_bytes,
        };
        self.overlapping(bounds).map(summed).collect()
    }

    /// The first part of `bounds`, or the last one if `reverse`, that may have had keys at revision `since` or later.
    fn next_key_span(&self, bounds: &KeyBounds, reverse: bool, since: Revision) -> Option<KeyBounds> {
        let mut ranges = self.overlapping(bounds);
        let mut span = std::iter::from_fn(|| if reverse { ranges.next_back() } else { ranges.next() })
            .skip_while(|(_, summary)| summary.is_empty_since(since))
            .take_while(|(_, summary)| !summary.is_empty_since(since))
            .take(KEY_SPAN_RANGES_MAX)
            .map(|(start, _)| start);
        let near = span.next()?;
        let far = span.last().unwrap_or(near);
        Some(self.clip(near.min(far), near.max(far), bounds))
    }

    fn range_of(&self, key: &[u8]) -> (Bytes, Summary) {
        let found = self.ranges.range::<[u8], _>((Unbounded, Included(key))).next_back();
        found.map(|(start, summary)| (start.clone(), *summary)).expect("the first range has no lower bound")
    }

    fn end_of(&self, start: &[u8]) -> Option<&[u8]> {
        self.ranges.range::<[u8], _>((Excluded(start), Unbounded)).next().map(|(end, _)| &end[..])
    }

    fn overlapping(
        &self,
        bounds: &KeyBounds,
    ) -> impl DoubleEndedIterator<Item = (&Bytes, &Summary)> + use<'_> {
        let (first, _) = self.range_of(&bounds.lower);
        let upper = bounds.upper.as_deref().map_or(Unbounded, Excluded);
        let upper = if bounds.is_empty() { Excluded(&first[..]) } else { upper };
        self.ranges.range::<[u8], _>((Included(&first[..]), upper))
    }

    fn is_within(&self, start: &[u8], KeyBounds { lower, upper }: &KeyBounds) -> bool {
        **lower <= *start
            && upper.as_deref().is_none_or(|upper| self.end_of(start).is_some_and(|end| end <= upper))
    }

    /// The part of `bounds` that is in the ranges from `first` to `last`.
    fn clip(&self, first: &[u8], last: &[u8], bounds: &KeyBounds) -> KeyBounds {
        let upper = self.end_of(last).into_iter().chain(bounds.upper.as_deref()).min();
        KeyBounds { lower: first.max(&bounds.lower[..]).to_vec(), upper: upper.map(<[u8]>::to_vec) }
    }
}

/// Calls `scan` for the parts of `bounds` that may have had keys at revision `since` or later, until it returns `false`. The summaries
/// must have counted that revision.
pub(crate) fn for_each_key_span(
    summaries: &RwLock<Summaries>,
    bounds: &KeyBounds,
    reverse: bool,
    since: Revision,
    mut scan: impl FnMut(&KeyBounds) -> Result<bool, ReadFailure>,
) -> Result<(), ReadFailure> {
    let mut rest = bounds.clone();
    loop {
        let Some(span) = summaries.read().next_key_span(&rest, reverse, since) else { return Ok(()) };
        match (scan(&span)?, reverse, span.upper) {
            (true, true, _) => rest.upper = Some(span.lower),
            (true, false, Some(upper)) => rest.lower = upper,
            (true, false, None) | (false, ..) => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ranges from "" and from "b" to "f", with these numbers of keys. Each had its last delete at revision 10.
    fn summaries(keys: [u64; 6]) -> Summaries {
        let summary =
            |keys| Summary { size: Some(Size { keys, bytes: keys }), scan_bytes: 9_000, last_delete: 10 };
        let starts = ["", "b", "c", "d", "e", "f"].map(Bytes::from);
        Summaries::new(starts.into_iter().zip(keys.map(summary)).collect(), 10_000)
    }

    fn bounds(lower: &str, upper: &str) -> KeyBounds {
        KeyBounds { lower: lower.into(), upper: (!upper.is_empty()).then(|| upper.into()) }
    }

    #[test]
    fn scans_skip_only_ranges_that_were_empty_at_their_revision() {
        let summaries = RwLock::new(summaries([0, 1, 1, 0, 1, 0]));
        let spans = |reverse, since| {
            let mut found = Vec::new();
            let add = |span: &KeyBounds| {
                found.push(span.clone());
                Ok(true)
            };
            for_each_key_span(&summaries, &bounds("a", "ee"), reverse, since, add).expect("no failure");
            found
        };
        assert_eq!(spans(false, 10), [bounds("b", "d"), bounds("e", "ee")]);
        assert_eq!(spans(true, 10), [bounds("e", "ee"), bounds("b", "d")]);
        assert_eq!(spans(false, 9), [bounds("a", "ee")]);
    }

    #[test]
    fn a_count_scans_only_the_edges() {
        let summaries = summaries([1, 2, 4, 8, 16, 32]);
        let measure = |lower, upper| {
            let (size, edges) = summaries.measure(&bounds(lower, upper));
            (size, Vec::from_iter(edges.into_iter().map(|edge| edge.part)))
        };
        assert_eq!(measure("", ""), (Size { keys: 63, bytes: 63 }, vec![]));
        assert_eq!(
            measure("bb", "ee"),
            (Size { keys: 12, bytes: 12 }, vec![bounds("bb", "c"), bounds("e", "ee")])
        );
        assert_eq!(measure("e", "b"), (Size::default(), vec![]));
    }

    #[test]
    fn ranges_are_merged_once_their_tombstones_are_gone() {
        let mut summaries = summaries([0, 1, 0, 99, 0, 0]);
        summaries.merge(10);
        assert_eq!(summaries.ranges.len(), 6);
        summaries.merge(11);
        assert!(summaries.ranges.keys().eq(["", "d", "e"]));
        let removed = summaries.take_unsaved().into_iter().filter(|(_, summary)| summary.is_none());
        assert!(removed.map(|(start, _)| start).eq(["b", "c", "f"]));
    }
}
