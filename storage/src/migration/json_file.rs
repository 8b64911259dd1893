//! The JSON files of release 0.1.0 have today's content and checksum, but no field `format`.

use std::path::Path;

use serde_json::Value;
use vaultdb_kv::failpoint;

use crate::error::StorageError;
use crate::versioned_file::{load_checked, VersionedFile, FORMAT};

pub fn lacks_format(dir: &Path, name: &str) -> Result<bool, StorageError> {
    Ok(load_old(dir, name)?.is_some())
}

pub fn add_format(dir: &Path, name: &'static str) -> Result<(), StorageError> {
    if let Some(content) = load_old(dir, name)? {
        VersionedFile { name, format: 1 }.save(dir, &content)?;
        failpoint::reach("migration-step");
    }
    Ok(())
}

/// A damaged file is left to its reader, which knows what that means.
fn load_old(dir: &Path, name: &str) -> Result<Option<Value>, StorageError> {
    match load_checked(&dir.join(name)) {
        Err(StorageError::Corrupt { .. }) => Ok(None),
        loaded => Ok(loaded?.filter(|content| content.get(FORMAT).is_none())),
    }
}
