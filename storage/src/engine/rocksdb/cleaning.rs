//! Removes compacted history from the database, and frees its disk space.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rocksdb::{WriteBatch, DB};
use vaultdb_kv::disk::SHARE_BYTES_MIN;
use vaultdb_kv::{KeyBounds, Revision};

use super::budgeted::BudgetedDb;
use super::{event_blocks, metadata};
use crate::engine::interface::CleanupStep;
use crate::engine::key_layout;
use crate::error::StorageError;
use crate::state::record::Position;

/// Less removed history than this is left to the compactions that RocksDB starts by itself.
const RECLAIM_BYTES_MIN: u64 = 1 << 20;
/// Freeing the space of values rewrites those between them. It waits until they are at most this many times as large.
const REWRITE_FACTOR_MAX: u64 = 3;

/// The data that was removed but may still take disk space. The size of the removed blobs is stored in the database.
pub(crate) struct Garbage {
    pub(super) has_staging: AtomicBool,
    event_bytes: AtomicU64,
    /// The records that removed events have replaced are about as large as the events.
    record_bytes: AtomicU64,
}

impl Default for Garbage {
    /// What an earlier process has left is unknown. It counts as just enough to be freed on a full disk.
    fn default() -> Self {
        Self { has_staging: false.into(), event_bytes: 0.into(), record_bytes: SHARE_BYTES_MIN.into() }
    }
}

impl Garbage {
    /// Writes one step of a cleanup. Nothing else may be written meanwhile.
    pub(crate) fn clean(&self, db: &BudgetedDb, step: &CleanupStep) -> Result<(), StorageError> {
        db.write_batch(&encode(db, step)?)?;
        if let CleanupStep::RemoveEvents { bytes, .. } = step {
            self.event_bytes.fetch_add(*bytes, Ordering::Relaxed);
            self.record_bytes.fetch_add(*bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Frees the disk space of removed data, which an idle database would keep. All removed history is before revision `below`.
    ///
    /// Writes continue meanwhile, but no cleanup may run. Returns `false` if a compaction has failed, which the next call repeats.
    pub(crate) fn reclaim(
        &self,
        db: &BudgetedDb,
        below: Revision,
        live_bytes: u64,
    ) -> Result<bool, StorageError> {
        let Garbage { has_staging, event_bytes, record_bytes } = self;
        // Beyond this size, removed data is freed whatever the rewriting costs.
        let garbage_bytes_max = db.disk.plan().garbage_bytes;
        let mut is_complete = true;
        let mut compact = |first: &[u8], end: Option<&[u8]>| -> Result<bool, StorageError> {
            let is_done = db.compact(Some(first), end)?;
            is_complete &= is_done;
            Ok(is_done)
        };
        let had_staging = has_staging.swap(false, Ordering::Relaxed);
        if had_staging && !compact(key_layout::STAGED, Some(key_layout::AFTER_STAGED))? {
            has_staging.store(true, Ordering::Relaxed);
        }
        let [first, end] = [0, below].map(|revision| key_layout::event_key(Position::first_of(revision)));
        if event_bytes.load(Ordering::Relaxed) >= RECLAIM_BYTES_MIN && compact(&first, Some(&end))? {
            event_bytes.store(0, Ordering::Relaxed);
        }
        let value_bytes_max = (live_bytes / REWRITE_FACTOR_MAX).clamp(RECLAIM_BYTES_MIN, garbage_bytes_max);
        let newest = key_layout::value_key(Position::first_of(below));
        if removed_bytes(db)? >= value_bytes_max && compact(&newest, None)? {
            let mut batch = WriteBatch::default();
            batch.delete(key_layout::REMOVED_BYTES);
            db.write_batch(&batch)?;
        }
        let (first, end) = key_layout::data_bounds(&KeyBounds::default());
        if record_bytes.load(Ordering::Relaxed) >= garbage_bytes_max && compact(&first, Some(&end))? {
            record_bytes.store(0, Ordering::Relaxed);
        }
        Ok(is_complete)
    }

    /// Estimates the size of the removed values and records.
    pub(super) fn bytes(&self, db: &DB) -> Result<u64, StorageError> {
        Ok(removed_bytes(db)? + self.record_bytes.load(Ordering::Relaxed))
    }
}

fn encode(db: &DB, step: &CleanupStep) -> Result<WriteBatch, StorageError> {
    let mut batch = WriteBatch::default();
    match step {
        CleanupStep::Rewrite(events) => event_blocks::rewrite(db, &mut batch, events)?,
        CleanupStep::RemoveTombstones(deleted) => {
            for (key, position) in deleted {
                let key = key_layout::with_data_key(key.as_bytes(), <[u8]>::to_vec);
                let Some(stored) = db.get_pinned(&key)? else { continue };
                if key_layout::split_record(&stored)?.0.position == *position {
                    batch.delete(key);
                }
            }
        }
        CleanupStep::RemoveValues(values) => remove_values(db, &mut batch, values)?,
        CleanupStep::RemoveReplaced { events, values } => {
            event_blocks::rewrite(db, &mut batch, events)?;
            remove_values(db, &mut batch, values)?;
        }
        CleanupStep::RemoveEvents { below, .. } => {
            event_blocks::remove_before(db, &mut batch, Position::first_of(*below))?
        }
    }
    Ok(batch)
}

fn remove_values(db: &DB, batch: &mut WriteBatch, values: &[(Position, u32)]) -> Result<(), StorageError> {
    for (position, _) in values {
        batch.delete(key_layout::value_key(*position));
    }
    count_removed(db, batch, values.iter().map(|(_, bytes)| u64::from(*bytes)).sum())
}

/// Notes for [`Garbage::reclaim`] that the batch removes values of this size.
pub(super) fn count_removed(db: &DB, batch: &mut WriteBatch, bytes: u64) -> Result<(), StorageError> {
    if bytes > 0 {
        batch.put(key_layout::REMOVED_BYTES, key_layout::encode(&(removed_bytes(db)? + bytes)));
    }
    Ok(())
}

fn removed_bytes(db: &DB) -> Result<u64, StorageError> {
    Ok(metadata::get(db, key_layout::REMOVED_BYTES, "the size of removed values")?.unwrap_or(0))
}
