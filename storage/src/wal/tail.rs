//! The log in memory, as its callers see it: ahead of the disk by the pending operations.
//!
//! Keeps the newest entries decoded: all that are not durable yet, and as many others as the cache may hold. The terms
//! of all entries are known.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use super::log_store::{LogBounds, Payload};
use super::record::LogState;
use super::rules;
use crate::types::LogId;

/// What a decoded entry takes besides its weight: its slot here, and half a dozen small allocations.
const ENTRY_OVERHEAD_BYTES: usize = 384;

pub(crate) struct Tail<P> {
    pub state: LogState,
    /// The first index of each term, for all existing entries.
    terms: VecDeque<TermStart>,
    /// Consecutive entries up to `state.last`.
    cached: VecDeque<CachedEntry<P>>,
    cached_bytes: usize,
}

struct TermStart {
    index: u64,
    term: u64,
}

pub(crate) struct CachedEntry<P> {
    id: LogId,
    payload: P,
    bytes: usize,
    /// Number of the operation that writes it.
    operation: u64,
}

impl<P: Payload> Tail<P> {
    pub(super) fn new(state: LogState) -> Self {
        Self { state, terms: VecDeque::new(), cached: VecDeque::new(), cached_bytes: 0 }
    }

    pub(super) fn bounds(&self) -> LogBounds {
        LogBounds { purged: self.state.purged, last: self.state.last }
    }

    pub(super) fn id_at(&self, index: u64) -> Option<LogId> {
        let (purged, last) = (self.state.purged, self.state.last?);
        if index > last.index || purged.is_some_and(|purged| index <= purged.index) {
            return None;
        }
        let after = self.terms.partition_point(|start| start.index <= index);
        let start = self.terms.get(after.checked_sub(1)?)?;
        Some(LogId { term: start.term, index })
    }

    /// Whether there is anything to remove after `keep`, which must be in the log.
    pub(super) fn check_truncate(&self, keep: Option<LogId>) -> io::Result<bool> {
        let LogState { purged, last, committed, .. } = self.state;
        if keep < committed.max(purged) {
            return Err(rules::refused(format!(
                "cannot truncate after {keep:?}: committed {committed:?}, purged {purged:?}"
            )));
        }
        let Some(keep) = keep else { return Ok(last.is_some()) };
        if last.is_none_or(|last| keep.index >= last.index) {
            return Ok(false);
        }
        let found = self.id_at(keep.index);
        if found != Some(keep) && purged != Some(keep) {
            return Err(rules::refused(format!(
                "cannot truncate after {keep:?}: found {found:?} at this index"
            )));
        }
        Ok(true)
    }

    pub(super) fn can_purge(&self, upto: LogId) -> bool {
        self.state.purged.is_none_or(|purged| upto.index > purged.index)
    }

    /// Ignores an id that is not in the log or not later than the saved one: more entries are then replayed after a
    /// restart, which is harmless.
    pub(super) fn save_committed(&mut self, committed: Option<LogId>) {
        let Some(next) = committed.filter(|next| Some(*next) > self.state.committed) else { return };
        if self.state.purged == committed || self.id_at(next.index) == committed {
            self.state.committed = committed;
        }
    }

    /// The part of `range` for which entries exist.
    pub(super) fn clamp(&self, range: Range<u64>) -> Range<u64> {
        let (Some(last), Some(first)) = (self.state.last, self.terms.front()) else { return 0..0 };
        let first = self.state.purged.map_or(first.index, |purged| first.index.max(purged.index + 1));
        range.start.max(first)..range.end.min(last.index + 1)
    }

    /// Adds the next entry, which the operation with this number writes.
    pub(super) fn push(&mut self, id: LogId, payload: P, operation: u64) {
        assert!(
            self.cached.back().is_none_or(|last| last.id.index + 1 == id.index),
            "the cache of the log has a gap"
        );
        if self.terms.back().is_none_or(|start| start.term != id.term) {
            self.terms.push_back(TermStart { index: id.index, term: id.term });
        }
        self.state.last = Some(id);
        let bytes = payload.weight();
        self.cached_bytes += bytes;
        self.cached.push_back(CachedEntry { id, payload, bytes, operation });
    }

    pub(super) fn truncate_after(&mut self, keep: Option<LogId>) {
        let end = keep.map_or(0, |keep| keep.index + 1);
        while self.cached.back().is_some_and(|entry| entry.id.index >= end) {
            self.cached_bytes -= self.cached.pop_back().map_or(0, |entry| entry.bytes);
        }
        while self.terms.back().is_some_and(|start| start.index >= end) {
            self.terms.pop_back();
        }
        self.state.last = keep;
    }

    /// Returns the entries removed from the cache, since dropping them may take long.
    pub(super) fn purge(&mut self, upto: LogId) -> VecDeque<CachedEntry<P>> {
        let count = self.cached.partition_point(|entry| entry.id.index <= upto.index);
        let kept = self.cached.split_off(count);
        let purged = std::mem::replace(&mut self.cached, kept);
        self.cached_bytes -= purged.iter().map(|entry| entry.bytes).sum::<usize>();
        while self.terms.get(1).is_some_and(|next| next.index <= upto.index + 1) {
            self.terms.pop_front();
        }
        self.state.purge(upto);
        if self.state.last == Some(upto) {
            self.terms.clear();
        }
        purged
    }

    /// Moves up to `count_max` of the oldest entries to `evicted` while the cache exceeds `bytes_max`, but only durable
    /// ones: those that were written by an operation below `durable_end`.
    pub(super) fn evict(
        &mut self,
        bytes_max: usize,
        durable_end: u64,
        count_max: usize,
        evicted: &mut Vec<CachedEntry<P>>,
    ) {
        for _ in 0..count_max {
            let is_durable = self.cached.front().is_some_and(|entry| entry.operation < durable_end);
            if self.cached_bytes + self.cached.len() * ENTRY_OVERHEAD_BYTES <= bytes_max || !is_durable {
                return;
            }
            let entry = self.cached.pop_front().expect("there is a first one");
            self.cached_bytes -= entry.bytes;
            evicted.push(entry);
        }
    }

    pub(super) fn cached_from(&self) -> Option<u64> {
        self.cached.front().map(|entry| entry.id.index)
    }

    /// Index and weight of each cached entry, the newest first.
    pub(super) fn cached_sizes(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.cached.iter().rev().map(|entry| (entry.id.index, entry.bytes as u64))
    }

    /// Copies entries of `range` from the first cached one on, until their weight reaches `bytes_max`.
    pub(crate) fn copy(&self, range: Range<u64>, bytes_max: usize, into: &mut Vec<(LogId, P)>) {
        let Some(from) = self.cached_from() else { return };
        let skipped = usize::try_from(range.start.saturating_sub(from)).unwrap_or(usize::MAX);
        let mut bytes = 0;
        for entry in self.cached.iter().skip(skipped) {
            if entry.id.index >= range.end {
                return;
            }
            into.push((entry.id, entry.payload.clone()));
            bytes += entry.bytes;
            if bytes >= bytes_max {
                return;
            }
        }
    }
}
