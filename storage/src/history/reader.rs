//! Reads and scans the records that keys had at an earlier position.
//!
//! Invariant: a read that overlaps the removal of the history it needs fails. It never returns a partial result.

use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;
use vaultdb_kv::limits::KEY_BYTES_MAX;
use vaultdb_kv::transaction::ReadPoint;
use vaultdb_kv::{
    Attribution, HistorySpan, Interest, KeyBounds, KeyEvent, KeySet, ListItem, Refusal, Revision, Value,
    Versioned,
};

use super::heads::Heads;
use super::value_batch::ValueBatch;
use crate::engine::interface::{Engine, FindEvent, VisitRecord};
use crate::engine::EngineHandle;
use crate::error::ReadFailure;
use crate::state::record::{Content, Event, Header, Position, Previous, Record};

/// A thread that must not wait may follow this many changes of one key back.
const QUICK_STEPS_MAX: u64 = 16;
/// Scanning this many events costs about as much as looking up one.
const EVENTS_PER_STEP: u64 = 32;
const COUNTS_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("not zero");

/// The state that all readers of one engine share.
pub(crate) struct ReaderState {
    /// The cleanup has touched nothing from this revision on, apart from the values that this revision has replaced. It trails the
    /// compaction revision, so that reads in progress finish.
    pub(crate) intact_from: AtomicU64,
    /// See [`FollowState::copied_at`](vaultdb_kv::follow::FollowState::copied_at).
    pub(crate) copied_at: AtomicU64,
    pub(crate) counts: PageCounts,
    pub(crate) heads: Heads,
}

impl ReaderState {
    /// Must be called before the engine gets a copy at `revision`. No events lead back from there, so reads of earlier revisions fail.
    pub(crate) fn begin_copy(&self, revision: Revision) {
        self.copied_at.store(revision, Ordering::SeqCst);
        self.intact_from.fetch_max(revision, Ordering::SeqCst);
    }
}

/// An engine that has at least the revisions of `span`.
#[derive(Clone)]
pub(crate) struct Reader {
    pub(crate) engine: EngineHandle,
    pub(crate) span: HistorySpan,
    pub(crate) shared: Arc<ReaderState>,
    pub(crate) may_wait: bool,
    /// The progress by which a caller can end a scan. It is `None` while entries are applied, whose result must be the same everywhere.
    pub(crate) progress: Option<Arc<ScanProgress>>,
}

impl Reader {
    pub(crate) fn engine(&self) -> Result<&dyn Engine, ReadFailure> {
        Ok(self.engine.get()?)
    }

    /// Checks that the cleanup has not reached `revision`. Call it after reading the state at that revision, or its events.
    pub(crate) fn check_intact(&self, revision: Revision) -> Result<(), ReadFailure> {
        match revision < self.shared.intact_from.load(Ordering::SeqCst) {
            true => Err(self.compacted()),
            false => Ok(()),
        }
    }

    /// Like [`Reader::check_intact`], for a reader that must not miss an event: the source had some at the revision of a copy.
    pub(crate) fn check_events_intact(&self, revision: Revision) -> Result<(), ReadFailure> {
        match self.shared.copied_at.load(Ordering::SeqCst) {
            copied_at @ 1.. if revision <= copied_at => {
                Err(Refusal::Compacted { oldest: self.span.oldest.max(copied_at + 1) }.into())
            }
            _ => self.check_intact(revision),
        }
    }

    /// The cleanup may remove what the oldest intact revision has replaced after its event was read. That must not end a watch.
    pub(super) fn may_lack_previous(&self, revision: Revision) -> bool {
        revision == self.shared.intact_from.load(Ordering::SeqCst)
    }

    pub(super) fn compacted(&self) -> ReadFailure {
        Refusal::Compacted { oldest: self.span.oldest.max(self.shared.intact_from.load(Ordering::SeqCst)) }
            .into()
    }

    pub(crate) fn check_may_wait(&self) -> Result<(), ReadFailure> {
        self.may_wait.then_some(()).ok_or(ReadFailure::NeedsDisk)
    }

    /// Counts one step of a read whose length has no limit, and fails if the caller has stopped the read.
    pub(crate) fn advance(&self) -> Result<(), ReadFailure> {
        self.progress.as_ref().map_or(Ok(()), |progress| progress.advance())
    }

    /// Visits the keys that existed at `point`, in order.
    pub(crate) fn scan_records(
        &self,
        keys: &KeySet,
        point: ReadPoint,
        reverse: bool,
        visit: VisitRecord<'_>,
    ) -> Result<(), ReadFailure> {
        if let KeySet::Range(_) = keys {
            self.check_may_wait()?;
        }
        self.scan_few(keys, point, reverse, visit)
    }

    /// Visits the keys that exist at the current revision, in ascending order.
    pub(crate) fn scan_current(&self, keys: &KeySet, visit: VisitRecord<'_>) -> Result<(), ReadFailure> {
        self.scan_records(keys, self.span.current.into(), false, visit)
    }

    /// Like [`Reader::scan_records`], but a reader that must not wait gets a short range, too, if that is in memory.
    pub(crate) fn scan_few(
        &self,
        keys: &KeySet,
        point: ReadPoint,
        reverse: bool,
        visit: VisitRecord<'_>,
    ) -> Result<(), ReadFailure> {
        let end = Position::after(point);
        let revisions = point.revision..=point.revision + u64::from(point.changes > 0);
        let mut lookup = self.lookup()?;
        let visit_latest: VisitRecord<'_> = &mut |key, header, value| {
            if header.position < end {
                return Ok(!header.exists() || visit(key, header, value)?);
            }
            match lookup.record_before(header.position, end)? {
                Some(Record { header, value }) if header.exists() => visit(key, header, value.borrowed()),
                _ => Ok(true),
            }
        };
        match (keys, &self.engine) {
            (KeySet::Range(bounds), EngineHandle::Disk(engine)) if !self.may_wait => {
                engine.scan_in_memory(bounds, reverse, revisions, visit_latest)?
            }
            _ => self.scan_latest(keys, reverse, revisions, visit_latest)?,
        }
        self.check_intact(point.revision)
    }

    /// Visits recent records, tombstones included, from which those at these `revisions` can be found.
    pub(crate) fn scan_latest(
        &self,
        keys: &KeySet,
        reverse: bool,
        revisions: RangeInclusive<Revision>,
        visit: VisitRecord<'_>,
    ) -> Result<(), ReadFailure> {
        match keys {
            KeySet::One(key) => match self.engine()?.record(key.as_bytes(), self.may_wait)? {
                Some(Record { header, value }) => visit(key.as_bytes(), header, value.borrowed()).map(drop),
                None => Ok(()),
            },
            KeySet::Range(bounds) => {
                self.check_may_wait()?;
                self.engine()?.scan_records(bounds, reverse, revisions, &mut |key, header, value| {
                    self.advance()?;
                    visit(key, header, value)
                })
            }
        }
    }

    pub(crate) fn value(&self, header: Header, content: Content<&[u8]>) -> Result<Value, ReadFailure> {
        match content {
            Content::Inline(value) => Ok(Value::copy_from_slice(value)),
            Content::Blob { .. } => self.blob_value(header.position),
        }
    }

    pub(crate) fn blob_value(&self, position: Position) -> Result<Value, ReadFailure> {
        self.engine()?.value(position, self.may_wait)?.ok_or_else(|| self.compacted())
    }

    /// Reads the blobs of a batch, and passes all its keys to `visit`.
    pub(crate) fn drain(
        &self,
        batch: &mut ValueBatch,
        visit: &mut impl FnMut(&ListItem<'_>),
    ) -> Result<(), ReadFailure> {
        let load = |positions: &[Position]| -> Result<Vec<Value>, ReadFailure> {
            self.check_may_wait()?;
            self.engine()?
                .values(positions)?
                .into_iter()
                .map(|value| value.ok_or_else(|| self.compacted()))
                .collect()
        };
        let visit = |item: ListItem<'_>| {
            visit(&item);
            true
        };
        // This visitor never ends the batch early.
        batch.drain(load, visit)?;
        Ok(())
    }

    /// Returns a record with its value, or `None` for a tombstone.
    pub(crate) fn load(&self, Record { header, value }: Record) -> Result<Option<Versioned>, ReadFailure> {
        let value = match value {
            Content::Inline(value) => value,
            blob => self.value(header, blob.borrowed())?,
        };
        Ok(header.exists().then(|| header.with_value(value)))
    }

    /// Returns what is known about the change of a key at a position. The history knows recent changes, and the record of the key
    /// knows its own.
    pub(crate) fn attribution(&self, key: &[u8], position: Position) -> Result<Attribution, ReadFailure> {
        self.check_may_wait()?;
        let engine = self.engine()?;
        // Where the history begins anew, as after a restore, its oldest revision has no events.
        if position.revision >= self.span.oldest
            && let Some(first) = engine.event(Position::first_of(position.revision), true)?
        {
            return Ok(first.attribution());
        }
        let stored = engine.attribution(key)?.filter(|(current, _)| *current == position);
        Ok(stored.map(|(_, attribution)| attribution).unwrap_or_default())
    }

    pub(crate) fn lookup(&self) -> Result<EventLookup<'_>, ReadFailure> {
        Ok(EventLookup { reader: self, find: self.engine()?.event_finder(self.may_wait) })
    }
}

/// Follows the changes of keys back. Use one for all keys of a read: it remembers where it has found the last events.
pub(crate) struct EventLookup<'r> {
    reader: &'r Reader,
    find: FindEvent<'r>,
}

/// One of the two records of an event.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Before,
    After,
}

impl EventLookup<'_> {
    /// Returns an event with the values that are wanted.
    pub(crate) fn load(
        &mut self,
        event: &Event,
        interest: Interest,
    ) -> Result<Option<KeyEvent>, ReadFailure> {
        let reader = self.reader;
        self.load_with(event, interest, |_, record| reader.load(record))
    }

    /// Like [`EventLookup::load`], with a function that takes the place of [`Reader::load`].
    pub(super) fn load_with(
        &mut self,
        event: &Event,
        interest: Interest,
        mut load: impl FnMut(Side, Record) -> Result<Option<Versioned>, ReadFailure>,
    ) -> Result<Option<KeyEvent>, ReadFailure> {
        let revision = event.position().revision;
        let previous = match interest {
            Interest::None => return Ok(None),
            Interest::Event => Ok(None),
            Interest::EventAndBefore => self.previous(event),
        };
        let loaded = previous.and_then(|found| match found {
            Some(record) => load(Side::Before, record),
            None => Ok(None),
        });
        let before = match loaded {
            Err(ReadFailure::Refused(Refusal::Compacted { .. }))
                if self.reader.may_lack_previous(revision) =>
            {
                None
            }
            loaded => loaded?,
        };
        let key = event.key.clone();
        let after = load(Side::After, event.record.clone())?;
        let new_lease = event.new_lease.clone();
        let Attribution { time_ms, author, note } = event.attribution();
        Ok(Some(KeyEvent { key, revision, time_ms, before, after, new_lease, author, note }))
    }

    /// Returns the key as it was before an event.
    pub(crate) fn load_previous(&mut self, event: &Event) -> Result<Option<Versioned>, ReadFailure> {
        self.previous(event)?.map_or(Ok(None), |record| self.reader.load(record))
    }

    /// Returns the record that a key had at a revision, given the position of one of its later changes.
    pub(crate) fn record_at(
        &mut self,
        change: Position,
        revision: Revision,
    ) -> Result<Option<Record>, ReadFailure> {
        self.record_before(change, Position::first_of(revision + 1))
    }

    /// Returns the record that a key had before `end`, given the position of one of its changes from `end` on.
    ///
    /// Follows the key's changes back. A key that changes all the time has millions, but then its first one after `end` is near.
    /// So a scan from `end` takes turns with the walk, and whichever is shorter decides the cost.
    fn record_before(&mut self, change: Position, end: Position) -> Result<Option<Record>, ReadFailure> {
        let mut event = self.event(change)?;
        let mut unscanned = end;
        let mut steps = QUICK_STEPS_MAX;
        loop {
            for _ in 0..steps {
                event = match &event.previous {
                    Previous::At(position) if *position >= end => self.event(*position)?,
                    Previous::Copy(record) if record.header.position >= end => {
                        self.event(record.header.position)?
                    }
                    _ => return self.previous(&event),
                };
            }
            self.reader.check_may_wait()?;
            let mut left = steps * EVENTS_PER_STEP;
            self.reader.engine()?.scan_events(unscanned, true, &mut |next| {
                unscanned = next.position();
                left -= 1;
                if next.key == event.key {
                    event = next.clone();
                    left = 0;
                }
                Ok(left > 0)
            })?;
            steps *= 2;
        }
    }

    /// Returns the record that an event has replaced.
    pub(crate) fn previous(&mut self, event: &Event) -> Result<Option<Record>, ReadFailure> {
        match &event.previous {
            Previous::None => Ok(None),
            Previous::Copy(record) => Ok(Some((**record).clone())),
            Previous::At(position) => match (self.find)(*position)? {
                Some(target) => Ok(Some(target.record)),
                // The cleanup replaces a pointer with a copy before it removes the target.
                None => match self.event(event.position())?.previous {
                    Previous::Copy(record) => Ok(Some(*record)),
                    Previous::None | Previous::At(_) => Err(self.reader.compacted()),
                },
            },
        }
    }

    pub(crate) fn event(&mut self, position: Position) -> Result<Event, ReadFailure> {
        (self.find)(position)?.ok_or_else(|| self.reader.compacted())
    }
}

/// The number of keys after each recent page. Without it, every page of a list at an old revision would read all events since.
pub(crate) struct PageCounts(Mutex<LruCache<(ReadPoint, KeyBounds), u64>>);

impl Default for PageCounts {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(COUNTS_MAX)))
    }
}

impl PageCounts {
    pub(crate) fn get(&self, bounds: &KeyBounds, point: ReadPoint) -> Option<u64> {
        self.0.lock().get(&(point, bounds.clone())).copied()
    }

    pub(crate) fn put(&self, bounds: KeyBounds, point: ReadPoint, count: u64) {
        if bounds.upper.as_ref().is_none_or(|upper| upper.len() <= KEY_BYTES_MAX) {
            self.0.lock().put((point, bounds), count);
        }
    }
}

/// Connects a long read on a blocking thread with the caller that waits for it.
#[derive(Debug, Default)]
pub struct ScanProgress {
    steps: AtomicU64,
    is_stopped: AtomicBool,
}

impl ScanProgress {
    /// Returns the number of records and events that the read has passed.
    pub fn steps(&self) -> u64 {
        self.steps.load(Ordering::Relaxed)
    }

    /// Makes the read fail with [`ReadFailure::TimedOut`] at its next step.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub(crate) fn advance(&self) -> Result<(), ReadFailure> {
        // Only one thread counts, so this needs no locked instruction.
        self.steps.store(self.steps() + 1, Ordering::Relaxed);
        match self.is_stopped.load(Ordering::Relaxed) {
            true => Err(ReadFailure::TimedOut),
            false => Ok(()),
        }
    }
}

/// A key that a scan passes. Its value is read only on request.
pub struct StoredKey<'a> {
    pub(crate) reader: &'a Reader,
    pub(crate) key: &'a [u8],
    pub(crate) header: Header,
    pub(crate) content: Content<&'a [u8]>,
}

impl<'a> StoredKey<'a> {
    /// Returns the key without its value.
    pub fn item(&self) -> ListItem<'a> {
        ListItem { value: None, ..self.header.list_item(self.key, &[]) }
    }

    pub fn value_bytes(&self) -> usize {
        self.content.len()
    }

    pub fn value(&self) -> Result<Value, ReadFailure> {
        self.reader.value(self.header, self.content)
    }

    /// Passes the key with its value to `visit`, now or with a later call. After the scan, call [`History::drain`](crate::History::drain).
    pub fn read_with(
        &self,
        batch: &mut ValueBatch,
        mut visit: impl FnMut(&ListItem<'_>),
    ) -> Result<(), ReadFailure> {
        match batch.add(self.key, self.header, self.content, &[]) {
            Some(item) => visit(&item),
            None if batch.is_full() => self.reader.drain(batch, &mut visit)?,
            None => {}
        }
        Ok(())
    }

    /// Returns the key's revisions and lease together with its value.
    pub fn versioned(&self) -> Result<Versioned, ReadFailure> {
        self.value().map(|value| self.header.with_value(value))
    }
}
