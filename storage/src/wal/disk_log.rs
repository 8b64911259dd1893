//! The log as its callers see it.
//!
//! Callers change the log in memory and queue what is to be written. They wait for the disk only if the queue is full:
//! for at most [`LogOptions::queue_wait_max`]. No lock is held while entries are read from the disk.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use parking_lot::{Condvar, Mutex};
use vaultdb_kv::failpoint;
use vaultdb_kv::histogram::{Histogram, IO_BOUNDS_US};

use super::completions::Completions;
use super::disk::{Disk, RealDisk};
use super::end_mark::{self, EndMark};
use super::entry_index::Extent;
use super::entry_reader::EntryReader;
use super::log_store::{durably, LogBounds, LogStore, OnDurable, Payload};
use super::options::LogOptions;
use super::recover::{self, inspect, IntactLog, Known, LogReport};
use super::salvage::salvage;
use super::segment_allocator::SegmentAllocator;
use super::sim_disk::SimDisk;
use super::writer::{ActiveSegment, Operation, QueuedOperation, Shared, State, Writer};
use super::{record, rules, scrub, segment};
use crate::durable_fs;
use crate::error::StorageError;
use crate::types::{LogId, Throttle, Vote};

/// The number of entries that a read looks up in the index at once. Appends are blocked meanwhile.
const EXTENT_ENTRIES_MAX: usize = 1024;
/// A read starts over if entries are truncated or purged meanwhile, up to this many attempts.
const READ_ATTEMPTS_MAX: u32 = 16;

/// The Raft log in a directory. Only one process at a time can have the directory open.
pub struct DiskLog<P: Payload> {
    pub(super) shared: Arc<Shared<P>>,
    reader: EntryReader,
    writer: Option<JoinHandle<()>>,
    disk: Arc<dyn Disk>,
}

/// The next step of a read.
enum NextRead {
    Done,
    FromDisk(Extent),
    StartOver,
}

impl<P: Payload> std::fmt::Debug for DiskLog<P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DiskLog").field("dir", &self.disk.path()).finish_non_exhaustive()
    }
}

impl<P: Payload> DiskLog<P> {
    /// Opens or creates the log in `dir`. A write that was interrupted by a crash is removed, since it was never
    /// acknowledged; everything else is durable. Any other damage is [`StorageError::Corrupt`].
    pub fn open(dir: &Path, options: LogOptions) -> Result<Self, StorageError> {
        Self::open_from(dir, options, None)
    }

    /// Like [`DiskLog::open`], on a simulated disk.
    pub fn open_simulated(disk: SimDisk, options: LogOptions) -> Result<Self, StorageError> {
        Self::open_on(Arc::new(disk.clone()), &disk, options, None)
    }

    /// Reads the whole log in `dir` from the disk, and changes nothing. See [`LogOptions::owner`].
    pub fn inspect(dir: &Path, owner: Option<&str>) -> Result<LogReport, StorageError> {
        let Some(disk) = durable_fs::if_exists(dir, RealDisk::read_only(dir))? else {
            let damage = StorageError::corrupt(dir.display(), "it is missing").to_string();
            return Ok(LogReport { damage: Some(damage), intact: None });
        };
        let parent = RealDisk::read_only(durable_fs::parent(dir));
        inspect::<P>(&disk, parent.map_or(0, |parent| end_mark::read(&parent, owner)))
    }

    /// Passes what a damaged log has after `applied` to `take`, and changes nothing. Returns the last entry of the state and the log.
    pub fn salvage(
        dir: &Path,
        applied: Option<LogId>,
        take: impl FnMut(LogId, P) -> Result<(), StorageError>,
    ) -> Result<Option<LogId>, StorageError> {
        let Some(disk) = durable_fs::if_exists(dir, RealDisk::read_only(dir))? else { return Ok(applied) };
        Ok(salvage(&disk, applied, take)?.or(applied))
    }

    /// Purges the log up to `applied`, and removes the damaged segments before its intact part. A verified state must have that entry
    /// durably. After a crash in between, the log is still damaged, and this can be repeated.
    pub fn keep_intact(
        dir: &Path,
        options: LogOptions,
        intact: IntactLog,
        applied: Option<LogId>,
    ) -> Result<(), StorageError> {
        if !intact.continues(applied) {
            return Err(StorageError::refused("the state lacks entries of the damaged part of the log"));
        }
        let log = Self::open_from(dir, options, Some(intact.first_segment))?;
        let purged = applied.map_or(Ok(()), |applied| log.purge(applied));
        let synced = purged.and_then(|()| durably(|done| log.append(Vec::new(), done)));
        synced.map_err(StorageError::cannot("purge", dir))?;
        failpoint::reach("repair-step");
        let numbers = recover::segment_numbers(&*log.disk)?.into_iter();
        let mut damaged = numbers.take_while(|number| *number < intact.first_segment);
        damaged.try_for_each(|number| durable_fs::remove(&dir.join(segment::name(number))))
    }

    fn open_from(dir: &Path, options: LogOptions, first_intact: Option<u64>) -> Result<Self, StorageError> {
        durable_fs::create_dir(dir)?;
        let disk = RealDisk::lock(dir).map_err(StorageError::cannot("lock", dir))?;
        let parent = durable_fs::parent(dir);
        let parent = RealDisk::writable(parent).map_err(StorageError::cannot("open", parent))?;
        Self::open_on(Arc::new(disk), &parent, options, first_intact)
    }

    /// Recovers the log in `disk`, and starts its threads. The end mark is in `parent`.
    fn open_on(
        disk: Arc<dyn Disk>,
        parent: &dyn Disk,
        options: LogOptions,
        first_intact: Option<u64>,
    ) -> Result<Self, StorageError> {
        let owner = options.owner.as_deref();
        let known = Known { marked: end_mark::read(parent, owner), first_intact };
        let log = recover::recover::<P>(&*disk, &options, known)?;
        // The log also works without an end mark, so a failure to open it is only a warning.
        let mark = match owner.map(|owner| EndMark::open(parent, owner, log.next_batch - 1)) {
            Some(Ok(mark)) => Some(mark),
            Some(Err(error)) => {
                end_mark::warn(&error);
                None
            }
            None => None,
        };
        let log_state = log.tail.state;
        let completions = Arc::new(Completions::default());
        let shared = Arc::new(Shared {
            state: Mutex::new(State {
                tail: log.tail,
                index: log.index,
                queue: VecDeque::new(),
                truncations: 0,
                active: ActiveSegment { number: log.active.number, sectors: log.next_sector },
                files_read: None,
                closing: false,
            }),
            work: Condvar::new(),
            completions: completions.clone(),
            fsyncs: Arc::new(Histogram::new(IO_BOUNDS_US)),
            options,
        });
        let writer = SegmentAllocator::start(disk.clone(), completions).and_then(|allocator| {
            let sector = log.next_sector;
            let batch = log.next_batch;
            let writer = Writer::new(shared.clone(), allocator, mark, log.active, sector, batch, log_state);
            vaultdb_kv::vital_thread::spawn("log-writer", move || writer.run())
        });
        let writer = Some(writer.map_err(StorageError::io("cannot start a thread of the Raft log"))?);
        Ok(Self { shared, reader: EntryReader::new(disk.clone()), writer, disk })
    }

    /// Queues an operation that writes about `bytes`.
    ///
    /// `check` refuses the operation with an error, or returns whether there is anything to do. It must not return `false` if there is a
    /// `done`. `apply` then changes the state in memory, under the same lock.
    fn queue(
        &self,
        done: Option<OnDurable>,
        bytes: usize,
        check: impl FnOnce(&State<P>) -> io::Result<bool>,
        apply: impl FnOnce(&mut State<P>, u64) -> Operation<P>,
    ) -> io::Result<()> {
        let Shared { state, work, completions, options, .. } = &*self.shared;
        if let Err(error) = completions.wait_for_capacity(options.queue_bytes_max, options.queue_wait_max) {
            return Err(completions.refuse(done, error));
        }
        {
            let mut state = state.lock();
            match check(&state) {
                Ok(true) => {}
                Ok(false) => {
                    assert!(done.is_none(), "the callback of an operation would never be called");
                    return Ok(());
                }
                Err(error) => {
                    // The refusal calls `done`, which must not run under the lock.
                    drop(state);
                    return Err(completions.refuse(done, error));
                }
            }
            let number = completions.add(bytes, done);
            let operation = apply(&mut state, number);
            state.queue.push_back(QueuedOperation { number, bytes, operation });
        }
        work.notify_one();
        // If the log has failed meanwhile, the writer will never complete this operation.
        completions.complete_if_failed();
        Ok(())
    }

    /// Adds the cached entries of `range` that follow `entries`, or returns where the next ones are on disk.
    fn read_cached(
        &self,
        range: &Range<u64>,
        truncations: u64,
        bytes_left: usize,
        entries: &mut Vec<(LogId, P)>,
    ) -> NextRead {
        let mut state = self.shared.state.lock();
        if state.truncations != truncations {
            return NextRead::StartOver;
        }
        let mut left = state.tail.clamp(range.clone());
        if let Some((last, _)) = entries.last() {
            if left.start > last.index + 1 {
                // The next entries were purged meanwhile. Those that were read before are a complete result.
                return NextRead::Done;
            }
            left.start = last.index + 1;
        }
        if left.is_empty() {
            return NextRead::Done;
        }
        let cached_from = state.tail.cached_from().unwrap_or(left.end);
        if left.start >= cached_from {
            state.tail.copy(left, bytes_left, entries);
            return NextRead::Done;
        }
        state.files_read = Some(Instant::now());
        match state.index.find(left.start..left.end.min(cached_from), EXTENT_ENTRIES_MAX) {
            Some(extent) => NextRead::FromDisk(extent),
            // The entries were already purged on disk. The next attempt sees that in the bounds.
            None => NextRead::StartOver,
        }
    }
}

impl<P: Payload> LogStore<P> for DiskLog<P> {
    fn bounds(&self) -> LogBounds {
        self.shared.state.lock().tail.bounds()
    }

    fn vote(&self) -> Option<Vote> {
        self.shared.state.lock().tail.state.vote
    }

    fn committed(&self) -> Option<LogId> {
        self.shared.state.lock().tail.state.committed
    }

    fn save_vote(&self, vote: Vote, done: OnDurable) -> io::Result<()> {
        self.queue(
            Some(done),
            record::STATE_BYTES,
            |state| rules::check_vote(state.tail.state.vote, vote).map(|()| true),
            |state, _| {
                state.tail.state.vote = Some(vote);
                Operation::Vote(vote)
            },
        )
    }

    fn save_committed(&self, committed: Option<LogId>) -> io::Result<()> {
        self.shared.completions.check()?;
        self.shared.state.lock().tail.save_committed(committed);
        Ok(())
    }

    fn append(&self, entries: Vec<(LogId, P)>, done: OnDurable) -> io::Result<()> {
        let bytes = entries.iter().map(|(_, payload)| payload.weight() + record::HEADER_BYTES).sum();
        let ids: Vec<LogId> = entries.iter().map(|(id, _)| *id).collect();
        self.queue(
            Some(done),
            bytes,
            |state| rules::check_append(state.tail.state.last, ids.into_iter()).map(|()| true),
            |state, number| {
                for (id, payload) in &entries {
                    state.tail.push(*id, payload.clone(), number);
                }
                Operation::Append(entries)
            },
        )
    }

    fn truncate_after(&self, last: Option<LogId>) -> io::Result<()> {
        self.queue(
            None,
            record::STATE_BYTES,
            |state| state.tail.check_truncate(last),
            |state, _| {
                state.tail.truncate_after(last);
                state.truncations += 1;
                Operation::Truncate(last)
            },
        )
    }

    fn purge(&self, upto: LogId) -> io::Result<()> {
        self.queue(
            None,
            record::STATE_BYTES,
            |state| Ok(state.tail.can_purge(upto)),
            |state, _| Operation::Purge(upto, state.tail.purge(upto)),
        )
    }

    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(LogId, P)>> {
        let mut entries: Vec<(LogId, P)> = Vec::new();
        for _ in 0..READ_ATTEMPTS_MAX {
            self.shared.completions.check()?;
            entries.clear();
            let mut weight = 0;
            let truncations = self.shared.state.lock().truncations;
            loop {
                let bytes_left = bytes_max.saturating_sub(weight);
                let extent = match self.read_cached(&range, truncations, bytes_left, &mut entries) {
                    NextRead::Done => return Ok(entries),
                    NextRead::StartOver => break,
                    NextRead::FromDisk(extent) => extent,
                };
                match self.reader.read(&extent, bytes_max, &mut weight, &mut entries) {
                    Ok(()) if weight >= bytes_max => return Ok(entries),
                    Ok(()) => {}
                    // A purge has removed the segment meanwhile, so the read starts over.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => break,
                    Err(error) => return Err(error),
                }
            }
        }
        Err(io::Error::other(format!("entries {range:?} change faster than they can be read")))
    }

    fn is_cached(&self, range: &Range<u64>) -> bool {
        self.shared.state.lock().tail.cached_from().is_some_and(|first| first <= range.start)
    }

    fn bytes_after(&self, index: u64) -> u64 {
        self.shared.state.lock().index.bytes_after(index)
    }

    fn first_index_within(&self, bytes_max: u64) -> u64 {
        self.shared.state.lock().index.first_index_within(bytes_max)
    }

    fn scrub(&self, throttle: Throttle<'_>) -> Result<bool, StorageError> {
        let (closed, active) = {
            let state = self.shared.state.lock();
            (state.index.closed_segments(), state.active)
        };
        let is_purged = |number| self.shared.state.lock().index.is_purged(number);
        scrub::scrub(&*self.disk, closed, active, is_purged, throttle)
    }

    fn close_segment(&self, done: OnDurable) -> io::Result<()> {
        self.queue(Some(done), record::STATE_BYTES, |_| Ok(true), |_, _| Operation::CloseSegment)
    }

    fn fsync_histogram(&self) -> Option<Arc<Histogram>> {
        Some(self.shared.fsyncs.clone())
    }
}

impl<P: Payload> Drop for DiskLog<P> {
    fn drop(&mut self) {
        self.shared.state.lock().closing = true;
        self.shared.work.notify_one();
        // The writer is joined, so that everything is written and the directory is free once the log is dropped.
        if self.writer.take().is_some_and(|writer| writer.join().is_err()) {
            log::error!("the thread that writes the Raft log panicked");
        }
    }
}
