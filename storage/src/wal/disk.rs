//! The file operations that the log needs, so that tests can use a disk that fails or loses data.

use std::fs::{File, OpenOptions};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::{fallocate, flock, FallocateFlags, FlockOperation};

use crate::disk_space::lacks_space;
use crate::durable_fs;
use crate::page_cache::{self, IoMode, PageWriter, Source};

/// The operations on one directory.
pub(crate) trait Disk: Send + Sync + 'static {
    /// Returns the names of the files, in no particular order.
    fn names(&self) -> io::Result<Vec<String>>;
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Creates an empty file, which replaces an existing one of that name.
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes the names durable, not the content of the files.
    fn sync(&self) -> io::Result<()>;
    /// Returns the path of the directory, for error messages.
    fn path(&self) -> &Path;
}

pub(crate) trait DiskFile: Send + Sync {
    fn size(&self) -> io::Result<u64>;
    /// Reads `into.len()` bytes, fewer only at the end of the file.
    fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<usize>;
    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()>;
    /// Writes bytes after which the file has only zeros. [`PageWriter::append_at`] explains that condition.
    fn append_at(&self, source: Source<'_>, at: u64, _mode: IoMode) -> io::Result<()> {
        let mut bytes = vec![0; source.bytes];
        (source.fill)(0, &mut bytes);
        self.write_at(&bytes, at)
    }
    /// Gives an empty file this size and the space for it, without writing. It reads as zeros. Not every file system can do that.
    fn allocate(&self, bytes: u64) -> io::Result<()>;
    /// Makes the content durable, and the size if it grew.
    fn sync(&self) -> io::Result<()>;
    /// Makes the next read of the first bytes, or of all, come from the disk.
    fn evict(&self, _bytes: Option<NonZeroU64>) {}
}

pub(super) struct RealDisk {
    dir: File,
    path: PathBuf,
    is_writable: bool,
    /// A failed sync is remembered, because the kernel reports it only once and two threads sync the directory.
    has_sync_failed: Mutex<bool>,
}

impl RealDisk {
    pub(super) fn writable(path: &Path) -> io::Result<Self> {
        Ok(Self {
            dir: File::open(path)?,
            path: path.into(),
            is_writable: true,
            has_sync_failed: Mutex::default(),
        })
    }

    pub(super) fn read_only(path: &Path) -> io::Result<Self> {
        Ok(Self {
            dir: File::open(path)?,
            path: path.into(),
            is_writable: false,
            has_sync_failed: Mutex::default(),
        })
    }

    /// Returns [`io::ErrorKind::WouldBlock`] if the directory is open already.
    pub(super) fn lock(path: &Path) -> io::Result<Self> {
        let disk = Self::writable(path)?;
        // Unlike a lock file, the directory itself cannot be removed by mistake.
        flock(&disk.dir, FlockOperation::NonBlockingLockExclusive)?;
        Ok(disk)
    }
}

impl Drop for RealDisk {
    fn drop(&mut self) {
        // Closing is not enough while a child process that is starting has a copy of the descriptor.
        let _ = flock(&self.dir, FlockOperation::Unlock);
    }
}

impl Disk for RealDisk {
    fn names(&self) -> io::Result<Vec<String>> {
        Ok(durable_fs::names(&self.path)?)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(self.is_writable).open(self.path.join(name))?;
        Ok(Arc::new(RealFile { file, pages: Mutex::default() }))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(true).open(self.path.join(name))?;
        Ok(Arc::new(RealFile { file, pages: Mutex::default() }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.path.join(from), self.path.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.path.join(name))
    }

    fn sync(&self) -> io::Result<()> {
        let mut has_failed = self.has_sync_failed.lock();
        if *has_failed {
            return Err(io::Error::other("an earlier sync of the directory has failed"));
        }
        let synced = self.dir.sync_all();
        // A lack of space need not be remembered: the creator of a segment starts over, and the remover ends the log.
        *has_failed = synced.as_ref().is_err_and(|error| !lacks_space(error));
        synced
    }

    fn path(&self) -> &Path {
        &self.path
    }
}

struct RealFile {
    file: File,
    /// This lock is held during each read and write, because direct I/O is a mode of the whole open file.
    pages: Mutex<PageWriter>,
}

impl DiskFile for RealFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<usize> {
        let mut pages = self.pages.lock();
        pages.release(&self.file)?;
        let mut read = 0;
        while read < into.len() {
            match self.file.read_at(&mut into[read..], at + read as u64) {
                Ok(0) => break,
                Ok(count) => read += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(read)
    }

    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        let mut pages = self.pages.lock();
        pages.release(&self.file)?;
        self.file.write_all_at(bytes, at)
    }

    fn append_at(&self, source: Source<'_>, at: u64, mode: IoMode) -> io::Result<()> {
        self.pages.lock().append_at(&self.file, source, at, mode)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        Ok(fallocate(&self.file, FallocateFlags::empty(), 0, bytes)?)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn evict(&self, bytes: Option<NonZeroU64>) {
        page_cache::evict(&self.file, bytes);
    }
}
