//! Keeps RocksDB's compactions from blocking the recovery from a full disk.
//!
//! A compaction that finds the disk full does harm in three ways:
//!
//! - It keeps its unfinished files for a second. A flush fails meanwhile, and RocksDB then refuses all writes for five seconds.
//! - RocksDB turns *cautious*: it refuses each compaction unless twice its input is free. That includes the compactions of deleted
//!   data, which would write almost nothing and free the disk.
//! - The files of level 0 pile up, until flushes and writes wait for an automatic compaction that cannot succeed.

use std::fs;
use std::path::Path;

use parking_lot::Mutex;
use rocksdb::{properties, BottommostLevelCompaction, CompactOptions, Options, SstFileWriter, DB};
use vaultdb_kv::DiskBudget;

use super::budgeted::BudgetedDb;
use crate::disk_space::{is_disk_full, measure_volume};
use crate::durable_fs;
use crate::engine::key_layout;
use crate::error::StorageError;

/// This file exists briefly in the directory of the database.
const TINY_TABLE: &str = "tiny-table";
/// A cautious database asks for this many times the input of a compaction.
const CAUTION_FACTOR: u64 = 2;

/// Returns whether the next compaction may fail or be refused. An open node is never short of space.
pub(super) fn is_space_short(disk: &DiskBudget) -> bool {
    let needed_bytes = CAUTION_FACTOR * disk.store().headroom_bytes;
    let plan = disk.plan();
    !plan.is_open() && plan.free_bytes < needed_bytes
}

/// Turns automatic compactions off after a start or a failure, for as long as space is short.
///
/// The limits of level 0 are then off, too. The compactions that free the space of removed data still run.
pub(crate) struct AutomaticCompactions {
    /// This is `None` after a failed change, which RocksDB may or may not have applied.
    are_off: Mutex<Option<bool>>,
}

impl AutomaticCompactions {
    /// Changes the options with which the database in `dir` is about to be opened.
    ///
    /// RocksDB would compact at once, but the little space of a start must first take the entries that are applied again.
    pub(super) fn configure(options: &mut Options, dir: &Path) -> Self {
        let are_off = match (measure_volume(dir), durable_fs::file_bytes(dir)) {
            // The size of the next compaction is not known yet, but it is at most that of the database.
            (Ok(space), Ok(database_bytes)) => space.free_bytes < database_bytes,
            // The directory is new, or RocksDB will report what is wrong with it.
            _ => false,
        };
        options.set_disable_auto_compactions(are_off);
        Self { are_off: Mutex::new(Some(are_off)) }
    }

    /// Turns automatic compactions on or off according to the free space. The next call repeats a change that has failed.
    pub(crate) fn adjust(&self, db: &BudgetedDb) {
        let mut are_off = self.are_off.lock();
        let are_on = *are_off == Some(false);
        // RocksDB counts the flushes and compactions that have failed since it was opened.
        let has_failed = || db.property(properties::BACKGROUND_ERRORS).is_ok_and(|errors| errors > 0);
        let should_be_off = is_space_short(&db.disk) && (!are_on || has_failed());
        // A database that refuses writes runs no compactions, and must be left to its recovery.
        if *are_off == Some(should_be_off) || db.write_nothing().is_err() {
            return;
        }
        *are_off = None;
        match db.set_options(&[("disable_auto_compactions", &should_be_off.to_string())]) {
            Ok(()) => *are_off = Some(should_be_off),
            // RocksDB writes its options to a file, for which there may be no space.
            Err(error) if is_disk_full(&error) => {}
            Err(error) => log::warn!("cannot change the options of RocksDB: {error} (retrying)"),
        }
    }
}

/// Makes a cautious database try compactions again, within five seconds. This has no effect if less than a memtable is free.
///
/// RocksDB's C API has no call for this. But RocksDB stays cautious only until the input of the last compaction that it has admitted
/// would fit on the disk. So this function runs a tiny compaction, which changes no data.
pub(super) fn end_caution(db: &DB, options: &Options) -> Result<(), StorageError> {
    // The table of a refused attempt is still in the database.
    if !has_tiny_table(db)? {
        match add_tiny_table(db, options) {
            Err(error) if is_disk_full(&error) => return Ok(()),
            added => added?,
        }
    }
    let mut forced = CompactOptions::default();
    forced.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
    db.compact_range_opt(Some(key_layout::UNUSED), Some(key_layout::UNUSED), &forced);
    Ok(())
}

fn has_tiny_table(db: &DB) -> Result<bool, StorageError> {
    Ok(db.live_files()?.iter().any(|file| file.start_key.as_deref() == Some(key_layout::UNUSED)))
}

/// Adds a table that deletes one unused key. It overlaps no other table, so it is compacted alone. A flush could not ensure that.
fn add_tiny_table(db: &DB, options: &Options) -> Result<(), StorageError> {
    let path = db.path().join(TINY_TABLE);
    let mut table = SstFileWriter::create(options);
    table.open(&path)?;
    table.delete(key_layout::UNUSED)?;
    table.finish()?;
    // RocksDB copies the file, so the next attempt may overwrite one that a crash has left.
    db.ingest_external_file(vec![&path])?;
    fs::remove_file(&path).map_err(StorageError::cannot("remove", &path))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::time::Duration;

    use vaultdb_kv::disk::{DiskSettings, StoreSpace, Volume};

    use super::super::database::RocksEngine;
    use super::super::settings;
    use super::*;
    use crate::options::StoreOptions;

    const FLUSHES: usize = 5;

    fn level_0_files(engine: &RocksEngine) -> usize {
        engine.wait_for_compactions(Duration::from_secs(60)).unwrap();
        engine.db.live_files().unwrap().iter().filter(|file| file.level == 0).count()
    }

    #[test]
    fn compactions_wait_until_they_fit_or_values_are_accepted() {
        for (free_bytes, free_bytes_min, files_left) in [(99, 60, FLUSHES), (100, 60, 0), (99, 40, 0)] {
            let dir = tempfile::tempdir().unwrap();
            // A sparse file makes the database look as large as its disk.
            let disk_bytes = measure_volume(dir.path()).unwrap().total_bytes;
            fs::File::create(dir.path().join("sparse")).unwrap().set_len(disk_bytes + 1).unwrap();
            let engine =
                RocksEngine::create(&settings::options(&StoreOptions::default()), dir.path()).unwrap();
            for _ in 0..FLUSHES {
                engine.db.put("key", "value").unwrap();
                engine.db.flush().unwrap();
            }
            assert_eq!(level_0_files(&engine), FLUSHES);

            let settings = DiskSettings { free_bytes_min, ballast_bytes: 0, quota_bytes: None };
            let volume = Volume { total_bytes: 10_000, free_bytes, ..Volume::default() };
            engine.db.disk.set_store(StoreSpace { headroom_bytes: 50, ..StoreSpace::default() });
            let plan = engine.db.disk.measure(&settings, volume);
            engine.automatic_compactions.adjust(&engine.db);
            assert_eq!(level_0_files(&engine), files_left, "{plan:?}");
        }
    }

    #[test]
    fn the_tiny_compaction_touches_no_other_table_and_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let options = settings::options(&StoreOptions::default());
        let engine = RocksEngine::create(&options, dir.path()).unwrap();
        engine.db.put("compacted", "value").unwrap();
        assert!(engine.db.compact(None, None).unwrap());
        engine.db.put("flushed", "value").unwrap();
        engine.db.flush().unwrap();
        engine.db.put("unflushed", "value").unwrap();
        let tables = || engine.db.live_files().unwrap().into_iter().map(|file| file.name).collect::<Vec<_>>();
        let before = tables();

        fs::write(dir.path().join(TINY_TABLE), "left by a crash").unwrap();
        end_caution(&engine.db, &options).unwrap();
        assert_eq!(tables(), before);
        assert!(!dir.path().join(TINY_TABLE).exists());
    }
}
