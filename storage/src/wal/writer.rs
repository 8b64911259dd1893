//! The thread that writes the log: it takes all queued operations, writes them as one batch, syncs once, and completes
//! them.
//!
//! There is no timer: while a batch is being written, the next operations queue up. If the disk is full, the writer waits for space. After
//! any other failure it writes nothing more.
//!
//! Invariant: a batch is written only once the previous one is durable, which recovery relies on.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use vaultdb_kv::{failpoint, Histogram};

use super::completions::Completions;
use super::end_mark::EndMark;
use super::entry_index::{EntryIndex, Offset};
use super::log_store::Payload;
use super::options::LogOptions;
use super::record::{self, LogState, Record, STATE_BYTES};
use super::sector::{self, PAYLOAD_BYTES, SECTOR_BYTES};
use super::segment::{self, NewSegment, Segment};
use super::segment_allocator::SegmentAllocator;
use super::tail::{CachedEntry, Tail};
use crate::disk_space::retry_while_full;
use crate::page_cache::{IoMode, Source};
use crate::types::{LogId, Vote};

/// A larger batch saves nothing, and its first operations would wait longer.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// For this long after entries were read from the files, new entries are expected to be read from there as well.
const READERS_AWAITED: Duration = Duration::from_secs(1);
/// The most entries that are evicted from the cache after one batch, so that no batch takes long.
const EVICTED_MAX: usize = 8192;
/// The next segment is created once 1/4 of the current one is used: early enough on a busy disk, and never on an idle
/// node.
const PREPARE_AT_DIVISOR: u64 = 4;
/// An injected delay checks at this interval whether the fault was cleared.
const DELAY_SLICE: Duration = Duration::from_millis(5);

/// A change to the entry index. An offset counts from the first record of the batch that is not the state record.
enum IndexChange {
    Append { index: u64, offset: usize },
    Truncate { end: u64 },
    Purge { upto: u64 },
}

pub(super) struct Writer<P> {
    shared: Arc<Shared<P>>,
    allocator: SegmentAllocator,
    mark: Option<EndMark>,
    active: Segment,
    next_sector: u64,
    next_batch: u64,
    /// The first sector and batch that this process has written to the active segment.
    first_written: (u64, u64),
    /// The state on disk, and the state after `records`.
    durable: LogState,
    state: LogState,
    /// The committed id as the callers know it, which may be ahead of the one on disk.
    committed: Option<LogId>,
    /// The batch that is being gathered, and what it does to the entry index.
    records: Vec<u8>,
    index_changes: Vec<IndexChange>,
    /// The position in its segment from which the offsets of the last written batch count, in bytes of payload.
    base: usize,
    evicted: Vec<CachedEntry<P>>,
}

impl<P: Payload> Writer<P> {
    pub(super) fn new(
        shared: Arc<Shared<P>>,
        allocator: SegmentAllocator,
        mark: Option<EndMark>,
        active: Segment,
        next_sector: u64,
        next_batch: u64,
        state: LogState,
    ) -> Self {
        Self {
            shared,
            allocator,
            mark,
            active,
            next_sector,
            next_batch,
            first_written: (next_sector, next_batch),
            durable: state,
            state,
            committed: state.committed,
            records: Vec::new(),
            index_changes: Vec::new(),
            base: 0,
            evicted: Vec::new(),
        }
    }

    pub(super) fn run(mut self) {
        let _guard = PanicGuard(self.shared.clone());
        let mut operations = VecDeque::new();
        while self.take_operations(&mut operations) {
            if let Err(error) = self.write_operations(&mut operations) {
                self.shared.completions.fail(&error.to_string());
                return;
            }
        }
        // The log is being closed normally. Saving the committed id avoids a replay at the next start.
        self.add_committed();
        if let Err(error) = self.shared.completions.check().and_then(|()| self.write_batch()) {
            self.shared.completions.fail(&error.to_string());
        }
    }

    /// Waits for operations and takes enough for one batch. Returns `false` when the log is closed.
    fn take_operations(&mut self, operations: &mut VecDeque<QueuedOperation<P>>) -> bool {
        let mut state = self.shared.state.lock();
        while state.queue.is_empty() && !state.closing {
            self.shared.work.wait(&mut state);
        }
        let mut bytes = 0;
        while bytes < BATCH_BYTES_MAX {
            let Some(queued) = state.queue.pop_front() else { break };
            bytes += queued.bytes;
            operations.push_back(queued);
        }
        self.committed = state.tail.state.committed;
        !operations.is_empty()
    }

    /// Writes all operations, as one batch unless they are too large, and completes them.
    fn write_operations(&mut self, operations: &mut VecDeque<QueuedOperation<P>>) -> io::Result<()> {
        self.shared.completions.check()?;
        let (Some(first), Some(last)) = (operations.front(), operations.back()) else { return Ok(()) };
        let begin = first.number;
        let end = last.number + 1;
        let bytes = operations.iter().map(|queued| queued.bytes).sum();
        for queued in operations.iter_mut() {
            // The operations may take several batches. Until the last one is synced, only those before `begin` count as durable.
            self.add_operation(&mut queued.operation, begin)?;
        }
        self.add_committed();
        self.write_batch()?;
        assert_eq!(self.durable, self.state, "the log would acknowledge what it has not synced");
        // The callers are told first, because they need not wait for the index and the cache.
        self.shared.completions.complete(end, operations.len(), bytes);
        self.publish(end);
        operations.clear();
        Ok(())
    }

    fn add_operation(&mut self, operation: &mut Operation<P>, durable_end: u64) -> io::Result<()> {
        match operation {
            Operation::Append(entries) => {
                for (id, payload) in entries {
                    if self.records.len() >= BATCH_BYTES_MAX {
                        self.write_batch()?;
                        self.publish(durable_end);
                    }
                    let offset = self.records.len();
                    record::put_entry(&mut self.records, *id, |out| payload.encode(out))?;
                    self.index_changes.push(IndexChange::Append { index: id.index, offset });
                    self.state.last = Some(*id);
                }
            }
            Operation::Vote(vote) => {
                record::put(&mut self.records, &Record::Vote(*vote));
                self.state.vote = Some(*vote);
            }
            Operation::CloseSegment => {
                // The segment now counts as full, so the next batch goes to a new one.
                self.active.sectors = self.next_sector;
                // Only a batch begins a segment, and repeating the vote changes nothing.
                if let Some(vote) = self.state.vote {
                    record::put(&mut self.records, &Record::Vote(vote));
                }
            }
            Operation::Truncate(keep) => {
                record::put(&mut self.records, &Record::Truncate(*keep));
                self.state.last = *keep;
                let end = keep.map_or(0, |keep| keep.index + 1);
                self.index_changes.push(IndexChange::Truncate { end });
            }
            Operation::Purge(upto, purged) => {
                record::put(&mut self.records, &Record::Purge(*upto));
                self.state.purge(*upto);
                self.index_changes.push(IndexChange::Purge { upto: upto.index });
                self.allocator.drop_later(Box::new(std::mem::take(purged)));
            }
        }
        Ok(())
    }

    /// Adds the committed id if it changed and its entry is in the log.
    fn add_committed(&mut self) {
        let Some(committed) = self.committed.filter(|id| Some(*id) != self.state.committed) else { return };
        if self.state.last.is_some_and(|last| committed.index <= last.index) {
            record::put(&mut self.records, &Record::Committed(committed));
            self.state.committed = Some(committed);
        }
    }

    /// Writes the batch and makes it durable.
    fn write_batch(&mut self) -> io::Result<()> {
        if self.records.is_empty() {
            return Ok(());
        }
        let mut needed = sector::sectors_for(self.records.len());
        // A batch never spans two segments. An empty segment is not replaced: it grows below if the batch needs that.
        let needs_new_segment = self.next_sector > 0 && self.next_sector + needed > self.active.sectors;
        if needs_new_segment {
            let disk = self.shared.options.disk.clone();
            self.active = retry_while_full(&disk, || self.allocator.take(self.next_segment()))?;
            self.next_sector = 0;
            self.first_written = (0, self.next_batch);
        }
        if self.next_sector == 0 {
            // Each segment begins with the state of the log before it, so that earlier segments can be purged. The state record is
            // appended, and then rotated to the front.
            let record_bytes = self.records.len();
            record::put(&mut self.records, &Record::State(self.durable));
            assert_eq!(self.records.len() - record_bytes, STATE_BYTES, "the rotation would split a record");
            self.records.rotate_right(STATE_BYTES);
            needed = sector::sectors_for(self.records.len());
            if needed > self.active.sectors {
                let from = self.active.bytes();
                let fill = || segment::fill(&*self.active.file, from, needed, &AtomicBool::new(false));
                retry_while_full(&self.shared.options.disk, fill)?;
                self.active.sectors = needed;
            }
        }
        assert!(self.next_sector + needed <= self.active.sectors, "a batch exceeds its segment");
        failpoint::stall("log-stalled");
        failpoint::panic("log-writer-panics");
        self.write_sectors()?;
        if failpoint::is_on("mark-before-sync") {
            self.mark_end();
        }
        let begun = Instant::now();
        self.sync(begun)?;
        self.shared.fsyncs.record(begun.elapsed());
        // The mark may only name a durable batch, so it advances after the sync.
        self.mark_end();

        self.base =
            if self.next_sector == 0 { STATE_BYTES } else { self.next_sector as usize * PAYLOAD_BYTES };
        self.next_sector += needed;
        self.next_batch += 1;
        self.durable = self.state;
        if self.next_sector >= self.active.sectors / PREPARE_AT_DIVISOR {
            self.allocator.prepare(self.next_segment());
        }
        Ok(())
    }

    /// Writes the batch without syncing it. It bypasses the page cache, unless a follower is behind and will soon need it from the file.
    fn write_sectors(&self) -> io::Result<()> {
        let Segment { number, file, .. } = &self.active;
        let records = &self.records;
        let at = self.next_sector * SECTOR_BYTES as u64;
        let fill = |offset, part: &mut [u8]| {
            sector::frame_part(part, offset, *number, self.next_sector, self.next_batch, records)
        };
        let sectors =
            Source { bytes: sector::sectors_for(records.len()) as usize * SECTOR_BYTES, fill: &fill };
        let is_read = self.shared.state.lock().files_read.is_some_and(|at| at.elapsed() < READERS_AWAITED);
        file.append_at(sectors, at, if is_read { IoMode::Cached } else { IoMode::Direct })
    }

    /// Advances the end mark. The writer waits for the mark only after a new vote or a new segment: a forgotten vote could elect two
    /// leaders, and a new file is the likeliest to vanish.
    fn mark_end(&mut self) {
        let Some(mark) = &mut self.mark else { return };
        mark.advance(self.next_batch);
        let choice = |state: LogState| state.vote.map(|vote| (vote.term, vote.node_id));
        if self.next_sector == 0 || choice(self.state) != choice(self.durable) {
            mark.sync();
        }
    }

    fn next_segment(&self) -> NewSegment {
        let (first_sector, first_batch) = self.first_written;
        let batches = self.next_batch - first_batch;
        let used_sectors = self.next_sector - first_sector;
        NewSegment::after(&self.active, self.shared.options.segment_sectors(), batches, used_sectors)
    }

    /// Syncs the segment, with the injected faults.
    fn sync(&self, begun: Instant) -> io::Result<()> {
        let faults = &self.shared.options.faults;
        loop {
            let left = faults.fsync_delay().saturating_sub(begun.elapsed());
            if left.is_zero() || self.shared.state.lock().closing {
                break;
            }
            std::thread::sleep(left.min(DELAY_SLICE));
        }
        if faults.fsync_fails() {
            return Err(io::Error::other("fdatasync of the log: failed by an injected fault"));
        }
        self.active.file.sync()
    }

    /// Updates the entry index after a batch was written, and trims the cache. Operations below `durable_end` are
    /// durable.
    fn publish(&mut self, durable_end: u64) {
        let mut purged = Vec::new();
        {
            let mut state = self.shared.state.lock();
            state.index.add_segment(self.active.number, self.active.bytes());
            state.active = ActiveSegment { number: self.active.number, sectors: self.next_sector };
            for change in self.index_changes.drain(..) {
                match change {
                    IndexChange::Append { index, offset } => {
                        let offset = Offset::try_from(self.base + offset);
                        state.index.push(index, offset.expect("segments are smaller than 4 GiB"));
                    }
                    IndexChange::Truncate { end } => state.index.truncate(end),
                    IndexChange::Purge { upto } => purged.extend(state.index.purge(upto)),
                }
            }
            let cache_bytes = self.shared.options.cache_bytes;
            state.tail.evict(cache_bytes, durable_end, EVICTED_MAX, &mut self.evicted);
        }
        // The evicted entries are freed outside the lock.
        self.evicted.clear();
        self.allocator.remove(purged);
        self.records.clear();
        if self.records.capacity() > 2 * BATCH_BYTES_MAX {
            // The buffer held a single large entry, which is rare.
            self.records = Vec::new();
        }
    }
}

/// Fails the log if the writer panics, so that nobody waits forever.
struct PanicGuard<P>(Arc<Shared<P>>);

impl<P> Drop for PanicGuard<P> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.completions.fail("the thread that writes the log panicked");
        }
    }
}

/// The data that the callers of the log share with its writer thread.
pub(super) struct Shared<P> {
    pub state: Mutex<State<P>>,
    /// This is signalled when an operation is queued or the log is closing.
    pub work: Condvar,
    pub completions: Arc<Completions>,
    pub fsyncs: Arc<Histogram>,
    pub options: LogOptions,
}

pub(super) struct State<P> {
    pub tail: Tail<P>,
    pub index: EntryIndex,
    pub queue: VecDeque<QueuedOperation<P>>,
    /// This counts the truncations, so that a read can notice that its entries may have been replaced.
    pub truncations: u64,
    pub active: ActiveSegment,
    /// The time of the last read of entries that were no longer cached.
    pub files_read: Option<Instant>,
    pub closing: bool,
}

/// The newest segment with content.
#[derive(Debug, Clone, Copy)]
pub(super) struct ActiveSegment {
    pub number: u64,
    /// The number of durable sectors, which are never written again.
    pub sectors: u64,
}

pub(super) struct QueuedOperation<P> {
    pub number: u64,
    pub bytes: usize,
    pub operation: Operation<P>,
}

pub(super) enum Operation<P> {
    Append(Vec<(LogId, P)>),
    Vote(Vote),
    CloseSegment,
    Truncate(Option<LogId>),
    /// A purge carries the entries that it has removed from the cache, so that another thread can free them.
    Purge(LogId, VecDeque<CachedEntry<P>>),
}
