//! The watchers of one worker, and what each of them waits for. Does no I/O.
//!
//! Invariant: a write touches only the watchers of its keys that have taken all their earlier events.

use std::collections::{BTreeSet, HashMap};
use std::mem::take;
use std::sync::Arc;
use std::task::{Poll, Waker};

use vaultdb_kv::{Interest, KeyEvents, ReadError, Refusal, Revision};

use super::block::{Block, Recent, Ring, WatchEvents};
use super::catch_up::{interest, CatchUp, READERS_MAX, STRETCH_REVISIONS};
use super::key_index::KeyIndex;
use super::watcher::{WatchRequest, Watcher, WatcherId};

const KNOWN: &str = "an id is removed everywhere together with its watcher";

#[derive(Default)]
pub(crate) struct Table {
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
}

/// The watchers with the same keys.
#[derive(Default)]
struct Group {
    watchers: usize,
    with_before: usize,
    /// Those without [`Watcher::changed_at`].
    quiet: BTreeSet<WatcherId>,
}

/// Called by watches.
impl Table {
    /// `current` must be read while the table is locked, so that all reads of later revisions know the watcher.
    pub fn add(&mut self, request: WatchRequest, current: Revision) -> WatcherId {
        let watcher = Watcher::new(request, current + 1);
        if self.watchers.is_empty() {
            self.recent = Recent::starting_at(watcher.joined);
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
        let group = self.index.entry(&request.keys);
        group.watchers -= 1;
        group.with_before -= usize::from(request.with_before);
        group.quiet.remove(&id);
        if group.watchers == 0 {
            self.index.remove(&request.keys);
        }
        if self.watchers.is_empty() {
            *self = Self { last_id: self.last_id, ..Self::default() };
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
        let events = watcher.take(&self.recent, last);
        let unread = self.recent.revisions.end.max(watcher.joined);
        if watcher.next >= unread && watcher.changed_at.take().is_some() {
            watcher.quiet_from = unread;
            self.index.entry(&watcher.request.keys).quiet.insert(id);
        }
        if !events.is_empty() || watcher.next > last {
            return Poll::Ready(Ok(events));
        }
        if watcher.lags(&self.recent) {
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
    }

    pub fn progress(&self, id: WatcherId) -> Revision {
        self.watchers.get(&id).expect(KNOWN).after_quiet(&self.recent) - 1
    }

    pub fn lags(&self, id: WatcherId) -> bool {
        let watcher = self.watchers.get(&id).expect(KNOWN);
        watcher.after_quiet(&self.recent) < watcher.joined.max(self.recent.revisions.start)
    }

    pub fn has_lagging(&self) -> bool {
        !self.lagging.is_empty()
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

    /// Adds the events from [`Table::unread`] on.
    pub(super) fn publish(&mut self, read: KeyEvents) {
        for event in &read.events {
            for id in self.index.containing(event.key.as_bytes()).flat_map(|group| take(&mut group.quiet)) {
                let watcher = self.watchers.get_mut(&id).expect(KNOWN);
                watcher.changed_at = Some(event.revision);
                watcher.wake();
            }
        }
        self.recent.push(read);
        for id in take(&mut self.awaiting_progress) {
            self.watchers.get_mut(&id).expect(KNOWN).wake();
        }
    }

    /// Leaves the revisions up to `current` to catch-up reads, which find out for each watcher whether it can go on.
    pub(super) fn skip(&mut self, current: Revision) {
        for (id, watcher) in &mut self.watchers {
            self.index.entry(&watcher.request.keys).quiet.remove(id);
            watcher.changed_at.get_or_insert(self.recent.revisions.end);
            watcher.wake();
        }
        self.recent = Recent::starting_at(current + 1);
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

    /// Readers without events in `read` move on without being woken.
    pub(super) fn offer(&mut self, catch_up: &mut CatchUp, mut read: KeyEvents) {
        let receivers = catch_up.distribute(&mut read);
        let block = Block::new(catch_up.from, read);
        for &(next, id) in &catch_up.readers {
            if next >= block.revisions.end || !self.lagging.remove(&(next, id)) {
                continue;
            }
            let watcher = self.watchers.get_mut(&id).expect(KNOWN);
            if receivers.binary_search(&id).is_ok() {
                watcher.offered = Arc::downgrade(&block);
            } else {
                watcher.next = block.revisions.end;
                watcher.next = watcher.after_quiet(&self.recent);
                if watcher.lags(&self.recent) && !self.awaiting_progress.contains(&id) {
                    self.lagging.insert((watcher.next, id));
                    continue;
                }
            }
            watcher.wake();
        }
        self.offered.push(block);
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
