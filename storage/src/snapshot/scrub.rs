//! Verifies the checksums of a snapshot on disk.

use std::sync::atomic::Ordering;

use rocksdb::Options;

use super::checksums;
use super::content::{self, Snapshot, Source};
use super::description;
use crate::engine::rocksdb::database::RocksEngine;
use crate::error::StorageError;
use crate::page_cache;
use crate::types::Throttle;

/// Also verifies the blocks of the tables, which may have been damaged before the checksums of the files were computed. Does nothing
/// if that has succeeded before, and nobody doubts it.
pub(crate) fn verify(snapshot: &Snapshot, options: &Options) -> Result<(), StorageError> {
    let Source::Directory(dir) = &*snapshot.source else { return Ok(()) };
    let _guard = snapshot.trust.lock.lock();
    if !snapshot.trust.is_verified.load(Ordering::Acquire) {
        scrub(snapshot, &mut |_| true)?;
        RocksEngine::scrub(options, &dir.path(), &mut |_| true)?;
        snapshot.trust.is_verified.store(true, Ordering::Release);
    }
    Ok(())
}

/// Checks that the files are as they were when the snapshot was built.
pub(crate) fn scrub(snapshot: &Snapshot, throttle: Throttle<'_>) -> Result<bool, StorageError> {
    let Source::Directory(dir) = &*snapshot.source else { return Ok(true) };
    let (path, meta) =
        dir.with_path(|dir| (dir.join(description::META.name), description::read(dir, &description::META)));
    if meta?.as_ref() != Some(snapshot.meta()) {
        return Err(StorageError::corrupt(path.display(), "it no longer describes the snapshot"));
    }
    for expected in &snapshot.meta().files {
        let (path, file) = content::open(dir, expected)?;
        page_cache::evict(&file, None);
        let Some((bytes, hasher)) = checksums::hash_opened(&path, file, throttle)? else { return Ok(false) };
        if (bytes, hasher.finalize()) != (expected.bytes, expected.crc32) {
            let reason = format!("{bytes} bytes do not match the checksum of the {} written", expected.bytes);
            return Err(StorageError::corrupt(path.display(), reason));
        }
    }
    Ok(true)
}
