//! One RocksDB database in a directory of its own.
//!
//! RocksDB's own write-ahead log is disabled, since the Raft log serves as one: writes that were not flushed are
//! applied again after a crash.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{properties, ErrorKind, Options, ReadOptions, WaitForCompactOptions, WriteBatch, DB};
use vaultdb_kv::{DiskBudget, Key, KeyBounds, Value, Versions};

use super::batch::Batch;
use super::budgeted::BudgetedDb;
use super::bulk::{self, BulkWriter, BULK_DIR};
use super::cleaning::Garbage;
use super::event_cursor::EventCursor;
use super::scan::read_options;
use super::view::RocksView;
use super::{event_blocks, leases, manifest, metadata, scan, settings, staging, survey};
use crate::durable_fs::{self, OwnedDir};
use crate::engine::interface::{EngineStats, VisitEvent, VisitRecord};
use crate::engine::key_layout;
use crate::engine::pending_writes::PendingWrites;
use crate::engine::summaries::Summaries;
use crate::error::{ReadFailure, StorageError};
use crate::state::changes::{Changes, Metadata};
use crate::state::leases::{LeaseKeyRange, Leases};
use crate::state::record::{Position, Record};
use crate::types::{AppliedState, Throttle, SCRUB_CHUNK_BYTES};

/// How RocksDB reports a file that does not exist or has an unusable name.
const MISSING_FILE: [&str; 3] = ["No such file or directory", "Is a directory", "Not a directory"];
/// A split scans what was added twice, on average. The rest lets the surveys catch up after many ranges became due at once.
const SURVEY_FACTOR: u64 = 3;

pub(crate) struct RocksEngine {
    // Declared before `dir`, so that the database is closed before its directory is removed.
    pub(crate) db: BudgetedDb,
    dir: OwnedDir,
    options: Options,
    read_options: ReadOptions,
    memory_only: ReadOptions,
    /// Writes since the database was opened, and those of them that are metadata: see `keys_estimate`.
    writes: AtomicU64,
    metadata_writes: AtomicU64,
    pub(crate) garbage: Garbage,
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
        let db = BudgetedDb::new(DB::open(options, dir).map_err(|error| open_error(dir, error))?);
        durable_fs::remove_leftover(&dir.join(BULK_DIR));
        staging::discard_leftovers(&db, &db.write_options)?;
        Ok(Self {
            db,
            dir: OwnedDir::new(dir.to_path_buf(), true),
            options: options.clone(),
            read_options: read_options(true),
            memory_only: read_options(false),
            writes: AtomicU64::new(0),
            metadata_writes: AtomicU64::new(0),
            garbage: Garbage::default(),
        })
    }

    pub(crate) fn set_budget(&mut self, disk: Arc<DiskBudget>) {
        self.db.disk = disk;
    }

    /// Reads the applied state of a database that is not open, without changing it.
    pub(crate) fn read_applied(options: &Options, dir: &Path) -> Result<AppliedState, StorageError> {
        metadata::load_applied(&Self::open_read_only(options, dir)?)
    }

    /// Checks that this release can read a database that is not open, without changing it.
    pub(crate) fn check_formats(
        options: &Options,
        dir: &Path,
        versions: Versions,
    ) -> Result<(), StorageError> {
        let db = Self::open_read_only(options, dir)?;
        // Before anything else is read, which may have a format that this release does not know.
        StorageError::check_cluster_version(metadata::load_version(&db)?, versions)?;
        metadata::load_applied(&db).map(drop)
    }

    fn open_read_only(options: &Options, dir: &Path) -> Result<DB, StorageError> {
        manifest::check(dir)?;
        let mut options = options.clone();
        options.set_skip_stats_update_on_db_open(true);
        DB::open_for_read_only(&options, dir, false).map_err(|error| open_error(dir, error))
    }

    /// Reads a database that is not open from the disk and verifies all checksums.
    pub(crate) fn scrub(options: &Options, dir: &Path, throttle: Throttle<'_>) -> Result<bool, StorageError> {
        let db = Self::open_read_only(&settings::for_scrub(options), dir)?;
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_verify_checksums(true);
        options.set_readahead_size(SCRUB_CHUNK_BYTES);
        let mut items = db.raw_iterator_opt(options);
        items.seek_to_first();
        let mut read = 0;
        while let Some((key, stored)) = items.item() {
            if key.first() == Some(&key_layout::DATA) {
                key_layout::split_record(stored)?;
            }
            read += key.len() + stored.len();
            if read >= SCRUB_CHUNK_BYTES && !throttle(std::mem::take(&mut read) as u64) {
                return Ok(false);
            }
            items.next();
        }
        items.status()?;
        Ok(throttle(read as u64))
    }

    /// Flushes, then copies the database into `target`, which must not exist, with hard links for immutable files.
    pub(crate) fn checkpoint(&self, target: &Path) -> Result<(), StorageError> {
        self.db.flush()?;
        Checkpoint::new(&*self.db)?.create_checkpoint(target)?;
        Ok(())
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

    pub(crate) fn event_cursor(&self, may_wait: bool) -> EventCursor<'_> {
        EventCursor::new(&self.db, may_wait)
    }

    pub(crate) fn lease_keys(
        &self,
        range: LeaseKeyRange<'_>,
        may_wait: bool,
    ) -> Result<Vec<Key>, ReadFailure> {
        leases::keys(&self.db, read_options(may_wait), range, may_wait)
    }

    pub(crate) fn value(&self, position: Position, may_wait: bool) -> Result<Option<Value>, ReadFailure> {
        let options = if may_wait { &self.read_options } else { &self.memory_only };
        let found = self.db.get_pinned_opt(key_layout::value_key(position), options)?;
        Ok(found.map(|value| Value::copy_from_slice(&value)))
    }

    pub(crate) fn staged(&self, name: &[u8]) -> Result<Option<Bytes>, StorageError> {
        staging::get(&self.db, name)
    }

    /// Returns `false` if `visit` has ended the scan.
    pub(crate) fn scan_records(
        &self,
        bounds: &KeyBounds,
        reverse: bool,
        visit: VisitRecord<'_>,
    ) -> Result<bool, ReadFailure> {
        scan::records(&self.db, read_options(true), bounds, reverse, visit)
    }

    pub(crate) fn scan_events(
        &self,
        from: Position,
        may_wait: bool,
        visit: VisitEvent<'_>,
    ) -> Result<(), ReadFailure> {
        event_blocks::visit_from(&self.db, read_options(may_wait), from, visit)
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
            None => self.db.retry(|| self.db.write_opt(encode(), &self.db.write_options))?,
            Some(files) => {
                self.db.flush()?;
                self.db.retry(|| bulk::ingest(&self.db, &self.options, files, encode()))?;
            }
        }
        if changes.is_some_and(|(_, changes)| changes.staging.discards) {
            self.db.flush()?;
            self.db.retry(|| staging::discard(&self.db, &self.db.write_options))?;
            self.garbage.has_staging.store(true, Ordering::Relaxed);
        }
        // Without a history, writes do not know what they replace.
        let Some(revision) = batch.revision else { return Ok(()) };
        Ok(survey::run(&self.db, summaries, revision, batch.scan_bytes * SURVEY_FACTOR)?)
    }

    pub(crate) fn begin_bulk(&self) -> Result<BulkWriter<'_>, StorageError> {
        self.db.check_in_use()?;
        BulkWriter::new(&self.options, &self.dir.path())
    }

    pub(crate) fn load_summaries(&self, range_bytes_max: u64) -> Result<Summaries, StorageError> {
        let stored = survey::load(&self.db)?;
        if stored.is_none() {
            let mut batch = WriteBatch::default();
            survey::discard(&mut batch);
            self.db.write_batch(&batch)?;
        }
        Ok(Summaries::new(stored.unwrap_or_default(), range_bytes_max))
    }

    /// Surveys about `bytes_max` of the ranges that are due, and stores the result. Nothing else may be written meanwhile.
    pub(crate) fn survey(&self, summaries: &RwLock<Summaries>, bytes_max: u64) -> Result<(), StorageError> {
        if summaries.read().next_due().is_none() || self.db.get_pinned(key_layout::HISTORY)?.is_none() {
            return Ok(());
        }
        let AppliedState { log_id, revision, .. } = metadata::load_applied(&self.db)?;
        survey::run(&self.db, summaries, revision, bytes_max)?;
        let mut batch = WriteBatch::default();
        survey::put(&mut batch, &summaries.write().take_unsaved(), log_id.unwrap_or_default());
        self.db.write_batch(&batch)
    }

    /// For changes that no log entry repeats after a crash.
    pub(crate) fn write_durably(&self, batch: WriteBatch) -> Result<(), StorageError> {
        self.db.write_batch(&batch)?;
        self.db.flush()
    }

    /// Everything written so far, unaffected by later writes.
    pub(crate) fn view(&self) -> Result<RocksView<'_>, StorageError> {
        RocksView::new(&self.db)
    }

    pub(crate) fn load_metadata(&self) -> Result<Metadata, StorageError> {
        metadata::load(&self.db)
    }

    pub(crate) fn load_leases(&self) -> Result<Leases, StorageError> {
        leases::load(&self.db)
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
        let dir = self.dir.path();
        // A compaction may have removed the file since it was listed.
        let size = |name: &String| std::fs::metadata(dir.join(name)).map_or(0, |file| file.len());
        Ok(EngineStats {
            keys_estimate: self.keys_estimate()?,
            disk_bytes: durable_fs::names(&dir)?.iter().map(size).sum(),
            space: self.db.space()?,
        })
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

/// A file that is missing or has unknown content is damage; a lock held by another process or a disk error is not.
fn open_error(dir: &Path, error: rocksdb::Error) -> StorageError {
    let is_damage = match error.kind() {
        ErrorKind::Corruption
        | ErrorKind::NotFound
        | ErrorKind::InvalidArgument
        | ErrorKind::NotSupported => true,
        ErrorKind::IOError => {
            let text = error.to_string();
            MISSING_FILE.iter().any(|missing| text.contains(missing))
        }
        _ => false,
    };
    match is_damage {
        true => StorageError::corrupt(dir.display(), error),
        false => StorageError::Rocks(error),
    }
}
