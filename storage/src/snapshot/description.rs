//! The description of a snapshot, which is also a file beside its data.

use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};
use vaultdb_kv::decode;

use crate::durable_fs;
use crate::error::StorageError;
use crate::types::AppliedState;
use crate::versioned_file::VersionedFile;

/// In the directory of a complete snapshot.
pub(crate) const META: VersionedFile = VersionedFile { name: "META", format: 1 };
/// In the directory of a snapshot that is being received.
pub(crate) const OFFER: VersionedFile = VersionedFile { name: "OFFER", format: 1 };
/// With files of 64 MiB, four terabytes.
const FILES_MAX: usize = 65_536;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// Unique among the snapshots of a cluster; letters, digits, `-`, `_` and `.`.
    pub id: String,
    pub applied: AppliedState,
    #[serde(deserialize_with = "decode::list::<FILES_MAX, _, _>")]
    pub files: Vec<SnapshotFile>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotFile {
    pub name: String,
    pub bytes: u64,
    /// CRC-32 (IEEE) of the whole file.
    pub crc32: u32,
}

impl SnapshotMeta {
    pub(crate) fn names(&self) -> Vec<&str> {
        self.files.iter().map(|file| file.name.as_str()).collect()
    }

    /// Total size of the files.
    pub fn bytes(&self) -> u64 {
        self.files.iter().fold(0, |sum, file| sum.saturating_add(file.bytes))
    }
}

/// `None` if the file is missing or damaged. After an error nothing is known about the snapshot.
pub(super) fn read(dir: &Path, file: &VersionedFile) -> Result<Option<SnapshotMeta>, StorageError> {
    match file.load(dir) {
        Err(error) if error.is_damage() => Ok(None),
        read => read,
    }
}

/// `None` if the snapshot is incomplete: its description or a file is missing, or a file has another size.
pub(super) fn read_complete(dir: &Path) -> Result<Option<SnapshotMeta>, StorageError> {
    let Some(meta) = read(dir, &META)? else { return Ok(None) };
    for file in &meta.files {
        let path = dir.join(&file.name);
        let found = durable_fs::if_exists(&path, fs::metadata(&path))?;
        if found.is_none_or(|found| found.len() != file.bytes) {
            return Ok(None);
        }
    }
    Ok(Some(meta))
}
