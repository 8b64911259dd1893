//! A revision whose events do not fit into memory. Each watcher that wants some gets them in parts, at its own pace (ADR 29).

use std::ops::Range;
use std::sync::{Arc, Weak};

use vaultdb_kv::Revision;
use vaultdb_storage::HistoryPin;

use super::block::{Block, WatchEvents};

/// The indexes from the first to the last event of a set of keys in one revision.
#[derive(Default)]
pub(super) struct Spans {
    sets: Option<Range<u32>>,
    deletes: Option<Range<u32>>,
}

impl Spans {
    /// Indexes come in ascending order.
    pub fn add(&mut self, index: u32, is_set: bool) {
        let span = if is_set { &mut self.sets } else { &mut self.deletes };
        span.get_or_insert(index..index).end = index + 1;
    }

    /// It ends with a wanted event, so a reader knows which one is the last.
    pub fn of(&self, sets: bool, deletes: bool) -> Option<Range<u32>> {
        let wanted = self.sets.iter().filter(|_| sets).chain(self.deletes.iter().filter(|_| deletes));
        wanted.cloned().reduce(|one, other| one.start.min(other.start)..one.end.max(other.end))
    }
}

/// The position of one watcher in such a revision.
pub(super) struct LargeRevision {
    pub revision: Revision,
    /// The indexes that were not yielded.
    pub unread: Range<u32>,
    first: u32,
    /// The latest part, and its indexes. Weak, so that a watcher that is not read holds no events.
    part: Option<(Weak<Block>, Range<u32>)>,
    /// Whether the actor has been asked for the next part.
    pub is_requested: bool,
    _pin: Arc<HistoryPin>,
}

impl LargeRevision {
    pub fn new(revision: Revision, indexes: Range<u32>, pin: Arc<HistoryPin>) -> Self {
        Self { revision, first: indexes.start, unread: indexes, part: None, is_requested: false, _pin: pin }
    }

    /// Whether some of the events have been yielded, but not all.
    pub fn is_unfinished(&self) -> bool {
        self.unread.start > self.first && !self.unread.is_empty()
    }

    pub fn offer(&mut self, part: &Arc<Block>, indexes: Range<u32>) {
        (self.part, self.is_requested) = (Some((Arc::downgrade(part), indexes)), false);
    }

    /// The next part; none if it is not in memory.
    pub fn take(&mut self) -> WatchEvents {
        let offered = self.part.as_ref().filter(|(_, indexes)| indexes.start == self.unread.start);
        let Some((part, end)) = offered.and_then(|(part, indexes)| Some((part.upgrade()?, indexes.end)))
        else {
            return Vec::new();
        };
        self.unread.start = end;
        part.events_from(self.revision).to_vec()
    }

    /// Undoes the last [`LargeRevision::take`].
    pub fn put_back(&mut self) {
        if let Some((_, indexes)) = &self.part {
            self.unread.start = indexes.start;
        }
    }
}
