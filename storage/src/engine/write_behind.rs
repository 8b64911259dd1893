//! A write-behind buffer in front of RocksDB: a background thread writes it in sorted batches of thousands of keys.
//!
//! Inserting a single random key into RocksDB's memtable costs some twenty cache misses, a third of the work of a
//! follower; neighbours in a sorted batch share most of them. A crash loses no more than it would lose with the
//! memtable, since writes are durable in the Raft log.
//!
//! Invariant: a read looks at the active table, then at the one being written, then at RocksDB. A write moves in the same order, and leaves
//! each of them only once it is in the next, so no read misses it.

use std::ops::RangeInclusive;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use vaultdb_kv::{failpoint, Attribution, Key, KeyBounds, Revision, Value};

use super::interface::{CleanupStep, Engine, EngineStats, FindEvent, VisitEvent, VisitRecord};
use super::pending_writes::PendingWrites;
use super::recent_values::RecentValues;
use super::rocksdb::database::RocksEngine;
use super::rocksdb::event_cursor::EventCursor;
use super::rocksdb::view::RocksView;
use super::rocksdb::{event_blocks, leases, metadata, scan, staging};
use super::summaries::{for_each_key_span, Summaries};
use crate::error::{ReadFailure, StorageError};
use crate::options::StoreOptions;
use crate::state::changes::{ChangedKeys, Changes, Metadata};
use crate::state::leases::{LeaseKeyRange, Leases};
use crate::state::record::{Event, Position, Record, Stub};
use crate::state::size::Size;
use crate::worker::Worker;

/// The buffer is written once it reaches this fraction of its limit, so that writes rarely find it full.
const WRITE_DIVISOR: usize = 4;
/// A smaller buffer is written after this time, so that the health monitor soon notices if RocksDB takes no writes.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// Statistics are collected for this many bytes each second, besides what writes pay for. Writes to RocksDB wait meanwhile.
pub(crate) const STATISTICS_BYTES_MAX: u64 = 16 << 20;
/// A scan on a thread that must not wait may pass this many records, including tombstones.
const QUICK_RECORDS_MAX: usize = 96;

#[derive(Default)]
struct Buffer {
    active: PendingWrites,
    /// The table that is being written to RocksDB.
    writing: Option<Arc<PendingWrites>>,
    /// An emptied table for reuse: a new one would have to grow and rehash.
    spare: ChangedKeys,
}

impl Buffer {
    /// Returns the last change of a key, if that is buffered.
    fn record(&self, key: &[u8]) -> Option<Option<&Record>> {
        self.tables().rev().find_map(|table| table.data.get(key))
    }

    /// Returns the tables, oldest first.
    fn tables(&self) -> impl DoubleEndedIterator<Item = &PendingWrites> {
        self.writing.as_deref().into_iter().chain([&self.active])
    }
}

struct Shared {
    rocks: RocksEngine,
    buffer: RwLock<Buffer>,
    /// At this size of the active table, new writes wait until RocksDB has caught up.
    bytes_max: usize,
    /// The recently written blobs. They take the part of `bytes_max` that the table being written leaves.
    recent: RecentValues,
    /// The summaries of what RocksDB has. Without `write_lock`, a reader may see those of a write in progress.
    summaries: RwLock<Summaries>,
    /// This lock is held while writing to RocksDB. It is taken before `buffer`.
    write_lock: Mutex<()>,
    /// The error with which writing to RocksDB has failed. All later writes fail with it.
    failure: OnceLock<StorageError>,
}

pub(crate) struct WriteBehindEngine {
    // This field is declared before `writer`, whose thread thus has the last reference and closes the database.
    shared: Arc<Shared>,
    /// This thread writes the buffer at each request, and when none has come for a while.
    writer: Worker<()>,
}

impl WriteBehindEngine {
    pub(crate) fn new(mut rocks: RocksEngine, options: &StoreOptions) -> Result<Self, StorageError> {
        rocks.db.disk = options.disk.clone();
        let shared = Arc::new(Shared {
            summaries: RwLock::new(rocks.load_summaries(options.thresholds.range_bytes_max)?),
            rocks,
            buffer: RwLock::default(),
            // The buffer becomes files, too, which a small disk must have room for.
            bytes_max: options.pending_bytes_max.min(options.disk.plan().compaction_bytes as usize),
            recent: RecentValues::default(),
            write_lock: Mutex::default(),
            failure: OnceLock::new(),
        });
        let for_thread = shared.clone();
        let run = move |requested| for_thread.run_writer(&requested);
        let writer =
            Worker::start("store-writer", 1, run).map_err(StorageError::io("cannot start a thread"))?;
        Ok(Self { shared, writer })
    }

    /// Removes the database once nobody uses it. The last user may be a thread that must not wait for that.
    pub(crate) fn retire(self: Arc<Self>) {
        self.shared.rocks.remove_on_drop();
        if let Err(in_use) = Arc::try_unwrap(self) {
            in_use.writer.detach();
        }
    }

    /// Adds changes to the buffer. Returns `false` if it is full.
    fn try_buffer(&self, before: &Metadata, changes: &Changes<'_>) -> bool {
        let should_be_written = {
            let mut buffer = self.shared.buffer.write();
            if buffer.active.bytes >= self.shared.bytes_max {
                return false;
            }
            buffer.active.add(before, changes);
            buffer.active.bytes >= self.shared.bytes_max / WRITE_DIVISOR
        };
        if should_be_written {
            // If a request is waiting already, it will include these changes.
            let _ = self.writer.requests().try_send(());
        }
        true
    }

    /// Returns RocksDB once it has everything that was written before the call.
    pub(crate) fn write_buffered(&self) -> Result<&RocksEngine, StorageError> {
        self.shared.write_buffered(None)?;
        Ok(&self.shared.rocks)
    }

    /// Returns RocksDB as it is, without the buffered writes.
    pub(crate) fn rocks(&self) -> &RocksEngine {
        &self.shared.rocks
    }

    /// Returns a view of the current state, and what `read` finds in its summaries. Writes to RocksDB wait for `read`.
    pub(crate) fn summed_view<T>(
        &self,
        read: impl FnOnce(&Summaries) -> T,
    ) -> Result<(RocksView<'_>, T), StorageError> {
        let rocks = self.write_buffered()?;
        let _guard = self.shared.write_lock.lock();
        self.shared.check()?;
        Ok((RocksView::new(&rocks.db)?, read(&self.shared.summaries.read())))
    }

    pub(crate) fn estimate_keys(&self, bounds: &KeyBounds) -> u64 {
        self.shared.summaries.read().estimate_keys(bounds)
    }

    /// Returns whether RocksDB is known to have all changes of a range up to a revision.
    fn has_written(&self, bounds: &KeyBounds, revision: Revision) -> bool {
        self.shared.buffer.read().tables().all(|table| table.is_after(revision) || table.is_outside(bounds))
    }

    /// Like [`Engine::scan_records`], but fails with [`ReadFailure::NeedsDisk`] rather than wait or pass many records.
    pub(crate) fn scan_in_memory(
        &self,
        bounds: &KeyBounds,
        reverse: bool,
        revisions: RangeInclusive<Revision>,
        visit: VisitRecord<'_>,
    ) -> Result<(), ReadFailure> {
        let is_narrow = self.shared.summaries.try_read().is_some_and(|summaries| summaries.is_narrow(bounds));
        if !is_narrow || !self.has_written(bounds, *revisions.end()) {
            return Err(ReadFailure::NeedsDisk);
        }
        let mut left = QUICK_RECORDS_MAX;
        let visit: VisitRecord<'_> = &mut |key, header, value| {
            left = left.checked_sub(1).ok_or(ReadFailure::NeedsDisk)?;
            visit(key, header, value)
        };
        scan::records(&self.rocks().db, scan::short(false), bounds, reverse, visit).map(drop)
    }

    /// See [`for_each_key_span`]. RocksDB must have the changes within `bounds` up to revision `since`.
    pub(crate) fn for_each_key_span(
        &self,
        bounds: &KeyBounds,
        reverse: bool,
        since: Revision,
        scan: impl FnMut(&KeyBounds) -> Result<bool, ReadFailure>,
    ) -> Result<(), ReadFailure> {
        for_each_key_span(&self.shared.summaries, bounds, reverse, since, scan)
    }

    /// Collects the statistics of about `bytes_max` of the ranges that are due. Writes to RocksDB wait meanwhile.
    pub(crate) fn collect_statistics(&self, bytes_max: u64) -> Result<(), StorageError> {
        self.shared.collect_statistics(bytes_max)
    }

    /// Frees the disk space of removed data. All removed history is before revision `below`.
    pub(crate) fn reclaim(&self, below: Revision) -> Result<(), StorageError> {
        let (live, _) = self.shared.summaries.read().measure(&KeyBounds::default());
        self.shared.rocks.reclaim(below, live.bytes)
    }

    /// Returns how long the oldest write has been waiting for RocksDB. This reads only memory.
    pub(crate) fn oldest_write_age(&self) -> Duration {
        let buffer = self.shared.buffer.read();
        let writing = buffer.writing.as_ref().and_then(|pending| pending.since);
        writing.or(buffer.active.since).map_or(Duration::ZERO, |since| since.elapsed())
    }
}

impl Shared {
    fn run_writer(&self, requested: &Receiver<()>) {
        let mut collected_at = Instant::now();
        loop {
            match requested.recv_timeout(WRITE_INTERVAL) {
                Ok(()) => failpoint::panic("store-writer-panics"),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            let mut written = self.write_buffered(None);
            if written.is_ok() && collected_at.elapsed() >= WRITE_INTERVAL {
                self.rocks.automatic_compactions.adjust(&self.rocks.db);
                written = self.collect_statistics(STATISTICS_BYTES_MAX);
                collected_at = Instant::now();
            }
            match written {
                Ok(()) | Err(StorageError::AwaitingSnapshot) => {}
                Err(error) => {
                    log::error!("cannot write to RocksDB, or survey its keys: {error}");
                    self.failure.get_or_init(|| error.repeated());
                    return;
                }
            }
        }
    }

    fn collect_statistics(&self, bytes_max: u64) -> Result<(), StorageError> {
        let _guard = self.write_lock.lock();
        self.check()?;
        self.rocks.collect_statistics(&self.summaries, bytes_max)
    }

    fn value_in_memory(&self, position: Position) -> Option<Value> {
        let buffered = self.buffer.read().tables().find_map(|table| table.values.get(position)).cloned();
        buffered.or_else(|| self.recent.get(position))
    }

    fn check(&self) -> Result<(), StorageError> {
        self.rocks.db.check_in_use()?;
        match self.failure.get() {
            None => Ok(()),
            Some(first) => Err(first.repeated()),
        }
    }

    /// Writes the buffer and, in the same batch, `changes` that cannot be buffered.
    fn write_buffered(&self, changes: Option<(&Metadata, &Changes<'_>)>) -> Result<(), StorageError> {
        let _guard = self.write_lock.lock();
        self.check()?;
        let pending = {
            let mut buffer = self.buffer.write();
            // An error ends all writes, but a panic on the thread of a reader does not. Going on would lose the table that it took.
            assert!(buffer.writing.is_none(), "an earlier write to RocksDB did not end");
            let next = PendingWrites { data: std::mem::take(&mut buffer.spare), ..PendingWrites::default() };
            let pending = Arc::new(std::mem::replace(&mut buffer.active, next));
            buffer.writing = Some(pending.clone());
            pending
        };
        // Only buffered writes are sure to leave the values at earlier positions alone: a standby may replace them with a copy.
        self.recent.shrink_to(if changes.is_none() {
            self.bytes_max.saturating_sub(pending.bytes)
        } else {
            0
        });
        if pending.bytes >= self.bytes_max / WRITE_DIVISOR {
            failpoint::stall("store-stalled");
        }
        let is_idle = pending.since.is_none() && changes.is_none();
        let written = if is_idle { Ok(()) } else { self.rocks.write(&pending, changes, &self.summaries) };
        if let Err(error) = written {
            // The table stays readable, so that no read returns an older value.
            self.failure.get_or_init(|| error.repeated());
            return Err(error);
        }
        if changes.is_none() {
            self.recent.add(&pending);
        }
        self.buffer.write().writing = None;
        if let Some(mut written) = Arc::into_inner(pending) {
            written.data.0.clear();
            self.buffer.write().spare = written.data;
        }
        Ok(())
    }
}

impl Engine for WriteBehindEngine {
    fn record(&self, key: &[u8], may_wait: bool) -> Result<Option<Record>, ReadFailure> {
        let buffered = self.shared.buffer.read().record(key).map(Option::<&_>::cloned);
        buffered.map_or_else(|| self.shared.rocks.record(key, may_wait), Ok)
    }

    fn attribution(&self, key: &[u8]) -> Result<Option<(Position, Attribution)>, ReadFailure> {
        let buffered =
            self.shared.buffer.read().tables().rev().find_map(|table| table.data.0.get(key)).cloned();
        match buffered {
            Some(change) => Ok(change.record.map(|record| (record.header.position, change.attribution))),
            None => self.shared.rocks.attribution(key),
        }
    }

    fn neighbours(&self, keys: &[&Key], may_wait: bool) -> Result<Vec<Option<Stub>>, ReadFailure> {
        let buffer = self.shared.buffer.read();
        let buffered: Vec<_> = keys
            .iter()
            .map(|key| buffer.record(key.as_bytes()).map(|record| record.map(Stub::from)))
            .collect();
        drop(buffer);
        let stored = scan::neighbours(&self.shared.rocks.db, keys, may_wait)?;
        Ok(buffered.into_iter().zip(stored).map(|(buffered, stored)| buffered.unwrap_or(stored)).collect())
    }

    fn event(&self, position: Position, may_wait: bool) -> Result<Option<Event>, ReadFailure> {
        self.event_finder(may_wait)(position)
    }

    fn event_finder(&self, may_wait: bool) -> FindEvent<'_> {
        let mut stored = EventCursor::new(&self.rocks().db, may_wait);
        Box::new(move |position| {
            let buffered =
                self.shared.buffer.read().tables().find_map(|table| table.event(position)).cloned();
            buffered.map_or_else(|| stored.find(position), |event| Ok(Some(event)))
        })
    }

    fn value(&self, position: Position, may_wait: bool) -> Result<Option<Value>, ReadFailure> {
        let in_memory = self.shared.value_in_memory(position);
        in_memory.map_or_else(|| self.shared.rocks.value(position, may_wait), |value| Ok(Some(value)))
    }

    fn values(&self, positions: &[Position]) -> Result<Vec<Option<Value>>, ReadFailure> {
        let in_memory =
            Vec::from_iter(positions.iter().map(|position| self.shared.value_in_memory(*position)));
        let others = positions
            .iter()
            .zip(&in_memory)
            .filter(|(_, value)| value.is_none())
            .map(|(position, _)| *position);
        let mut stored = self.shared.rocks.values(&Vec::from_iter(others))?.into_iter();
        let mut next_stored = || stored.next().expect("RocksDB has a result for each position");
        Ok(in_memory.into_iter().map(|value| value.or_else(&mut next_stored)).collect())
    }

    fn lease_keys(&self, range: LeaseKeyRange<'_>, may_wait: bool) -> Result<Vec<Key>, ReadFailure> {
        let buffered =
            self.shared.buffer.read().tables().flat_map(|table| table.leases.within(range)).collect();
        range.overlay(buffered, |range| leases::keys(&self.rocks().db, range, may_wait))
    }

    fn staged(&self, name: &[u8]) -> Result<Option<Bytes>, StorageError> {
        staging::get(&self.rocks().db, name)
    }

    fn scan_records(
        &self,
        bounds: &KeyBounds,
        reverse: bool,
        revisions: RangeInclusive<Revision>,
        visit: VisitRecord<'_>,
    ) -> Result<(), ReadFailure> {
        // A scan reads only RocksDB, so the buffered changes of its range must be there first.
        if !self.has_written(bounds, *revisions.end()) {
            self.write_buffered()?;
        }
        let options = if self.shared.summaries.read().is_narrow(bounds) { scan::short } else { scan::long };
        let scan = |span: &KeyBounds| scan::records(&self.rocks().db, options(true), span, reverse, visit);
        self.for_each_key_span(bounds, reverse, *revisions.start(), scan)
    }

    fn measure(&self, bounds: &KeyBounds) -> Result<Option<(Size, Revision)>, ReadFailure> {
        let (view, (mut size, rest)) = self.summed_view(|summaries| summaries.measure(bounds))?;
        for edge in &rest {
            size += view.measure(edge)?;
        }
        Ok(Some((size, view.revision)))
    }

    fn scan_events(&self, from: Position, may_wait: bool, visit: VisitEvent<'_>) -> Result<(), ReadFailure> {
        // The buffer is read first. RocksDB then supplies only the earlier events, so none is missed or visited twice.
        let buffer = self.shared.buffer.read();
        let first_buffered =
            buffer.tables().find_map(|table| table.events.first()).map(|batch| batch[0].position());
        let batches: Vec<_> = buffer.tables().flat_map(|table| table.batches_from(from)).cloned().collect();
        drop(buffer);
        let is_buffered = |position| first_buffered.is_some_and(|first| first <= position);
        let mut goes_on = true;
        if !is_buffered(from) {
            event_blocks::visit_from(&self.rocks().db, from, may_wait, &mut |event| {
                if is_buffered(event.position()) {
                    return Ok(false);
                }
                goes_on = visit(event)?;
                Ok(goes_on)
            })?;
        }
        for event in batches.iter().flat_map(|batch| batch.iter()).skip_while(|event| event.position() < from)
        {
            if !goes_on {
                break;
            }
            goes_on = visit(event)?;
        }
        Ok(())
    }

    fn write(&self, before: &Metadata, changes: &Changes<'_>, may_wait: bool) -> Result<bool, StorageError> {
        self.shared.check()?;
        if changes.is_data_only() && self.try_buffer(before, changes) {
            return Ok(true);
        }
        if may_wait {
            if changes.bulk.is_some() {
                // Scans wait for the flush of a bulk write. This earlier flush leaves it little to do.
                self.flush()?;
            }
            self.shared.write_buffered(Some((before, changes)))?;
        }
        Ok(may_wait)
    }

    fn clean(&self, step: CleanupStep) -> Result<(), StorageError> {
        // The compaction must reach RocksDB before its consequences.
        let rocks = self.write_buffered()?;
        // No write may come between the check of a tombstone and its removal.
        let guard = self.shared.write_lock.lock();
        rocks.garbage.clean(&rocks.db, &step)?;
        drop(guard);
        let CleanupStep::RemoveEvents { below, .. } = step else { return Ok(()) };
        self.reclaim(below)?;
        let _guard = self.shared.write_lock.lock();
        self.shared.summaries.write().merge(below);
        Ok(())
    }

    fn load_metadata(&self) -> Result<Metadata, StorageError> {
        metadata::load(&self.write_buffered()?.db)
    }

    fn load_leases(&self) -> Result<Leases, StorageError> {
        leases::load(&self.write_buffered()?.db)
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.write_buffered()?.db.flush()
    }

    fn stats(&self) -> Result<EngineStats, StorageError> {
        self.shared.check()?;
        self.rocks().stats()
    }
}

#[cfg(test)]
#[path = "write_behind_tests.rs"]
mod tests;
