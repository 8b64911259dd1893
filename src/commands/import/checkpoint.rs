//! How far the import of a file has come.
//!
//! Invariant: a record is skipped only if the same cluster has acknowledged it and all records before it.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::record::Record;

/// Two checkpoints are equal if the same records went to the same cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub records: u64,
    hash: u64,
    cluster_id: String,
}

impl Checkpoint {
    pub fn start(cluster_id: String) -> Self {
        Self { cluster_id, ..Self::default() }
    }

    pub fn advance(&mut self, record: &Record) {
        self.records += 1;
        self.hash = xxh3_64_with_seed(&record.value, xxh3_64_with_seed(record.key.as_bytes(), self.hash));
    }
}

/// `FILE.resume`. It is not synced: if it is lost or old, records are only written again.
pub struct CheckpointFile {
    pub path: PathBuf,
}

impl CheckpointFile {
    pub fn beside(input: &Path) -> Self {
        // Follows links such as /dev/stdin.
        let mut path = input.canonicalize().unwrap_or_else(|_| input.into()).into_os_string();
        path.push(".resume");
        Self { path: path.into() }
    }

    pub fn load(&self) -> Option<Checkpoint> {
        let checkpoint: Checkpoint = serde_json::from_slice(&fs::read(&self.path).ok()?).ok()?;
        // A node that has not joined yet reports no id.
        (!checkpoint.cluster_id.is_empty()).then_some(checkpoint)
    }

    pub fn save(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        let partial = self.path.with_extension("resume-partial");
        fs::write(&partial, serde_json::to_vec(checkpoint)?)?;
        fs::rename(partial, &self.path)
    }

    pub fn remove(&self) -> io::Result<()> {
        match self.path.exists() {
            true => fs::remove_file(&self.path),
            false => Ok(()),
        }
    }
}
