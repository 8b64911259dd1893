//! One RocksDB database in a directory of its own.
//!
//! RocksDB's own write-ahead log is disabled, since the Raft log serves as one: writes that were not flushed are
//! applied again after a crash.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{properties, ErrorKind, Options, ReadOptions, WaitForCompactOptions, WriteBatch, DB};
use vaultdb_kv::{Attribution, Revision, Value, Versions};

use super::batch::Batch;
use super::budgeted::BudgetedDb;
use super::bulk::{self, BulkWriter, BULK_DIR};
use super::cleaning::Garbage;
use super::compactions::{self, AutomaticCompactions};
use super::retry::Retry;
use super::scan::read_options;
use super::{manifest, metadata, parallel_reads, settings, staging, statistics};
use crate::durable_fs::{self, OwnedDir};
use crate::engine::interface::EngineStats;
use crate::engine::key_layout;
use crate::engine::pending_writes::PendingWrites;
use crate::engine::summaries::Summaries;
use crate::error::{ReadFailure, StorageError};
use crate::page_cache;
use crate::state::changes::{Changes, Metadata};
use crate::state::record::{Position, Record};
use crate::state::size::Size;
use crate::types::{AppliedState, LogId, Throttle, SCRUB_CHUNK_BYTES};

/// The suffix of the files that RocksDB never changes once they are written, so that a hard link is a copy.
pub(crate) const IMMUTABLE_SUFFIX: &str = ".sst";
/// For each byte that a write adds, this many may be scanned for statistics. Splitting ranges takes two, on average. The rest lets the
/// statistics catch up after many ranges became due at once.
const STATISTICS_FACTOR: u64 = 3;

pub(crate) struct RocksEngine {
    // This field is declared before `dir`, so that the database is closed before its directory is removed.
    pub(crate) db: BudgetedDb,
    dir: OwnedDir,
    options: Options,
    read_options: ReadOptions,
    memory_only: ReadOptions,
    /// The number of writes since the database was opened, and of those that are metadata. `keys_estimate` uses both.
    writes: AtomicU64,
    metadata_writes: AtomicU64,
    pub(crate) garbage: Garbage,
    retry: Mutex<Retry>,
    pub(crate) automatic_compactions: AutomaticCompactions,
}

impl RocksEngine {
    /// Creates a database in `dir`, which must not contain one.
    pub(crate) fn create(options: &Options, dir: &Path) -> Result<Self, StorageError> {
        let mut options = options.clone();
        options.create_if_missing(true);
        options.set_error_if_exists(true);
        let engine = Self::open(&options, dir)?;
        for name in durable_fs::names(dir)? {
            durable_fs::sync(&dir.join(name))?;
        }
        durable_fs::sync(dir)?;
        Ok(engine)
    }

    pub(crate) fn open(options: &Options, dir: &Path) -> Result<Self, StorageError> {
        manifest::check(dir)?;
        let mut options = options.clone();
        let automatic_compactions = AutomaticCompactions::configure(&mut options, dir);
        let db = BudgetedDb::new(DB::open(&options, dir).map_err(|error| open_error(dir, error))?);
        durable_fs::remove_leftover(&dir.join(BULK_DIR));
        staging::discard_leftovers(&db)?;
        Ok(Self {
            db,
            dir: OwnedDir::new(dir.to_path_buf(), true),
            options,
            read_options: read_options(true),
            memory_only: read_options(false),
            writes: AtomicU64::new(0),
            metadata_writes: AtomicU64::new(0),
            garbage: Garbage::default(),
            retry: Mutex::default(),
            automatic_compactions,
        })
    }

    /// Reads the applied state of a database that is not open, without changing it.
    pub(crate) fn read_applied(options: &Options, dir: &Path) -> Result<AppliedState, StorageError> {
        metadata::load_applied(&Self::open_read_only(options, dir)?)
    }

    /// Checks that this release can read a database that is not open, without changing it. Returns its last entry.
    pub(crate) fn check_formats(
        options: &Options,
        dir: &Path,
        versions: Versions,
    ) -> Result<Option<LogId>, StorageError> {
        let db = Self::open_read_only(options, dir)?;
        // The version is checked before anything else is read, which may have a format that this release does not know.
        StorageError::check_cluster_version(metadata::load_version(&db)?, versions)?;
        Ok(metadata::load_applied(&db)?.log_id)
    }

    fn open_read_only(options: &Options, dir: &Path) -> Result<DB, StorageError> {
        manifest::check(dir)?;
        let mut options = options.clone();
        options.set_skip_stats_update_on_db_open(true);
        DB::open_for_read_only(&options, dir, false).map_err(|error| open_error(dir, error))
    }

    /// Reads a database that is not open from the disk and verifies all checksums.
    pub(crate) fn scrub(options: &Options, dir: &Path, throttle: Throttle<'_>) -> Result<bool, StorageError> {
        let mut read = |is_direct| {
            let mut options = settings::for_scrub(options);
            options.set_use_direct_reads(is_direct);
            verify(&Self::open_read_only(&options, dir)?, throttle)
        };
        // Direct reads leave the page cache to the clients. Not every file system has them, and a disk may fail only once.
        read(true).or_else(|_| {
            page_cache::evict_dir(dir, |_| true);
            read(false)
        })
    }

    /// Checks the files from which the next start would find the tables. An open database does not read them again.
    pub(crate) fn check_manifest(&self) -> Result<(), StorageError> {
        page_cache::evict_dir(&self.dir.path(), |name| !name.ends_with(IMMUTABLE_SUFFIX));
        // RocksDB may be replacing its manifest at the first attempt.
        self.dir.with_path(|dir| manifest::check_current(dir).or_else(|_| manifest::check_current(dir)))
    }

    /// Flushes, then copies the database into `target`, which must not exist, with hard links for immutable files. Returns the state
    /// of the copy, since more entries may be applied meanwhile.
    pub(crate) fn checkpoint(&self, target: &Path) -> Result<AppliedState, StorageError> {
        let written = metadata::load_applied(&self.db)?.log_id;
        self.db.flush()?;
        Checkpoint::new(&*self.db)?.create_checkpoint(target)?;
        let copied = Self::read_applied(&self.options, target)?;
        match copied.log_id >= written {
            true => Ok(copied),
            false => Err(StorageError::corrupt(self.dir.path().display(), "its manifest has lost its end")),
        }
    }

    /// Removes the directory when the engine is dropped.
    pub(crate) fn remove_on_drop(&self) {
        self.dir.set_keep(false);
    }

    pub(crate) fn record(&self, key: &[u8], may_wait: bool) -> Result<Option<Record>, ReadFailure> {
        let options = if may_wait { &self.read_options } else { &self.memory_only };
        let found = key_layout::with_data_key(key, |key| self.db.get_pinned_opt(key, options))?;
        Ok(found.map(|stored| key_layout::decode_record(&stored)).transpose()?)
    }

    pub(crate) fn attribution(&self, key: &[u8]) -> Result<Option<(Position, Attribution)>, ReadFailure> {
        let found = key_layout::with_data_key(key, |key| self.db.get_pinned_opt(key, &self.read_options))?;
        Ok(found.map(|stored| key_layout::decode_attribution(&stored)).transpose()?)
    }

    pub(crate) fn value(&self, position: Position, may_wait: bool) -> Result<Option<Value>, ReadFailure> {
        let options = if may_wait { &self.read_options } else { &self.memory_only };
        let found = self.db.get_pinned_opt(key_layout::value_key(position), options)?;
        Ok(found.map(|value| Value::copy_from_slice(&value)))
    }

    pub(crate) fn values(&self, positions: &[Position]) -> Result<Vec<Option<Value>>, ReadFailure> {
        let get = |key: &[u8], options| {
            Ok(self.db.get_pinned_opt(key, &options)?.map(|value| Value::copy_from_slice(&value)))
        };
        parallel_reads::read_blobs(positions, get).into_iter().collect()
    }

    /// Writes `pending`, then `changes` with the metadata on which they are based, in one atomic step. Nothing else may be written
    /// meanwhile.
    pub(crate) fn write(
        &self,
        pending: &PendingWrites,
        changes: Option<(&Metadata, &Changes<'_>)>,
        summaries: &RwLock<Summaries>,
    ) -> Result<(), StorageError> {
        let batch = Batch::count(pending, changes, summaries);
        let encode = || {
            let (writes, metadata_writes) = batch.encode();
            self.writes.fetch_add(writes.len() as u64, Ordering::Relaxed);
            self.metadata_writes.fetch_add(metadata_writes as u64, Ordering::Relaxed);
            writes
        };
        match changes.and_then(|(_, changes)| changes.bulk.as_ref()) {
            None => self.db.write_with(encode)?,
            Some(files) => {
                self.db.flush()?;
                self.db.retry(|| bulk::ingest(&self.db, &self.options, files, encode()))?;
            }
        }
        let last_written = changes.map_or(pending.log_id, |(_, changes)| changes.log_id);
        self.db.note_applied(last_written.index)?;
        if changes.is_some_and(|(_, changes)| changes.staging.discards) {
            self.db.flush()?;
            staging::discard(&self.db)?;
            self.garbage.has_staging.store(true, Ordering::Relaxed);
        }
        // Without a history, writes do not know what they replace.
        let Some(revision) = batch.revision else { return Ok(()) };
        Ok(statistics::collect(&self.db, summaries, revision, batch.scan_bytes * STATISTICS_FACTOR)?)
    }

    pub(crate) fn begin_bulk(&self) -> Result<BulkWriter<'_>, StorageError> {
        self.db.check_in_use()?;
        BulkWriter::new(&self.options, &self.dir.path())
    }

    pub(crate) fn load_summaries(&self, range_bytes_max: u64) -> Result<Summaries, StorageError> {
        let stored = statistics::load(&self.db)?;
        if stored.is_none() {
            let mut batch = WriteBatch::default();
            statistics::discard(&mut batch);
            self.db.write_batch(&batch)?;
        }
        Ok(Summaries::new(stored.unwrap_or_default(), range_bytes_max))
    }

    /// Collects the statistics of about `bytes_max` of the ranges that are due, and stores them. Nothing else may be written meanwhile.
    pub(crate) fn collect_statistics(
        &self,
        summaries: &RwLock<Summaries>,
        bytes_max: u64,
    ) -> Result<(), StorageError> {
        if summaries.read().next_due().is_none() || self.db.get_pinned(key_layout::HISTORY)?.is_none() {
            return Ok(());
        }
        let AppliedState { log_id, revision, .. } = metadata::load_applied(&self.db)?;
        statistics::collect(&self.db, summaries, revision, bytes_max)?;
        let mut batch = WriteBatch::default();
        statistics::put(&mut batch, &summaries.write().take_unsaved(), log_id.unwrap_or_default());
        self.db.write_batch(&batch)
    }

    /// Calls [`Garbage::reclaim`], unless that has just failed for lack of space.
    pub(crate) fn reclaim(&self, below: Revision, live_bytes: u64) -> Result<(), StorageError> {
        let mut retry = self.retry.lock();
        let garbage_bytes = self.garbage.bytes(&self.db)?;
        if retry.needs_preparation(Instant::now(), garbage_bytes) {
            compactions::end_caution(&self.db, &self.options)?;
            retry.note_preparation(Instant::now(), garbage_bytes);
        }
        if compactions::is_space_short(&self.db.disk) && !retry.allows_attempt(Instant::now()) {
            return Ok(());
        }
        let is_complete = self.garbage.reclaim(&self.db, below, live_bytes)?;
        if !is_complete {
            retry.note_failure(Instant::now(), self.garbage.bytes(&self.db)?);
            return Ok(());
        }
        *retry = Retry::Unneeded;
        self.db.merge_small_files()
    }

    /// Writes and flushes changes that no log entry would repeat after a crash.
    pub(crate) fn write_durably(&self, batch: WriteBatch) -> Result<(), StorageError> {
        self.db.write_batch(&batch)?;
        self.db.flush()
    }

    /// Flushes, then waits until no compaction is running or due.
    pub(crate) fn wait_for_compactions(&self, timeout: Duration) -> Result<(), StorageError> {
        let mut options = WaitForCompactOptions::default();
        options.set_flush(true);
        options.set_timeout(u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX));
        Ok(self.db.wait_for_compact(&options)?)
    }

    pub(crate) fn stats(&self) -> Result<EngineStats, StorageError> {
        self.db.check_background_work()?;
        Ok(EngineStats {
            keys_estimate: self.keys_estimate()?,
            disk_bytes: self.disk_bytes()?,
            space: self.db.space()?,
        })
    }

    pub(crate) fn disk_bytes(&self) -> Result<u64, StorageError> {
        durable_fs::file_bytes(&self.dir.path())
    }

    /// RocksDB counts every write in a memtable as a key. The applied id is written with every batch and would
    /// dominate a small store, so metadata is subtracted in proportion to its share of all writes.
    fn keys_estimate(&self) -> Result<u64, StorageError> {
        let in_memtables = self.db.property(properties::NUM_ENTRIES_ACTIVE_MEM_TABLE)?
            + self.db.property(properties::NUM_ENTRIES_IMM_MEM_TABLES)?;
        let writes = self.writes.load(Ordering::Relaxed).max(1);
        let metadata_writes = self.metadata_writes.load(Ordering::Relaxed);
        let metadata = (u128::from(in_memtables) * u128::from(metadata_writes)).div_ceil(u128::from(writes));
        let metadata = u64::try_from(metadata).unwrap_or(u64::MAX);
        Ok(self.db.property(properties::ESTIMATE_NUM_KEYS)?.saturating_sub(metadata))
    }
}

/// Classifies an error of opening. A file that is missing or has unknown content is damage, but a lock of another process is not.
fn open_error(dir: &Path, error: rocksdb::Error) -> StorageError {
    match (error.kind(), error.into()) {
        (_, StorageError::Corrupt { reason, .. }) => StorageError::corrupt(dir.display(), reason),
        (ErrorKind::NotFound | ErrorKind::InvalidArgument, error) => {
            StorageError::corrupt(dir.display(), error)
        }
        (_, error) => error,
    }
}

/// Reads a whole database. RocksDB verifies the checksum of each block. The counts of keys show a table that is missing as a whole.
fn verify(db: &DB, throttle: Throttle<'_>) -> Result<bool, StorageError> {
    let ranges = statistics::load(db)?.unwrap_or_default();
    // The first size is that of the keys before all stored ranges.
    let mut sizes = vec![Size::default(); ranges.len() + 1];
    let mut passed = 0;
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_verify_checksums(true);
    options.set_readahead_size(SCRUB_CHUNK_BYTES);
    let mut items = db.raw_iterator_opt(options);
    items.seek_to_first();
    let mut read = 0;
    while let Some((key, stored)) = items.item() {
        if let Some((&key_layout::DATA, key)) = key.split_first() {
            let (header, value) = key_layout::split_record(stored)?;
            passed += ranges[passed..].iter().take_while(|(start, _)| start <= key).count();
            sizes[passed] += Size::of(key, header.exists().then(|| value.len()));
        }
        read += key.len() + stored.len();
        if read >= SCRUB_CHUNK_BYTES {
            if !throttle(read as u64) {
                return Ok(false);
            }
            read = 0;
        }
        items.next();
    }
    items.status()?;
    for ((_, summary), found) in ranges.iter().zip(&sizes[1..]) {
        summary.check(*found)?;
    }
    Ok(throttle(read as u64))
}
