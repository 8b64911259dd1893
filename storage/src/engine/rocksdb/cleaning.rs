//! Removes compacted history from the database, and frees its disk space.

use rocksdb::{WriteBatch, DB};
use vaultdb_kv::Revision;

use super::event_blocks;
use crate::engine::interface::CleanupStep;
use crate::engine::key_layout;
use crate::error::StorageError;
use crate::state::record::Position;

/// Less removed history than this is left to the compactions that RocksDB starts by itself.
const RECLAIM_BYTES_MIN: u64 = 1 << 20;
/// Freeing the space of values rewrites those between them. It waits until they are at most this many times as large.
const REWRITE_FACTOR_MAX: u64 = 3;

/// Nothing else may be written until the batch is.
pub(super) fn encode(db: &DB, step: &CleanupStep) -> Result<WriteBatch, StorageError> {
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
        CleanupStep::RemoveValues(values) => {
            values.iter().for_each(|(position, _)| batch.delete(key_layout::value_key(*position)));
            count_removed(db, &mut batch, values.iter().map(|(_, bytes)| u64::from(*bytes)).sum())?;
        }
        CleanupStep::RemoveEvents { below, .. } => {
            event_blocks::remove_before(db, &mut batch, Position::first_of(*below))?
        }
    }
    Ok(batch)
}

/// Notes for [`reclaim`] that the batch removes values of this size.
pub(super) fn count_removed(db: &DB, batch: &mut WriteBatch, bytes: u64) -> Result<(), StorageError> {
    if bytes > 0 {
        batch.put(key_layout::REMOVED_BYTES, key_layout::encode(&(removed_bytes(db)? + bytes)));
    }
    Ok(())
}

fn removed_bytes(db: &DB) -> Result<u64, StorageError> {
    let stored = db.get_pinned(key_layout::REMOVED_BYTES)?;
    stored.map_or(Ok(0), |stored| key_layout::decode("the size of removed values", &stored))
}

/// Frees the disk space of `event_bytes` of history before revision `below`. An idle database would keep it. Writes go on meanwhile.
///
/// Returns a batch that records this.
pub(super) fn reclaim(
    db: &DB,
    below: Revision,
    event_bytes: u64,
    live_bytes: u64,
) -> Result<WriteBatch, StorageError> {
    let mut batch = WriteBatch::default();
    if event_bytes >= RECLAIM_BYTES_MIN {
        let [first, end] = [0, below].map(|revision| key_layout::event_key(Position::first_of(revision)));
        db.compact_range(Some(first), Some(end));
    }
    if removed_bytes(db)? >= RECLAIM_BYTES_MIN.max(live_bytes / REWRITE_FACTOR_MAX) {
        let newest = key_layout::value_key(Position::first_of(below));
        db.compact_range(Some(newest), None::<&[u8]>);
        batch.delete(key_layout::REMOVED_BYTES);
    }
    Ok(batch)
}
