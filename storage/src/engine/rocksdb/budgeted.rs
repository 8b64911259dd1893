//! A database on a disk that may be full: what it takes, and writes that wait for space.
//!
//! After a flush has failed for lack of space, RocksDB refuses all writes. It recovers by itself once there is space and no flush is
//! queued. So no flush may be requested meanwhile, not even by a compaction.
//!
//! Invariant: no write waits inside RocksDB. RocksDB stalls writes while its flushes or compactions are behind. If those then find the
//! disk full, it keeps a stalled write until there is space, and reports nothing. Such a write could not be ended, and would keep the
//! database from being removed.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rocksdb::{
    properties, BottommostLevelCompaction, CompactOptions, ErrorKind, FlushOptions, Range, WriteBatch,
    WriteOptions, DB,
};
use vaultdb_kv::{DiskBudget, KeyBounds, StoreSpace};

use crate::disk_space::{is_disk_full, retry_while_full, NO_SPACE};
use crate::engine::key_layout;
use crate::error::StorageError;

/// This many neighbouring files are merged if each has less than its share of one compaction.
const MERGED_FILES: usize = 16;
/// A stalled write is tried again after this time. RocksDB credits the pause against the rate that it allows.
const STALL_PAUSE: Duration = Duration::from_millis(5);
/// A write fails after a stall of this length.
const STALL_MAX: Duration = Duration::from_secs(3_600);

pub(crate) struct BudgetedDb {
    db: DB,
    write_options: WriteOptions,
    pub(crate) disk: Arc<DiskBudget>,
    is_abandoned: AtomicBool,
    /// This is 0 until the first entry is written.
    applied_index: AtomicU64,
    /// The bytes that were written since [`Self::note_applied`] last reported the space.
    unreported_bytes: AtomicU64,
    /// The error of a write that has given up waiting for space.
    given_up: OnceLock<StorageError>,
}

impl std::ops::Deref for BudgetedDb {
    type Target = DB;

    fn deref(&self) -> &DB {
        &self.db
    }
}

impl BudgetedDb {
    /// Wraps an open database. Its budget is unlimited at first.
    pub(super) fn new(db: DB) -> Self {
        let mut write_options = WriteOptions::default();
        write_options.disable_wal(true);
        write_options.set_no_slowdown(true);
        Self {
            db,
            write_options,
            disk: Arc::default(),
            is_abandoned: false.into(),
            applied_index: 0.into(),
            unreported_bytes: 0.into(),
            given_up: OnceLock::new(),
        }
    }

    /// Ends all writes with [`StorageError::AwaitingSnapshot`], also those that are stalled or wait for space.
    pub(crate) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Release);
    }

    pub(crate) fn check_in_use(&self) -> Result<(), StorageError> {
        if self.is_abandoned.load(Ordering::Acquire) {
            return Err(StorageError::AwaitingSnapshot);
        }
        Ok(())
    }

    /// See [`retry_while_full`].
    pub(super) fn retry<E: Into<StorageError>>(
        &self,
        mut write: impl FnMut() -> Result<(), E>,
    ) -> Result<(), StorageError> {
        let attempt = || self.check_in_use().and_then(|()| write().map_err(Into::into));
        let written = retry_while_full(&self.disk, attempt);
        if let Err(error) = &written {
            // The error is kept, because background work such as the cleanup only logs it, and would begin the next wait.
            if is_disk_full(error) {
                self.given_up.get_or_init(|| error.repeated());
            }
        }
        written
    }

    pub(crate) fn write_batch(&self, batch: &WriteBatch) -> Result<(), StorageError> {
        self.write_with(|| WriteBatch::from_data(batch.data()))
    }

    /// Calls `encode` for each attempt, because a write consumes its batch even if it fails.
    pub(super) fn write_with(&self, encode: impl Fn() -> WriteBatch) -> Result<(), StorageError> {
        self.retry(|| self.write_after_stall(&encode))
    }

    /// Notes that the log is applied up to this index. After each compaction's worth of writes, it asks for a new plan of the disk.
    ///
    /// The regular report comes once a second, and a burst can fill a small disk sooner. The plan would then keep too little headroom,
    /// and would let a snapshot keep files for which there is no room.
    pub(super) fn note_applied(&self, index: u64) -> Result<(), StorageError> {
        self.applied_index.fetch_max(index, Ordering::Release);
        if self.unreported_bytes.load(Ordering::Relaxed) < self.disk.plan().compaction_bytes {
            return Ok(());
        }
        self.unreported_bytes.store(0, Ordering::Relaxed);
        self.disk.set_store(self.space()?);
        self.disk.wake_watcher();
        Ok(())
    }

    fn write_after_stall(&self, encode: &dyn Fn() -> WriteBatch) -> Result<(), StorageError> {
        let deadline = Instant::now() + STALL_MAX;
        loop {
            // RocksDB also counts a refused batch against the rate that it allows, so an empty one finds out when the stall ends.
            let written = self.try_write(WriteBatch::default()).and_then(|()| self.try_write(encode()));
            match written {
                Err(error) if is_stall(&error) && Instant::now() < deadline => {
                    std::thread::sleep(STALL_PAUSE)
                }
                written => return Ok(written?),
            }
            self.check_in_use()?;
        }
    }

    fn try_write(&self, batch: WriteBatch) -> Result<(), rocksdb::Error> {
        let bytes = batch.size_in_bytes() as u64;
        self.db.write_opt(batch, &self.write_options)?;
        self.unreported_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn flush(&self) -> Result<(), StorageError> {
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.retry(|| self.write_nothing().and_then(|()| self.db.flush_opt(&options)))
    }

    /// Compacts a range of the engine's keys. Returns `false` if that may have failed, usually for lack of space.
    pub(super) fn compact(&self, first: Option<&[u8]>, last: Option<&[u8]>) -> Result<bool, StorageError> {
        self.flush()?;
        let errors = self.property(properties::BACKGROUND_ERRORS)?;
        self.db.compact_range(first, last);
        // A database that refuses writes also refuses to compact, and does not count that.
        Ok(self.property(properties::BACKGROUND_ERRORS)? == errors && self.write_nothing().is_ok())
    }

    /// Merges one run of small files, if there is any. RocksDB merges only files that overlap, so rare large values would add a file
    /// with each compaction of level 0, for ever. What fails is tried again by the next call.
    pub(super) fn merge_small_files(&self) -> Result<(), StorageError> {
        let small_bytes = self.disk.plan().compaction_bytes as usize / MERGED_FILES;
        let mut files = self.db.live_files()?;
        files.retain(|file| file.level > 0);
        files.sort_unstable_by(|a, b| a.start_key.cmp(&b.start_key));
        let run = files.windows(MERGED_FILES).find(|run| run.iter().all(|file| file.size < small_bytes));
        if let Some([first, .., last]) = run.filter(|_| self.disk.plan().is_open()) {
            let mut options = CompactOptions::default();
            options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
            self.flush()?;
            self.db.compact_range_opt(first.start_key.as_ref(), last.start_key.as_ref(), &options);
        }
        Ok(())
    }

    pub(crate) fn property(&self, name: &properties::PropName) -> Result<u64, StorageError> {
        Ok(self.db.property_int_value(name)?.unwrap_or(0))
    }

    /// Fails if a flush or compaction has failed for another reason than a full disk, or if a wait for space has expired. It never waits.
    pub(super) fn check_background_work(&self) -> Result<(), StorageError> {
        if let Some(error) = self.given_up.get() {
            return Err(error.repeated());
        }
        if self.property(properties::BACKGROUND_ERRORS)? == 0 {
            return Ok(());
        }
        match self.write_nothing() {
            // RocksDB does not recover from an exceeded quota. The node exits instead, and its next start waits.
            Err(error) if !error.to_string().contains(NO_SPACE) => Err(error.into()),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Writes an empty batch, which fails with the reason if RocksDB refuses writes. A stall does not count.
    pub(super) fn write_nothing(&self) -> Result<(), rocksdb::Error> {
        match self.try_write(WriteBatch::default()) {
            Err(error) if is_stall(&error) => Ok(()),
            written => written,
        }
    }

    pub(super) fn space(&self) -> Result<StoreSpace, StorageError> {
        // The index is read first, and then the memtables, so that a write or a flush meanwhile is counted twice instead of not at all.
        let applied_index = Some(self.applied_index.load(Ordering::Acquire)).filter(|index| *index > 0);
        let memtable_bytes = self.property(properties::CUR_SIZE_ALL_MEM_TABLES)?;
        let mut file_bytes = 0;
        let mut level_0_bytes = 0;
        let mut largest_bytes = 0;
        for file in self.db.live_files()? {
            let bytes = file.size as u64;
            file_bytes += bytes;
            largest_bytes = bytes.max(largest_bytes);
            if file.level == 0 {
                level_0_bytes += bytes;
            }
        }
        // Level 0 is compacted as a whole. A restore or a node with a larger disk may have written larger files than this one does.
        let compaction_bytes = level_0_bytes + self.disk.plan().compaction_bytes.max(2 * largest_bytes);
        Ok(StoreSpace {
            bytes: memtable_bytes + file_bytes,
            record_bytes: self.record_bytes(&KeyBounds::default()),
            headroom_bytes: memtable_bytes + compaction_bytes.min(file_bytes),
            applied_index,
        })
    }

    /// Estimates the space that the records of these keys take in files.
    pub(crate) fn record_bytes(&self, bounds: &KeyBounds) -> u64 {
        let (lower, upper) = key_layout::data_bounds(bounds);
        if lower >= upper {
            return 0;
        }
        self.db.get_approximate_sizes(&[Range::new(&lower, &upper)]).into_iter().sum()
    }
}

/// Returns whether RocksDB has refused a write because of a stall. Such a write has changed nothing.
fn is_stall(error: &rocksdb::Error) -> bool {
    error.kind() == ErrorKind::Incomplete
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::mpsc::{channel, Receiver, RecvTimeoutError, Sender};

    use rocksdb::CompactionDecision;
    use tempfile::TempDir;
    use vaultdb_kv::disk::{DiskSettings, Volume};

    use super::super::settings;
    use super::*;
    use crate::options::StoreOptions;

    const LEVEL_0_FILES: i32 = 2;
    const LIMIT: Duration = Duration::from_secs(60);

    /// A database whose compaction hangs until `hold` is dropped. That field comes first, because closing waits for the compaction.
    struct Behind {
        hold: Sender<()>,
        db: Arc<BudgetedDb>,
        _dir: TempDir,
    }

    impl Behind {
        /// Writes are slowed down, or stopped if level 0 has reached `stop_files`.
        fn new(stop_files: i32) -> Self {
            let dir = tempfile::tempdir().unwrap();
            let (hold, held) = channel();
            let mut options = settings::options(&StoreOptions::default());
            options.create_if_missing(true);
            options.set_level_zero_file_num_compaction_trigger(LEVEL_0_FILES);
            options.set_level_zero_slowdown_writes_trigger(LEVEL_0_FILES);
            options.set_level_zero_stop_writes_trigger(stop_files);
            // All databases of the process share the threads, and other tests need some.
            options.set_max_background_jobs(8);
            options.set_compaction_filter("hanging", move |_: u32, _: &[u8], _: &[u8]| {
                held.recv().ok();
                CompactionDecision::Keep
            });
            let db = Arc::new(BudgetedDb::new(DB::open(&options, dir.path()).unwrap()));
            for _ in 0..LEVEL_0_FILES {
                db.put("flushed", "value").unwrap();
                db.flush().unwrap();
            }
            Self { hold, db, _dir: dir }
        }

        fn begin_write(&self) -> Receiver<Result<(), StorageError>> {
            let (tell, outcome) = channel();
            let db = self.db.clone();
            let mut batch = WriteBatch::default();
            batch.put("key", vec![0; 1 << 20]);
            std::thread::spawn(move || {
                let written = db.write_batch(&batch);
                drop(db);
                tell.send(written).ok();
            });
            outcome
        }

        fn begin_stopped_write(&self) -> Receiver<Result<(), StorageError>> {
            let outcome = self.begin_write();
            assert!(matches!(outcome.recv_timeout(40 * STALL_PAUSE), Err(RecvTimeoutError::Timeout)));
            outcome
        }
    }

    #[test]
    fn the_plan_learns_of_a_burst_while_it_lasts() {
        const BATCH_BYTES: u64 = 100 << 10;
        let dir = tempfile::tempdir().unwrap();
        let mut options = settings::options(&StoreOptions::default());
        options.create_if_missing(true);
        let db = BudgetedDb::new(DB::open(&options, dir.path()).unwrap());
        let settings = DiskSettings { free_bytes_min: 1 << 20, ballast_bytes: 0, quota_bytes: None };
        let volume = Volume { total_bytes: 64 << 20, free_bytes: 64 << 20, ..Volume::default() };
        let lag_bytes_max = db.disk.measure(&settings, volume).compaction_bytes;

        for batches in 1..=50_u64 {
            let mut batch = WriteBatch::default();
            batch.put(batches.to_be_bytes(), vec![0; BATCH_BYTES as usize]);
            db.write_batch(&batch).unwrap();
            db.note_applied(batches).unwrap();
            let StoreSpace { bytes: known_bytes, applied_index, .. } = db.disk.store();
            assert!(known_bytes >= applied_index.unwrap_or(0) * BATCH_BYTES);
            assert!(known_bytes + lag_bytes_max >= batches * BATCH_BYTES, "{known_bytes} after {batches}");
        }
    }

    #[test]
    fn a_stopped_write_ends_when_the_database_is_abandoned() {
        let behind = Behind::new(LEVEL_0_FILES);
        let outcome = behind.begin_stopped_write();
        behind.db.abandon();
        assert!(matches!(outcome.recv_timeout(LIMIT), Ok(Err(StorageError::AwaitingSnapshot))));
        assert_eq!(behind.db.get("key").unwrap(), None);
    }

    #[test]
    fn a_stopped_write_succeeds_after_the_compaction() {
        let behind = Behind::new(LEVEL_0_FILES);
        let outcome = behind.begin_stopped_write();
        drop(behind.hold);
        outcome.recv_timeout(LIMIT).unwrap().unwrap();
        assert!(behind.db.get("key").unwrap().is_some());
    }

    #[test]
    fn slowed_writes_succeed_during_the_compaction() {
        let behind = Behind::new(10 * LEVEL_0_FILES);
        for _ in 0..5 {
            behind.begin_write().recv_timeout(LIMIT).unwrap().unwrap();
        }
        assert!(behind.db.property(properties::ACTUAL_DELAYED_WRITE_RATE).unwrap() > 0);
    }
}
