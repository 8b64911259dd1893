//! Keeps the entries of the staging area, and frees their disk space.

use bytes::Bytes;
use rocksdb::{ReadOptions, WriteBatch, DB};

use super::budgeted::BudgetedDb;
use super::metadata;
use super::scan::scan;
use crate::engine::key_layout::{AFTER_STAGED, STAGED};
use crate::error::StorageError;
use crate::state::staging::{is_mark, StagingChanges};

pub(super) fn put(batch: &mut WriteBatch, changes: &StagingChanges) {
    assert!(!changes.discards || changes.entries.is_empty(), "a batch would discard what it stages");
    changes.entries.iter().for_each(|(name, entry)| batch.put([STAGED, name].concat(), entry));
}

pub(crate) fn get(db: &DB, name: &[u8]) -> Result<Option<Bytes>, StorageError> {
    let mut options = ReadOptions::default();
    // A part has megabytes, and is read once. Marks are looked up for every key, through the same blocks.
    options.fill_cache(is_mark(name));
    Ok(db.get_opt([STAGED, name].concat(), &options)?.map(Bytes::from))
}

/// Removes all entries. Whole files go at once, so the write that made them unnecessary must be durable. Files that also have other
/// keys, or that are being compacted, keep their part until the next compaction.
pub(super) fn discard(db: &BudgetedDb) -> Result<(), StorageError> {
    db.retry(|| db.delete_file_in_range(STAGED, AFTER_STAGED))?;
    let mut batch = WriteBatch::default();
    batch.delete_range(STAGED, AFTER_STAGED);
    db.write_batch(&batch)
}

/// Completes a [`discard`] that a crash or a snapshot has missed.
pub(super) fn discard_leftovers(db: &BudgetedDb) -> Result<(), StorageError> {
    let is_empty =
        scan(db, ReadOptions::default(), (STAGED.into(), AFTER_STAGED.into()), false, |_, _| Ok(false))?;
    match is_empty || metadata::load_follow(db)?.staging().is_some() {
        true => Ok(()),
        false => discard(db),
    }
}
