//! Free space of the data directory's filesystem, waiting for it, and the ballast: a file that reserves space to be released
//! when the disk fills up. The caller decides how much is enough.

use std::fmt::Display;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{fallocate, statvfs, FallocateFlags, OFlags};
use vaultdb_kv::{failpoint, DiskBudget};

use crate::durable_fs;

const BALLAST_FILE: &str = "ballast";
/// The text of `ENOSPC`. RocksDB reports nothing else that identifies it.
const NO_SPACE: &str = "No space left on device";
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// After that the write fails, and the node exits.
const SPACE_WAIT_MS_MAX: u64 = 3_600_000;

pub fn is_disk_full(error: &impl Display) -> bool {
    error.to_string().contains(NO_SPACE)
}

/// Repeats a write that may start over, until the disk has space for it. Only a running node waits, since it frees space by itself.
pub(crate) fn retry_while_full<T, E: Display>(
    disk: &DiskBudget,
    mut write: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let mut deadline = None;
    let mut wait = None;
    loop {
        let error = match write() {
            Err(error) if is_disk_full(&error) && disk.usage().is_some() => error,
            done => return done,
        };
        wait.get_or_insert_with(|| disk.begin_wait());
        let deadline = *deadline.get_or_insert_with(|| {
            log::warn!("{error} (waiting for disk space)");
            Instant::now() + Duration::from_millis(failpoint::value_or("space-wait-ms", SPACE_WAIT_MS_MAX))
        });
        if Instant::now() >= deadline {
            return Err(error);
        }
        disk.wake_watcher();
        std::thread::sleep(RETRY_PAUSE);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// Available to an unprivileged process.
    pub free_bytes: u64,
    pub total_bytes: u64,
}

impl DiskSpace {
    /// Of the filesystem that holds `dir`.
    pub fn of(dir: &Path) -> io::Result<Self> {
        let stats = statvfs(dir)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
        Ok(Self { free_bytes: bytes(stats.f_bavail), total_bytes: bytes(stats.f_blocks) })
    }
}

/// A file without content whose blocks are allocated. Deleting it frees them.
#[derive(Debug)]
pub struct Ballast {
    path: PathBuf,
}

impl Ballast {
    pub fn of(data_dir: &Path) -> Self {
        Self { path: data_dir.join(BALLAST_FILE) }
    }

    /// Returns the size of the file, or 0 if it does not exist.
    pub fn bytes(&self) -> io::Result<u64> {
        let found = durable_fs::if_exists(&self.path, fs::symlink_metadata(&self.path))?;
        Ok(found.map_or(0, |file| file.len()))
    }

    /// Creates or resizes the file. If that fails, it keeps its size.
    pub fn make(&self, bytes: u64) -> io::Result<()> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            // Another user may have put a link to a file there that would be resized.
            .custom_flags(OFlags::NOFOLLOW.bits() as i32)
            .open(&self.path)?;
        let before = file.metadata()?.len();
        if bytes <= before {
            return file.set_len(bytes);
        }
        fallocate(&file, FallocateFlags::empty(), 0, bytes).or_else(|error| {
            // A part may have been allocated.
            file.set_len(before)?;
            Err(error.into())
        })
    }

    pub fn remove(&self) -> io::Result<()> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use vaultdb_kv::{DiskThresholds, DiskUsage};

    use super::*;

    /// The unit of `st_blocks`.
    const BLOCK_BYTES: u64 = 512;

    #[test]
    fn ballast_takes_real_blocks_and_keeps_them_when_it_cannot_grow() {
        let dir = tempfile::tempdir().expect("a directory");
        let ballast = Ballast::of(dir.path());
        assert_eq!(ballast.bytes().expect("none"), 0);
        for bytes in [1 << 20, 3 << 20, 2 << 20] {
            ballast.make(bytes).expect("room");
            assert_eq!(ballast.bytes().expect("made"), bytes);
            let file = fs::metadata(dir.path().join(BALLAST_FILE)).expect("made");
            assert!(file.blocks() * BLOCK_BYTES >= bytes, "{} blocks for {bytes}", file.blocks());
        }
        assert!(ballast.make(i64::MAX as u64).is_err());
        assert_eq!(ballast.bytes().expect("kept"), 2 << 20);
        ballast.remove().expect("there");
        ballast.remove().expect("gone already");
        assert_eq!(ballast.bytes().expect("none"), 0);
    }

    #[test]
    fn values_are_refused_while_a_write_waits_although_space_is_free_again() {
        let disk = DiskBudget::default();
        let usage = DiskUsage { free_bytes: 900, total_bytes: 1_000, read_only: false };
        disk.record(usage, DiskThresholds { read_only: 10, resume: 20 });
        let mut refusals = Vec::new();
        let written = retry_while_full(&disk, || {
            refusals.push(disk.reserve(1).is_some());
            (refusals.len() == 3).then_some(()).ok_or(NO_SPACE)
        });
        assert_eq!(written, Ok(()));
        assert_eq!(refusals, [false, true, true]);
        assert_eq!(disk.reserve(1), None);
    }

    #[test]
    fn links_are_not_followed() {
        let dir = tempfile::tempdir().expect("a directory");
        let other = dir.path().join("other");
        fs::write(&other, "precious").expect("written");
        std::os::unix::fs::symlink(&other, dir.path().join(BALLAST_FILE)).expect("a link");
        assert!(Ballast::of(dir.path()).make(4_096).is_err());
        assert_eq!(fs::read_to_string(other).expect("read"), "precious");
    }

    #[test]
    fn free_space_is_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let space = DiskSpace::of(dir.path()).expect("a filesystem");
        assert!(space.total_bytes > 0 && space.free_bytes <= space.total_bytes, "{space:?}");
        assert!(DiskSpace::of(&dir.path().join("none")).is_err());
    }
}
