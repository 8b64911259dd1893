//! Verifies and replaces the state and the snapshot in a data directory that is not open.
//!
//! Invariant: a state that is removed or replaced in part does not open as a whole one.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rocksdb::Options;
use vaultdb_kv::{failpoint, Versions};

use crate::durable_fs;
use crate::engine::generations::{Generations, ENGINE_DIR, POINTER};
use crate::engine::rocksdb::settings;
use crate::error::StorageError;
use crate::options::StoreOptions;
use crate::snapshot::content::{Snapshot, Source};
use crate::snapshot::directory::{SnapshotDir, SNAPSHOTS_DIR};
use crate::snapshot::scrub;
use crate::types::LogId;

pub struct StateFiles {
    data_dir: PathBuf,
    options: Arc<Options>,
    versions: Versions,
}

impl StateFiles {
    pub fn new(data_dir: &Path, store: &StoreOptions) -> Self {
        Self {
            data_dir: data_dir.into(),
            options: Arc::new(settings::options(store)),
            versions: store.versions,
        }
    }

    fn generations(&self) -> Generations {
        Generations::unopened(self.data_dir.join(ENGINE_DIR), self.options.clone())
    }

    /// Checks that this release can read the store, if there is one, and returns its last entry. Changes nothing, while opening the
    /// store may write before it finds a newer format.
    pub fn check_formats(&self) -> Result<Option<LogId>, StorageError> {
        let applied = self.generations().check_formats(self.versions)?;
        SnapshotDir::check_formats(&self.data_dir.join(SNAPSHOTS_DIR)).map(|()| applied)
    }

    /// Reads the whole state from the disk, and returns its last entry. Changes nothing.
    pub fn verify_state(&self) -> Result<Option<LogId>, StorageError> {
        self.generations().verify(self.versions)
    }

    /// Reads the newest snapshot from the disk, if there is one. Changes nothing.
    pub fn verify_snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        let Some(snapshot) = SnapshotDir::find_newest(&self.data_dir.join(SNAPSHOTS_DIR))? else {
            return Ok(None);
        };
        StorageError::check_cluster_version(snapshot.meta().applied.version, self.versions)?;
        scrub::verify(&snapshot, &self.options)?;
        Ok(Some(snapshot))
    }

    /// The state is empty afterwards.
    pub fn remove_state(&self) -> Result<(), StorageError> {
        let dir = self.data_dir.join(ENGINE_DIR);
        durable_fs::remove(&dir.join(POINTER.name))?;
        failpoint::reach("repair-step");
        durable_fs::remove(&dir)?;
        failpoint::reach("repair-step");
        Ok(())
    }

    pub fn remove_snapshots(&self) -> Result<(), StorageError> {
        durable_fs::remove(&self.data_dir.join(SNAPSHOTS_DIR))
    }

    /// Replaces the snapshots by those of another data directory on the same file system.
    pub fn take_snapshots_of(&self, other: &Path) -> Result<(), StorageError> {
        self.remove_snapshots()?;
        failpoint::reach("repair-step");
        durable_fs::rename(&other.join(SNAPSHOTS_DIR), &self.data_dir.join(SNAPSHOTS_DIR))
    }

    /// Replaces the state by a snapshot that [`StateFiles::verify_snapshot`] has returned.
    pub fn install(&self, snapshot: &Snapshot) -> Result<(), StorageError> {
        let Source::Directory(dir) = &*snapshot.source else {
            return Err(StorageError::refused("the snapshot has no files"));
        };
        self.remove_state()?;
        let meta = snapshot.meta();
        self.generations().install(&dir.path(), &meta.names(), &meta.applied).map(drop)
    }
}
