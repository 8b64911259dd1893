//! The watchers of one worker, and what each of them waits for. Does no I/O.
//!
//! Invariant: a write touches only the watchers of its keys that have taken all their earlier events.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::task::{Poll, Waker};

use vaultdb_kv::{Interest, KeyEvent, KeyEvents, ReadError, Refusal, Revision};
use vaultdb_storage::HistoryPin;

use super::block::{Recent, Ring, WatchEvents};
use super::catch_up::{interest, CatchUp, READERS_MAX, STRETCH_REVISIONS};
use super::key_index::KeyIndex;
use super::large_revision::LargeRevision;
use super::watcher::{Unread, WatchRequest, Watcher, WatcherId};

/// So many watchers of one event are a crowd.
const CROWD_WATCHERS_MIN: usize = 32;
const KNOWN: &str = "an id is removed everywhere together with its watcher";

pub(crate) struct Table {
    /// Half of it is for `recent`, a quarter for `offered`, and the rest for reads.
    bytes_max: usize,
    last_id: WatcherId,
    watchers: HashMap<WatcherId, Watcher>,
    index: KeyIndex<Group>,
    recent: Recent,
    /// Keeps the blocks of catch-up reads alive.
    offered: Ring,
    /// Wait for a catch-up read at their cursors.
    lagging: BTreeSet<(Revision, WatcherId)>,
    /// Wait for a revision, even if it has no events for them.
    awaiting_progress: BTreeSet<WatcherId>,
    /// Have new events, which many others want as well, and have not been woken yet.
    crowd: BTreeSet<WatcherId>,
    /// The revisions with events for a crowd since the last one was woken.
    crowd_revisions: usize,
    /// Wait for the next part of a large revision. The first one stays until it has the part. May have ids that were removed.
    awaiting_part: VecDeque<WatcherId>,
}

/// The watchers with the same keys.
#[derive(Default)]
struct Group {
    watchers: usize,
    with_before: usize,
    /// Those without [`Watcher::changed_at`].
    quiet: BTreeSet<WatcherId>,
    /// The latest large revision that has changed one of the keys.
    changed_by_large: Revision,
}

/// Called by watches.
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

    /// `current` must be read while the table is locked, so that all reads of later revisions know the watcher.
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
        if self.watchers.is_empty() {
            *self = Self { last_id: self.last_id, ..Self::new(self.bytes_max) };
        }
    }

    /// The next events up to revision `last`; none if there are no more.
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
        // Other watchers may have encoded events since.
        self.recent.trim();
        self.offered.trim();
        let events = watcher.take(&self.recent, last);
        let unread = self.recent.revisions.end.max(watcher.joined);
        if watcher.next >= unread && watcher.changed_at.take().is_some() {
            watcher.quiet_from = unread;
            self.index.entry(&watcher.request.keys).quiet.insert(id);
        }
        if !events.is_empty() || watcher.next > last {
            return Poll::Ready(Ok(events));
        }
        if let Some(large) = &mut watcher.large {
            if !std::mem::replace(&mut large.is_requested, true) {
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

    /// `None` between two parts of a revision.
    pub fn progress(&self, id: WatcherId) -> Option<Revision> {
        let watcher = self.watchers.get(&id).expect(KNOWN);
        let is_unfinished = watcher.large.as_ref().is_some_and(|large| large.is_unfinished());
        (!is_unfinished).then(|| watcher.after_quiet(&self.recent) - 1)
    }

    /// `None` unless the watcher reads a revision in parts.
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

/// Called by the actor.
impl Table {
    /// The first of the new revisions that was not read. `None` without watchers.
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
        crowd.iter().for_each(|id| self.watchers.get_mut(id).expect(KNOWN).wake());
        (!crowd.is_empty()).then_some(revisions)
    }

    /// Leaves the revisions up to `current` to catch-up reads, which find out for each watcher whether it can go on.
    pub(super) fn skip(&mut self, current: Revision) {
        self.skip_for(current, |_| true);
    }

    /// Called for each event of the first unread revision, if that is too large.
    pub(super) fn survey(&mut self, revision: Revision, key: &[u8]) {
        self.index.containing(key).for_each(|group| group.changed_by_large = revision);
    }

    /// Called after the survey. The watchers of other keys pass the revision.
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

    /// A read for the watchers that lag most, or for those that lag least.
    pub(super) fn plan_catch_up(&self, for_oldest: bool) -> Option<CatchUp> {
        let (newest, _) = self.lagging.last()?;
        let lowest = if for_oldest { 0 } else { newest.saturating_sub(STRETCH_REVISIONS / 2) };
        let (from, _) = *self.lagging.range((lowest, 0)..).next()?;
        let mut catch_up = CatchUp::new(from);
        for (_, id) in self.lagging.range((from, 0)..(from + STRETCH_REVISIONS, 0)).take(READERS_MAX) {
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

    /// Called after the survey of its first revision.
    pub(super) fn offer_large(&mut self, catch_up: &mut CatchUp, pin: HistoryPin) {
        let (revision, pin) = (catch_up.from, Arc::new(pin));
        self.advance(&take(&mut catch_up.readers), revision + 1, |_, watcher| {
            let span = catch_up.span(&watcher.request);
            watcher.large = span.map(|indexes| LargeRevision::new(revision, indexes, pin.clone()).into());
            watcher.large.is_some()
        });
    }

    /// `offer` returns whether a reader has events before revision `end`. The others move on without being woken.
    fn advance(
        &mut self,
        readers: &[(Revision, WatcherId)],
        end: Revision,
        mut offer: impl FnMut(WatcherId, &mut Watcher) -> bool,
    ) {
        for &(next, id) in readers {
            if next >= end || !self.lagging.remove(&(next, id)) {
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

    /// For the watcher that has waited longest.
    pub(super) fn plan_part(&mut self) -> Option<Unread> {
        loop {
            if let Some(unread) = self.unread_parts(*self.awaiting_part.front()?) {
                return Some(unread);
            }
            self.awaiting_part.pop_front();
        }
    }

    /// `read` has the events, and the first index after them.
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
