//! Tracks the watchers of one worker, and what each of them waits for. The table does no I/O.
//!
//! Invariant: a write touches only the watchers of its keys that have taken all their earlier events.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::task::{Poll, Waker};

use vaultdb_kv::{Interest, KeyEvent, KeyEvents, ReadError, Refusal, Revision};
use vaultdb_storage::HistoryPin;

use super::block::{Recent, Ring, WatchEvents};
use super::catch_up::{interest, CatchUp, CATCH_UP_REVISIONS, READERS_MAX};
use super::key_index::KeyIndex;
use super::large_revision::LargeRevision;
use super::watcher::{Unread, WatchRequest, Watcher, WatcherId};

/// This many watchers of one event are a crowd.
const CROWD_WATCHERS_MIN: usize = 32;
const KNOWN: &str = "an id is removed everywhere together with its watcher";

pub(crate) struct Table {
    /// The memory for events. Half of it is for `recent`, a quarter for `offered`, and the rest for reads.
    bytes_max: usize,
    last_id: WatcherId,
    watchers: HashMap<WatcherId, Watcher>,
    index: KeyIndex<Group>,
    recent: Recent,
    /// Keeps the blocks of catch-up reads alive.
    offered: Ring,
    /// The watchers that wait for a catch-up read, each with its cursor.
    lagging: BTreeSet<(Revision, WatcherId)>,
    /// The watchers that wait for a revision, even if it has no events for them.
    awaiting_progress: BTreeSet<WatcherId>,
    /// The watchers that have new events which many others want as well, and have not been woken yet.
    crowd: BTreeSet<WatcherId>,
    /// The number of revisions with events for a crowd since the last crowd was woken.
    crowd_revisions: usize,
    /// The watchers that wait for the next part of a large revision. The first one stays until it has its part. The queue may have ids of
    /// watchers that were removed.
    awaiting_part: VecDeque<WatcherId>,
}

/// The watchers with the same keys.
#[derive(Default)]
struct Group {
    watchers: usize,
    with_before: usize,
    /// The watchers without [`Watcher::changed_at`]. Only they must be woken for a new event.
    quiet: BTreeSet<WatcherId>,
    /// The latest large revision that has changed one of the keys.
    changed_by_large: Revision,
}

/// Watches call these methods.
impl Table {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            last_id: 0,
            watchers: HashMap::new(),
            index: KeyIndex::default(),
            recent: Recent::new(bytes_max / 2),
            offered: Ring::new(bytes_max / 4),
            lagging: BTreeSet::new(),
            awaiting_progress: BTreeSet::new(),
            crowd: BTreeSet::new(),
            crowd_revisions: 0,
            awaiting_part: VecDeque::new(),
        }
    }

    /// Adds a watcher. `current` must be read while the table is locked, so that all reads of later revisions know the watcher.
    pub fn add(&mut self, request: WatchRequest, current: Revision) -> WatcherId {
        let watcher = Watcher::new(request, current + 1);
        if self.watchers.is_empty() {
            self.recent.restart_at(watcher.joined);
        }
        self.last_id += 1;
        let group = self.index.entry(&watcher.request.keys);
        group.watchers += 1;
        group.with_before += usize::from(watcher.request.with_before);
        group.quiet.insert(self.last_id);
        self.watchers.insert(self.last_id, watcher);
        self.last_id
    }

    pub fn remove(&mut self, id: WatcherId) {
        let Watcher { request, next, .. } = self.watchers.remove(&id).expect(KNOWN);
        self.lagging.remove(&(next, id));
        self.awaiting_progress.remove(&id);
        self.crowd.remove(&id);
        let group = self.index.entry(&request.keys);
        group.watchers -= 1;
        group.with_before -= usize::from(request.with_before);
        group.quiet.remove(&id);
        if group.watchers == 0 {
            self.index.remove(&request.keys);
        }
        // Without watchers, the table frees all its memory.
        if self.watchers.is_empty() {
            *self = Self { last_id: self.last_id, ..Self::new(self.bytes_max) };
        }
    }

    /// Returns the next events up to revision `last`. The result is empty if there are no more.
    pub fn poll(
        &mut self,
        id: WatcherId,
        last: Revision,
        waker: &Waker,
    ) -> Poll<Result<WatchEvents, ReadError>> {
        let watcher = self.watchers.get_mut(&id).expect(KNOWN);
        if let Some(error) = &watcher.error {
            return Poll::Ready(Err(error.clone()));
        }
        self.lagging.remove(&(watcher.next, id));
        // Other watchers may have encoded events since the last trim, which makes the blocks larger.
        self.recent.trim();
        self.offered.trim();
        let events = watcher.take(&self.recent, last);
        let unread = self.recent.revisions.end.max(watcher.joined);
        // A watcher that has taken all its events becomes quiet again, so that the next event of its keys wakes it.
        if watcher.next >= unread && watcher.changed_at.is_some() {
            watcher.changed_at = None;
            watcher.quiet_from = unread;
            self.index.entry(&watcher.request.keys).quiet.insert(id);
        }
        if !events.is_empty() || watcher.next > last {
            return Poll::Ready(Ok(events));
        }
        if let Some(large) = &mut watcher.large {
            if !large.is_requested {
                large.is_requested = true;
                self.awaiting_part.push_back(id);
            }
        } else if watcher.lags(&self.recent) {
            self.lagging.insert((watcher.next, id));
        }
        if last < Revision::MAX {
            self.awaiting_progress.insert(id);
        }
        watcher.waker = Some(waker.clone());
        Poll::Pending
    }

    pub fn rewind(&mut self, id: WatcherId, to: Revision) {
        let watcher = self.watchers.get_mut(&id).expect(KNOWN);
        self.lagging.remove(&(watcher.next, id));
        watcher.next = to;
        if let Some(large) = &mut watcher.large {
            large.put_back();
        }
    }

    /// Returns the revision up to which the watcher has all its events, or `None` between two parts of a revision.
    pub fn progress(&self, id: WatcherId) -> Option<Revision> {
        let watcher = self.watchers.get(&id).expect(KNOWN);
        let is_unfinished = watcher.large.as_ref().is_some_and(|large| large.is_unfinished());
        (!is_unfinished).then(|| watcher.after_quiet(&self.recent) - 1)
    }

    /// Returns what the watcher has yet to read of a large revision, or `None` if it is not within one.
    pub fn unread_parts(&self, id: WatcherId) -> Option<Unread> {
        let watcher = self.watchers.get(&id)?;
        let LargeRevision { revision, unread, .. } = watcher.large.as_deref()?;
        Some(Unread { id, request: watcher.request.clone(), revision: *revision, indexes: unread.clone() })
    }

    pub fn lags(&self, id: WatcherId) -> bool {
        let watcher = self.watchers.get(&id).expect(KNOWN);
        watcher.after_quiet(&self.recent) < watcher.joined.max(self.recent.revisions.start)
    }

    pub fn has_lagging(&self) -> bool {
        !self.lagging.is_empty()
    }

    pub fn awaits_part(&self) -> bool {
        !self.awaiting_part.is_empty()
    }
}

/// The actor calls these methods.
impl Table {
    /// Returns the first new revision that has not been read, or `None` without watchers.
    pub(super) fn unread(&self) -> Option<Revision> {
        (!self.watchers.is_empty()).then_some(self.recent.revisions.end)
    }

    pub(super) fn interest(&mut self, key: &[u8]) -> Interest {
        interest(self.index.containing(key).map(|group| group.with_before > 0))
    }

    /// Adds the events from [`Table::unread`] on, and wakes their watchers. Those of a crowd wait for [`Table::wake_crowd`].
    pub(super) fn publish(&mut self, read: KeyEvents) {
        let mut changed = Vec::new();
        let mut counted = None;
        for event in &read.events {
            let mut watchers = 0;
            for group in self.index.containing(event.key.as_bytes()) {
                watchers += group.watchers;
                changed.extend(take(&mut group.quiet));
            }
            let is_for_crowd = watchers >= CROWD_WATCHERS_MIN;
            if is_for_crowd && counted != Some(event.revision) {
                counted = Some(event.revision);
                self.crowd_revisions += 1;
            }
            for id in changed.drain(..) {
                let watcher = self.watchers.get_mut(&id).expect(KNOWN);
                watcher.changed_at = Some(event.revision);
                if is_for_crowd {
                    self.crowd.insert(id);
                } else {
                    watcher.wake();
                }
            }
        }
        self.recent.push(read);
        for id in take(&mut self.awaiting_progress) {
            self.watchers.get_mut(&id).expect(KNOWN).wake();
        }
    }

    pub(super) fn has_crowd(&self) -> bool {
        !self.crowd.is_empty()
    }

    /// Returns how many revisions have gathered for the crowd, or `None` if no watcher was waiting.
    pub(super) fn wake_crowd(&mut self) -> Option<usize> {
        let crowd = take(&mut self.crowd);
        let revisions = take(&mut self.crowd_revisions);
        for id in &crowd {
            self.watchers.get_mut(id).expect(KNOWN).wake();
        }
        (!crowd.is_empty()).then_some(revisions)
    }

    /// Leaves the revisions up to `current` to catch-up reads, which find out for each watcher whether it can go on.
    pub(super) fn skip(&mut self, current: Revision) {
        self.skip_for(current, |_| true);
    }

    /// Notes one event of the first unread revision, if that is too large.
    pub(super) fn note_large_event(&mut self, revision: Revision, key: &[u8]) {
        for group in self.index.containing(key) {
            group.changed_by_large = revision;
        }
    }

    /// Leaves a large revision to catch-up reads, once all its events were noted. The watchers of other keys pass the revision.
    pub(super) fn skip_large(&mut self, revision: Revision) {
        self.skip_for(revision, |group| group.changed_by_large == revision);
    }

    fn skip_for(&mut self, last: Revision, may_have_changed: impl Fn(&Group) -> bool) {
        for (id, watcher) in &mut self.watchers {
            let group = self.index.entry(&watcher.request.keys);
            if may_have_changed(group) {
                group.quiet.remove(id);
                watcher.changed_at.get_or_insert(self.recent.revisions.end);
            }
            watcher.wake();
        }
        self.recent.restart_at(last + 1);
    }

    /// Plans a read for the watchers that lag most, or for those that lag least.
    pub(super) fn plan_catch_up(&self, for_oldest: bool) -> Option<CatchUp> {
        let (newest, _) = self.lagging.last()?;
        let lowest = if for_oldest { 0 } else { newest.saturating_sub(CATCH_UP_REVISIONS / 2) };
        let (from, _) = *self.lagging.range((lowest, 0)..).next()?;
        let mut catch_up = CatchUp::new(from);
        for (_, id) in self.lagging.range((from, 0)..(from + CATCH_UP_REVISIONS, 0)).take(READERS_MAX) {
            catch_up.add(*id, self.watchers.get(id).expect(KNOWN));
        }
        Some(catch_up)
    }

    pub(super) fn offer(&mut self, catch_up: &mut CatchUp, mut read: KeyEvents) {
        let receivers = catch_up.distribute(&mut read);
        let block = self.offered.push(catch_up.from..read.next, read.events, false);
        self.offered.trim();
        self.advance(&catch_up.readers, read.next, |id, watcher| {
            let has_events = receivers.binary_search(&id).is_ok();
            if has_events {
                watcher.offered = Arc::downgrade(&block);
            }
            has_events
        });
    }

    /// Lets the readers of a catch-up read its first revision in parts. All events of that revision must have been noted.
    pub(super) fn offer_large(&mut self, catch_up: &mut CatchUp, pin: HistoryPin) {
        let revision = catch_up.from;
        let pin = Arc::new(pin);
        self.advance(&take(&mut catch_up.readers), revision + 1, |_, watcher| {
            let span = catch_up.span(&watcher.request);
            watcher.large = span.map(|indexes| LargeRevision::new(revision, indexes, pin.clone()).into());
            watcher.large.is_some()
        });
    }

    /// Passes the result of a catch-up read to its readers.
    ///
    /// `offer` returns whether a reader has events before revision `end`. A reader without events moves on to `end`, and is not woken while
    /// it still lags.
    fn advance(
        &mut self,
        readers: &[(Revision, WatcherId)],
        end: Revision,
        mut offer: impl FnMut(WatcherId, &mut Watcher) -> bool,
    ) {
        for &(next, id) in readers {
            if next >= end {
                continue;
            }
            // The watcher may have left or moved on during the read.
            let was_waiting = self.lagging.remove(&(next, id));
            if !was_waiting {
                continue;
            }
            let watcher = self.watchers.get_mut(&id).expect(KNOWN);
            if !offer(id, watcher) {
                watcher.next = end;
                watcher.next = watcher.after_quiet(&self.recent);
                if watcher.lags(&self.recent) && !self.awaiting_progress.contains(&id) {
                    self.lagging.insert((watcher.next, id));
                    continue;
                }
            }
            watcher.wake();
        }
    }

    /// Plans the next part for the watcher that has waited longest.
    pub(super) fn plan_part(&mut self) -> Option<Unread> {
        loop {
            if let Some(unread) = self.unread_parts(*self.awaiting_part.front()?) {
                return Some(unread);
            }
            self.awaiting_part.pop_front();
        }
    }

    /// Passes a part to its watcher. `read` has the events, and the first index after them.
    pub(super) fn offer_part(&mut self, planned: &Unread, read: Result<(Vec<KeyEvent>, u32), ReadError>) {
        let Unread { id, revision, indexes, .. } = planned;
        let Some(watcher) = self.watchers.get_mut(id) else { return };
        self.awaiting_part.pop_front();
        match (read, &mut watcher.large) {
            (Ok((events, end)), Some(large)) => {
                let part = self.offered.push(*revision..revision + 1, events, end < indexes.end);
                large.offer(&part, indexes.start..end);
                self.offered.trim();
            }
            (read, _) => watcher.error = read.err(),
        }
        watcher.wake();
    }

    /// Ends the readers that cannot get past the error.
    pub(super) fn fail(&mut self, catch_up: &CatchUp, error: &ReadError) {
        let readable = match error {
            ReadError::Refused(Refusal::Compacted { oldest }) => (catch_up.from + 1).max(*oldest),
            _ => Revision::MAX,
        };
        for &(next, id) in &catch_up.readers {
            if next < readable && self.lagging.remove(&(next, id)) {
                let watcher = self.watchers.get_mut(&id).expect(KNOWN);
                watcher.error = Some(error.clone());
                watcher.wake();
            }
        }
    }
}
