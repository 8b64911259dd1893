//! Converts a store with large values in its records, beside the application of entries. Each node does this by itself.
//!
//! Invariant: no read, revision, event or state hash shows whether a record was converted.

use std::sync::atomic::Ordering;
use std::sync::Arc;

use vaultdb_kv::version;

use super::store_state::StoreState;
use crate::engine::rocksdb::conversion;
use crate::engine::EngineHandle;
use crate::error::StorageError;

/// Returns `false` if there is nothing to do.
pub(super) fn step(state: &StoreState) -> Result<bool, StorageError> {
    let _guard = state.cleanup_lock.lock();
    let published = state.published.read();
    let (reader, cluster_version) = (published.reader(true), published.applied.version);
    drop(published);
    let EngineHandle::Disk(engine) = &reader.engine else { return Ok(false) };
    // From that version on, no write leaves a large value in its record. So one pass finds them all.
    if cluster_version < version::BLOBS {
        return Ok(false);
    }
    let db = &engine.rocks().db;
    let progress = conversion::progress(db)?;
    if progress.is_complete() {
        return Ok(false);
    }
    if progress.needs_compaction() {
        return conversion::compact(db, progress).map(|()| true);
    }
    let events_from = reader.shared.intact_from.load(Ordering::SeqCst);
    let blob_bytes_min = state.thresholds.blob_bytes_min;
    let plan =
        || conversion::plan(&engine.write_buffered()?.db, progress.clone(), blob_bytes_min, events_from);
    // Entries do not wait for this first scan, which does all that may take long.
    let step = plan()?;
    if step.converted.is_empty() {
        return db.write_batch(&step.batch).map(|()| true);
    }
    let _paused = state.metadata();
    if !matches!(state.engine(), EngineHandle::Disk(current) if Arc::ptr_eq(&current, engine)) {
        return Ok(true);
    }
    let step = plan()?;
    db.write_batch(&step.batch)?;
    let mut headers = state.headers.lock();
    for (key, stub) in step.converted {
        if headers.get(&key).is_some() {
            headers.insert(&key, stub);
        }
    }
    Ok(true)
}
