//! File operations that survive power loss.
//!
//! A name is durable once its directory is synced, its content once the file is. A failed fsync is never retried:
//! the second one can succeed although the first lost pages (Rebello et al. 2020, "Can Applications Recover from
//! fsync Failures?").

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use tokio::runtime::Handle;
use vaultdb_kv::failpoint;

use crate::error::StorageError;

/// Syncs the content of a file, or the names in a directory.
pub fn sync(path: &Path) -> Result<(), StorageError> {
    File::open(path).and_then(|file| file.sync_all()).map_err(StorageError::cannot("sync", path))
}

/// Creates `dir` and its missing parents, durably.
pub fn create_dir(dir: &Path) -> Result<(), StorageError> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    if let Some(parent) = parent {
        create_dir(parent)?;
    }
    fs::create_dir(dir).map_err(StorageError::cannot("create", dir))?;
    sync(parent.unwrap_or(Path::new(".")))
}

/// Replaces `dir/name` atomically: after a crash it holds the old content or the new.
pub fn write_atomic(dir: &Path, name: &str, content: &[u8]) -> Result<(), StorageError> {
    let path = dir.join(name);
    let temporary = dir.join(format!("{name}.tmp"));
    let write = || {
        let mut file = File::create(&temporary)?;
        file.write_all(content)?;
        file.sync_all()?;
        failpoint::reach("pointer-before-rename");
        fs::rename(&temporary, &path)
    };
    // On a full disk, the part that was written takes the last space.
    let written = write().inspect_err(|_| drop(fs::remove_file(&temporary)));
    written.map_err(StorageError::cannot("write", &path))?;
    sync(dir)
}

/// Moves a file or directory, durably.
pub fn rename(from: &Path, to: &Path) -> Result<(), StorageError> {
    fs::rename(from, to).map_err(StorageError::io(format!(
        "cannot move {} to {}",
        from.display(),
        to.display()
    )))?;
    sync_parent(to)?;
    sync_parent(from)
}

/// Removes a file or directory if it exists, durably.
pub fn remove(path: &Path) -> Result<(), StorageError> {
    if unlink(path)? {
        sync_parent(path)?;
    }
    Ok(())
}

/// Removes a file or directory that an interrupted operation left. A failure is only logged: the next start tries
/// again.
pub(crate) fn remove_leftover(path: &Path) {
    if let Err(error) = unlink(path) {
        log::warn!("{error}");
    }
}

/// Returns whether it has existed.
fn unlink(path: &Path) -> Result<bool, StorageError> {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(StorageError::cannot("remove", path)(error)),
    }
}

fn sync_parent(path: &Path) -> Result<(), StorageError> {
    sync(parent(path))
}

pub(crate) fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The names in `dir`, sorted. Names that are not UTF-8 are not ours and left out.
pub(crate) fn names(dir: &Path) -> Result<Vec<String>, StorageError> {
    let failed = StorageError::cannot("list", dir);
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).map_err(failed)? {
        names.extend(entry.map_err(failed)?.file_name().into_string());
    }
    names.sort();
    Ok(names)
}

/// Adds up the sizes of the files that are directly in `dir`.
pub(crate) fn file_bytes(dir: &Path) -> Result<u64, StorageError> {
    // A file may have been removed since it was listed.
    let size = |name: &String| fs::metadata(dir.join(name)).map_or(0, |file| file.len());
    Ok(names(dir)?.iter().map(size).sum())
}

/// Turns the error that `path` does not exist into `None`.
pub(crate) fn if_exists<T>(path: &Path, read: io::Result<T>) -> Result<Option<T>, StorageError> {
    match read {
        Ok(read) => Ok(Some(read)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(StorageError::cannot("read", path)(error)),
    }
}

/// A directory that is removed when it is dropped, unless it is marked to be kept.
#[derive(Debug)]
pub(crate) struct OwnedDir {
    path: RwLock<PathBuf>,
    keep: AtomicBool,
}

impl OwnedDir {
    pub(crate) fn new(path: PathBuf, keep: bool) -> Self {
        Self { path: RwLock::new(path), keep: AtomicBool::new(keep) }
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.path.read().clone()
    }

    /// Calls `f` with the path, which cannot be renamed meanwhile.
    pub(crate) fn with_path<T>(&self, f: impl FnOnce(&Path) -> T) -> T {
        f(&self.path.read())
    }

    pub(crate) fn set_keep(&self, keep: bool) {
        self.keep.store(keep, Ordering::Release);
    }

    /// Called before it is dropped: a thread of a runtime, such as `raft`, leaves the removal to its blocking pool.
    pub(crate) fn remove_in_background(&mut self) {
        let Ok(runtime) = Handle::try_current() else { return };
        if !self.keep.swap(true, Ordering::AcqRel) {
            let removed = Self::new(self.path(), false);
            runtime.spawn_blocking(move || drop(removed));
        }
    }

    /// Renames the directory within its parent, durably.
    pub(crate) fn rename(&self, to: PathBuf) -> Result<(), StorageError> {
        let mut path = self.path.write();
        fs::rename(&*path, &to).map_err(StorageError::cannot("create", &to))?;
        *path = to;
        path.parent().map_or(Ok(()), sync)
    }
}

impl Drop for OwnedDir {
    fn drop(&mut self) {
        if !self.keep.load(Ordering::Acquire) {
            remove_leftover(&self.path.read());
        }
    }
}
