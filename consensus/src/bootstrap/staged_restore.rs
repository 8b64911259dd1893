//! Turns a new node into the first of a restored cluster: restores into a folder of its data directory, then moves that up.
//!
//! Invariant: the directory has no identity while it has a part of the restored data, so no node starts on that part.

use std::fmt::Debug;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use vaultdb_kv::{failpoint, ClusterSecrets};
use vaultdb_storage::{create_dir, sync, StorageError};

use crate::bootstrap::error::BootError;
use crate::identity;

const STAGE: &str = "restoring";

/// Knows the backup that a node was told to restore.
pub trait Restorer: Debug + Send + Sync {
    /// Does to this empty directory what [`crate::offline::restore`] does. It blocks.
    ///
    /// # Errors
    /// A sentence for the operator.
    fn restore(&self, dir: &Path, secrets: Option<&ClusterSecrets>) -> Result<(), String>;

    /// Higher for a newer state, if the nodes have different ones.
    fn rank(&self) -> u64 {
        0
    }
}

/// Replaces the log, the state and the identity of a node that has joined no cluster. Nothing may have them open.
pub(super) async fn restore(
    restorer: Arc<dyn Restorer>,
    data_dir: PathBuf,
    secrets: Option<Arc<ClusterSecrets>>,
) -> Result<(), BootError> {
    let restoring = tokio::task::spawn_blocking(move || {
        let stage = data_dir.join(STAGE);
        create_dir(&stage)?;
        restorer.restore(&stage, secrets.as_deref()).map_err(BootError::Failed)?;
        failpoint::reach("restore-staged");
        Ok(move_up(&stage, &data_dir)?)
    });
    restoring.await.map_err(|e| BootError::Failed(e.to_string()))?
}

/// Finishes a restore that was interrupted while its data were moved, and removes what any other one has left.
pub(super) fn clean_up(data_dir: &Path) -> Result<(), StorageError> {
    let (stage, has_identity) = (data_dir.join(STAGE), |dir: &Path| dir.join(identity::FILE.name).exists());
    match has_identity(&stage) && !has_identity(data_dir) {
        true => move_up(&stage, data_dir),
        false => remove(&stage),
    }
}

fn move_up(stage: &Path, data_dir: &Path) -> Result<(), StorageError> {
    let entries = fs::read_dir(stage).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let mut entries = entries.map_err(failed("list", stage))?;
    entries.sort_by_key(|entry| entry.file_name() == identity::FILE.name);
    remove(&data_dir.join(identity::FILE.name))?;
    for entry in entries {
        // The steps must reach the disk in this order.
        sync(data_dir)?;
        let target = data_dir.join(entry.file_name());
        remove(&target)?;
        failpoint::reach("restore-moving");
        fs::rename(entry.path(), &target).map_err(failed("create", &target))?;
    }
    sync(data_dir)?;
    remove(stage)
}

fn remove(path: &Path) -> Result<(), StorageError> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(failed("remove", path)),
    }
}

fn failed(action: &str, path: &Path) -> impl FnOnce(io::Error) -> StorageError {
    let context = format!("cannot {action} {}", path.display());
    |source| StorageError::Io { context, source }
}
