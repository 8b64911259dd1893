//! A database on a disk that may be full: what it takes, and writes that wait for space.
//!
//! After a flush has failed for lack of space, RocksDB refuses all writes. It recovers by itself once there is space and no flush is
//! queued. So no flush may be requested meanwhile, not even by a compaction.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use rocksdb::{
    properties, BottommostLevelCompaction, CompactOptions, ErrorKind, FlushOptions, Range, WriteBatch,
    WriteOptions, DB,
};
use vaultdb_kv::{DiskBudget, KeyBounds, StoreSpace};

use super::settings;
use crate::disk_space::{is_disk_full, retry_while_full};
use crate::engine::key_layout;
use crate::error::StorageError;

/// This many neighbouring files are merged if each has less than its share of one compaction.
const MERGED_FILES: usize = 16;

pub(crate) struct BudgetedDb {
    db: DB,
    pub(super) write_options: WriteOptions,
    pub(crate) disk: Arc<DiskBudget>,
    is_abandoned: AtomicBool,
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
    /// The budget is unlimited at first.
    pub(super) fn new(db: DB) -> Self {
        let mut write_options = WriteOptions::default();
        write_options.disable_wal(true);
        Self {
            db,
            write_options,
            disk: Arc::default(),
            is_abandoned: false.into(),
            given_up: OnceLock::new(),
        }
    }

    /// Ends all writes with [`StorageError::Vacant`], also those that wait for space.
    pub(crate) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Release);
    }

    pub(crate) fn check_in_use(&self) -> Result<(), StorageError> {
        if self.is_abandoned.load(Ordering::Acquire) {
            return Err(StorageError::Vacant);
        }
        Ok(())
    }

    /// See [`retry_while_full`].
    pub(super) fn retry<E: Into<StorageError>>(
        &self,
        mut write: impl FnMut() -> Result<(), E>,
    ) -> Result<(), StorageError> {
        let attempt = || self.check_in_use().and_then(|()| write().map_err(Into::into));
        retry_while_full(&self.disk, attempt).inspect_err(|error| {
            // Background work such as the cleanup only logs its errors, and would begin the next wait.
            if is_disk_full(error) {
                self.given_up.get_or_init(|| error.repeated());
            }
        })
    }

    pub(crate) fn write_batch(&self, batch: &WriteBatch) -> Result<(), StorageError> {
        // A write consumes its batch, even if it fails.
        self.retry(|| self.db.write_opt(WriteBatch::from_data(batch.data()), &self.write_options))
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
        let small_bytes = settings::compaction_bytes(&self.disk) as usize / MERGED_FILES;
        let mut files = self.db.live_files()?;
        files.retain(|file| file.level > 0);
        files.sort_unstable_by(|a, b| a.start_key.cmp(&b.start_key));
        let run = files.windows(MERGED_FILES).find(|run| run.iter().all(|file| file.size < small_bytes));
        if let Some([first, .., last]) = run.filter(|_| !self.disk.refuses_values()) {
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

    /// Fails if a flush or compaction has failed for any other reason than a full disk, or if a wait for space has expired. Never waits.
    pub(super) fn check_background_work(&self) -> Result<(), StorageError> {
        if let Some(error) = self.given_up.get() {
            return Err(error.repeated());
        }
        if self.property(properties::BACKGROUND_ERRORS)? == 0 {
            return Ok(());
        }
        match self.write_nothing() {
            Err(error) if !is_disk_full(&error) => Err(error.into()),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Returns the reason for which RocksDB refuses writes.
    pub(super) fn write_nothing(&self) -> Result<(), rocksdb::Error> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        options.set_no_slowdown(true);
        match self.db.write_opt(WriteBatch::default(), &options) {
            Err(stalled) if stalled.kind() == ErrorKind::Incomplete => Ok(()),
            written => written,
        }
    }

    pub(super) fn space(&self) -> Result<StoreSpace, StorageError> {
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
        let compaction_bytes = level_0_bytes + settings::compaction_bytes(&self.disk).max(2 * largest_bytes);
        let memtable_bytes = self.property(properties::CUR_SIZE_ALL_MEM_TABLES)?;
        Ok(StoreSpace {
            bytes: memtable_bytes + file_bytes,
            record_bytes: self.record_bytes(&KeyBounds::default()),
            headroom_bytes: memtable_bytes + compaction_bytes.min(file_bytes),
        })
    }

    /// An estimate of what the records of these keys take in files.
    pub(crate) fn record_bytes(&self, bounds: &KeyBounds) -> u64 {
        let (lower, upper) = key_layout::data_bounds(bounds);
        if lower >= upper {
            return 0;
        }
        self.db.get_approximate_sizes(&[Range::new(&lower, &upper)]).into_iter().sum()
    }
}
