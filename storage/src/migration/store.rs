//! The state of release 0.1.0: `CURRENT-GENERATION` is a bare number, and the membership and the state hash have other encodings.
//!
//! Its snapshots are not converted. Their descriptions are no JSON, so opening the store removes them as incomplete. The state is
//! never behind them, and the node builds a new one from it.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use rocksdb::WriteBatch;
use vaultdb_kv::failpoint;

use crate::durable_fs;
use crate::engine::generations::{self, Pointer, ENGINE_DIR, POINTER};
use crate::engine::key_layout;
use crate::engine::rocksdb::database::RocksEngine;
use crate::engine::rocksdb::settings;
use crate::error::StorageError;
use crate::options::StoreOptions;

pub fn is_old_store(data_dir: &Path) -> Result<bool, StorageError> {
    Ok(old_generation(data_dir)?.is_some())
}

/// The store must not be open. `convert` returns the new encoding of a membership, or `None` if it has that already.
pub fn convert_store(
    data_dir: &Path,
    options: &StoreOptions,
    convert: fn(&[u8]) -> Option<Vec<u8>>,
) -> Result<(), StorageError> {
    let Some(generation) = old_generation(data_dir)? else { return Ok(()) };
    let dir = data_dir.join(ENGINE_DIR);
    let (path, options) = (generations::path(&dir, generation), settings::options(options));
    let mut batch = WriteBatch::default();
    if let Some((log_id, old)) = RocksEngine::read_applied(&options, &path)?.membership {
        let new = convert(&old).map_or(old, Bytes::from);
        batch.put(key_layout::MEMBERSHIP, key_layout::encode(&(log_id, new)));
    }
    // It covers the old encoding of memberships. It begins again when the cluster gets its version.
    batch.delete(key_layout::STATE_HASH);
    RocksEngine::open(&options, &path)?.write_durably(batch)?;
    failpoint::reach("migration-step");
    POINTER.save(&dir, &Pointer { generation })?;
    failpoint::reach("migration-step");
    Ok(())
}

fn old_generation(data_dir: &Path) -> Result<Option<u64>, StorageError> {
    let path = data_dir.join(ENGINE_DIR).join(POINTER.name);
    let content = durable_fs::if_exists(&path, fs::read(&path))?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&content).strip_suffix('\n').and_then(|digits| digits.parse().ok()))
}
