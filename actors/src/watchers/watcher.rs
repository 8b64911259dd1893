//! One watcher: what it wants, and how far it has come.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::task::Waker;

use vaultdb_kv::limits::KEY_BYTES_MAX;
use vaultdb_kv::{failpoint, Interest, Key, KeyBounds, KeyEvent, KeySet, ReadError, Revision};
use vaultdb_storage::{History, ReadFailure};

use super::block::{Block, Recent, WatchEvent, WatchEvents};
use super::large_revision::LargeRevision;

/// An answer ends with the revision that reaches this size. Small, because a client that stops reading keeps one in memory.
const ANSWER_BYTES_MAX: usize = 16 << 10;

/// Never used again.
pub(crate) type WatcherId = u64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchRequest {
    pub keys: KeySet,
    /// The first revision, which may be a future one. `None`: after all writes that have been acknowledged.
    pub start: Option<Revision>,
    /// Whether events need [`KeyEvent::before`].
    pub with_before: bool,
    pub sets: bool,
    pub deletes: bool,
}

impl WatchRequest {
    /// For all events, without old values.
    pub fn new(keys: KeySet, start: Option<Revision>) -> Self {
        Self { keys, start, with_before: false, sets: true, deletes: true }
    }

    fn interest(&self, key: &[u8], is_set: bool) -> Interest {
        let wants_kind = if is_set { self.sets } else { self.deletes };
        match (wants_kind && self.keys.contains(key), self.with_before) {
            (false, _) => Interest::None,
            (true, false) => Interest::Event,
            (true, true) => Interest::EventAndBefore,
        }
    }

    fn wants(&self, event: &KeyEvent) -> bool {
        self.interest(event.key.as_bytes(), event.after.is_some()) != Interest::None
    }
}

/// The events of a large revision that one watcher has not got yet.
#[derive(Clone)]
pub(crate) struct Unread {
    pub id: WatcherId,
    pub request: WatchRequest,
    pub revision: Revision,
    pub indexes: Range<u32>,
}

impl Unread {
    /// Until `visit` returns `false`. Returns the first index that was not passed.
    pub fn visit(
        &self,
        history: &History<'_>,
        visit: impl FnMut(KeyEvent) -> bool,
    ) -> Result<u32, ReadFailure> {
        let interest = |key: &[u8], is_set| self.request.interest(key, is_set);
        history.visit_events(self.revision, self.indexes.clone(), interest, visit)
    }
}

pub(super) struct Watcher {
    pub request: WatchRequest,
    /// The first revision that was not yielded.
    pub next: Revision,
    /// The first revision that was applied after the watcher was added. [`Recent`] may lack its earlier events.
    pub joined: Revision,
    /// Its keys did not change from this revision up to `changed_at`, or else up to the end of [`Recent`].
    pub quiet_from: Revision,
    pub changed_at: Option<Revision>,
    /// From a catch-up read. Weak, so that a watcher that is not read holds no events.
    pub offered: Weak<Block>,
    /// Set while it reads a revision in parts. Stays until the next poll, because the last part may be put back.
    pub large: Option<Box<LargeRevision>>,
    pub error: Option<ReadError>,
    pub waker: Option<Waker>,
}

impl Watcher {
    pub fn new(request: WatchRequest, joined: Revision) -> Self {
        Self {
            next: request.start.unwrap_or(joined).max(1),
            request: WatchRequest { keys: small_copy(&request.keys), ..request },
            joined,
            quiet_from: joined,
            changed_at: None,
            offered: Weak::new(),
            large: None,
            error: None,
            waker: None,
        }
    }

    pub fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// The cursor, moved over the revisions that are known not to change its keys.
    pub fn after_quiet(&self, recent: &Recent) -> Revision {
        let quiet = self.quiet_from..self.changed_at.unwrap_or(recent.revisions.end);
        if quiet.contains(&self.next) {
            quiet.end
        } else {
            self.next
        }
    }

    /// Whether its next events have to be read from the history.
    pub fn lags(&self, recent: &Recent) -> bool {
        self.next < self.joined.max(recent.revisions.start)
    }

    /// The next events up to revision `last` that are in memory.
    pub fn take(&mut self, recent: &Recent, last: Revision) -> WatchEvents {
        self.large.take_if(|large| large.revision != self.next);
        if let Some(large) = &mut self.large {
            let part = if large.revision <= last { large.take() } else { Vec::new() };
            self.next += u64::from(large.unread.is_empty());
            return part;
        }
        if let Some(block) = self.offered.upgrade().filter(|block| block.revisions.contains(&self.next)) {
            let events = self.select(block.events_from(self.next).iter(), block.revisions.end, last);
            if !events.is_empty() {
                return events;
            }
        }
        self.next = self.after_quiet(recent);
        if self.lags(recent) {
            return Vec::new();
        }
        self.select(recent.events_from(self.next), recent.revisions.end, last)
    }

    /// `events` has all of its events from the cursor up to, but without, revision `end`.
    fn select<'a>(
        &mut self,
        events: impl Iterator<Item = &'a Arc<WatchEvent>>,
        mut end: Revision,
        mut last: Revision,
    ) -> WatchEvents {
        let (mut answer, mut bytes) = (Vec::new(), 0);
        for event in events {
            if event.revision > last {
                end = event.revision;
                break;
            }
            if self.request.wants(event) {
                answer.push(event.clone());
                bytes += event.bytes();
                if bytes >= ANSWER_BYTES_MAX {
                    last = event.revision;
                }
            }
        }
        self.next = if failpoint::is_on("watch-goes-back") { end } else { self.next.max(end) };
        answer
    }
}

/// The same keys, without the buffer of their request, and without the part of a bound that no key is long enough to reach.
fn small_copy(keys: &KeySet) -> KeySet {
    let copy = |bytes: &[u8]| bytes[..bytes.len().min(KEY_BYTES_MAX + 1)].to_vec();
    match keys {
        KeySet::One(key) => KeySet::One(Key::new(copy(key.as_bytes())).expect("the copy of a key")),
        KeySet::Range(KeyBounds { lower, upper }) => {
            KeySet::Range(KeyBounds { lower: copy(lower), upper: upper.as_deref().map(copy) })
        }
    }
}
