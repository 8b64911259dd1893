//! A complete snapshot that can be read.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::description::{SnapshotFile, SnapshotMeta};
use crate::durable_fs::OwnedDir;
use crate::error::StorageError;

/// Clones share the content. The files are removed with the last clone once another snapshot is the current one.
#[derive(Debug, Clone)]
pub struct Snapshot {
    meta: Arc<SnapshotMeta>,
    pub(crate) source: Arc<Source>,
    pub(super) trust: Arc<Trust>,
}

#[derive(Debug, Default)]
pub(super) struct Trust {
    pub is_verified: AtomicBool,
    /// It is held during a verification, so that transfers to several peers share one.
    pub lock: Mutex<()>,
}

#[derive(Debug)]
pub(crate) enum Source {
    Directory(OwnedDir),
    /// The only file.
    Memory(Bytes),
    /// The disk has no room to keep the files. The engine has this state durably, or a later one.
    None,
}

/// openraft drops its clones on the thread `raft`.
impl Drop for Source {
    fn drop(&mut self) {
        if let Source::Directory(dir) = self {
            dir.remove_in_background();
        }
    }
}

impl Snapshot {
    pub(crate) fn new(meta: SnapshotMeta, source: Source) -> Self {
        Self { meta: Arc::new(meta), source: Arc::new(source), trust: Arc::default() }
    }

    /// Of the state before the first entry.
    pub fn empty() -> Self {
        Self::new(SnapshotMeta::default(), Source::None)
    }

    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Without files it cannot be sent. It only tells how far the log may be purged.
    pub fn has_files(&self) -> bool {
        !matches!(*self.source, Source::None)
    }

    pub fn bytes(&self) -> u64 {
        self.meta.bytes()
    }

    /// Makes the next verification read the files again.
    pub fn doubt(&self) {
        self.trust.is_verified.store(false, Ordering::Release);
    }

    /// Up to `bytes_max` bytes of a file, fewer only at its end. Reads the disk.
    pub fn read_chunk(&self, file: usize, offset: u64, bytes_max: usize) -> Result<Bytes, StorageError> {
        let no_file = || StorageError::refused(format!("snapshot {} has no file {file}", self.meta.id));
        let described = self.meta.files.get(file).ok_or_else(no_file)?;
        let rest = described.bytes.saturating_sub(offset);
        let len = usize::try_from(rest).unwrap_or(usize::MAX).min(bytes_max);
        if len == 0 {
            return Ok(Bytes::new());
        }
        match &*self.source {
            Source::None => Err(no_file()),
            Source::Memory(content) => {
                let start = usize::try_from(offset).expect("within a file that is in memory");
                Ok(content.slice(start..start + len))
            }
            Source::Directory(dir) => {
                let (path, file) = open(dir, described)?;
                let mut chunk = vec![0; len];
                file.read_exact_at(&mut chunk, offset).map_err(|error| read_error(&path, error))?;
                Ok(chunk.into())
            }
        }
    }
}

/// Opens a file of a snapshot, whose directory may be renamed meanwhile.
pub(super) fn open(dir: &OwnedDir, file: &SnapshotFile) -> Result<(PathBuf, File), StorageError> {
    let (path, opened) = dir.with_path(|dir| {
        let path = dir.join(&file.name);
        let opened = File::open(&path);
        (path, opened)
    });
    match opened {
        Ok(file) => Ok((path, file)),
        Err(error) => Err(read_error(&path, error)),
    }
}

/// A missing or shortened file is damage.
fn read_error(path: &Path, error: io::Error) -> StorageError {
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::UnexpectedEof => StorageError::corrupt(path.display(), error),
        _ => StorageError::cannot("read", path)(error),
    }
}
