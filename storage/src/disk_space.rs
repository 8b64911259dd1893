//! The free space of the data directory's file system, waiting for it, and the ballast: a file that keeps space for the next start.
//! `vaultdb_kv::disk` decides how much is enough.

use std::fmt::Display;
use std::fs::{self, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{fallocate, fstatfs, statvfs, syncfs, FallocateFlags, FsWord, OFlags};
use vaultdb_kv::disk::Volume;
use vaultdb_kv::{failpoint, DiskBudget};

use crate::durable_fs;

const BALLAST_FILE: &str = "ballast";
/// This file exists briefly during a start.
const PROBE_FILE: &str = "ballast.probe";
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
const BTRFS_SUPER_MAGIC: FsWord = 0x9123_683e;
/// Opening the store writes a few small files.
const START_BYTES_MIN: u64 = 1 << 20;
/// The text of `ENOSPC`, which also reports a lack of inodes. RocksDB passes on nothing else that identifies an error.
pub(crate) const NO_SPACE: &str = "No space left on device";
/// The text of `EDQUOT` contains this in each C library, with or without a capital.
const NO_QUOTA: &str = "uota exceeded";
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// A write waits this long for space. Then it fails, and the node exits.
const SPACE_WAIT_MS_MAX: u64 = 3_600_000;

/// Returns whether the error reports a lack of space, of inodes or of quota.
pub fn is_disk_full(error: &impl Display) -> bool {
    let text = error.to_string();
    text.contains(NO_SPACE) || text.contains(NO_QUOTA)
}

/// Like [`is_disk_full`], for an error that still has its kind.
pub(crate) fn lacks_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Repeats a write that may start over, until the disk has space for it. The node is paused meanwhile. An offline command does not wait.
pub(crate) fn retry_while_full<T, E: Display>(
    disk: &DiskBudget,
    mut write: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let mut deadline = None;
    let mut wait = None;
    loop {
        let error = match write() {
            Err(error) if is_disk_full(&error) && disk.measured().is_some() => error,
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
        std::thread::sleep(RETRY_PAUSE);
    }
}

/// Measures the file system that holds `dir`, as an unprivileged process may use it, and the ballast in `dir`.
pub fn measure_volume(dir: &Path) -> io::Result<Volume> {
    let stats = statvfs(dir)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
    Ok(Volume {
        total_bytes: bytes(stats.f_blocks),
        free_bytes: bytes(stats.f_bavail),
        // A file system without a limit, such as btrfs, reports no inodes at all.
        free_inodes: (stats.f_files > 0).then_some(stats.f_favail),
        ballast_bytes: Ballast::of(dir).bytes()?,
    })
}

/// Fails if a start in `data_dir` would find no space, inode or quota. Any other error is left for the start to report.
pub fn check_space_to_start(data_dir: &Path) -> io::Result<()> {
    let Ok(volume) = measure_volume(data_dir) else { return Ok(()) };
    // A user's quota does not show in the free space. So the probe asks for as much as the ballast keeps for a start, if that seems free.
    let bytes = volume.ballast_bytes.min(volume.free_bytes / 2).max(START_BYTES_MIN);
    let probe = Ballast { path: data_dir.join(PROBE_FILE) };
    let allocated = probe.resize(bytes);
    // If the removal fails, the next start removes the probe.
    let _ = probe.resize(0);
    allocated.or_else(|error| if lacks_space(&error) { Err(error) } else { Ok(()) })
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

    /// Returns the space that the file holds, or 0 if it does not exist.
    fn bytes(&self) -> io::Result<u64> {
        let found = durable_fs::if_exists(&self.path, fs::symlink_metadata(&self.path))?;
        Ok(found.map_or(0, |file| allocated_bytes(&file)))
    }

    /// Creates or resizes the file, or removes it for a size of 0. If it cannot grow, it keeps its size.
    pub fn resize(&self, bytes: u64) -> io::Result<()> {
        if bytes == 0 {
            return match fs::remove_file(&self.path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                Ok(()) | Err(_) => Ok(()),
            };
        }
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            // Another user may have put a link to a file there that would be resized.
            .custom_flags(OFlags::NOFOLLOW.bits() as i32)
            .open(&self.path)?;
        let before = file.metadata()?;
        if bytes <= allocated_bytes(&before) && fstatfs(&file)?.f_type == BTRFS_SUPER_MAGIC {
            // btrfs frees an extent only as a whole, and only with its next commit.
            file.set_len(0)?;
            syncfs(&file)?;
        }
        // A copy may have left holes anywhere, so the allocation begins at the start.
        file.set_len(bytes.min(file.metadata()?.len()))?;
        let allocated = fallocate(&file, FallocateFlags::empty(), 0, bytes).map_err(io::Error::from);
        match allocated.and_then(|()| file.metadata()) {
            Ok(after) if allocated_bytes(&after) == bytes => Ok(()),
            failed => {
                // A part may have been allocated.
                file.set_len(allocated_bytes(&before).min(file.metadata()?.len()))?;
                Err(failed
                    .err()
                    .unwrap_or_else(|| io::Error::other("the file system allocates no blocks in advance")))
            }
        }
    }
}

/// A sparse copy has the length of its original, but not its blocks.
fn allocated_bytes(file: &Metadata) -> u64 {
    file.len().min(file.blocks() * BLOCK_BYTES)
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;
    use vaultdb_kv::disk::DiskSettings;

    use super::*;

    #[test]
    fn a_sparse_ballast_counts_as_missing_until_it_has_blocks_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let ballast = Ballast::of(dir.path());
        fs::File::create(&ballast.path).and_then(|file| file.set_len(3 << 20)).expect("made");
        assert_eq!(ballast.bytes().expect("sparse"), 0);
        ballast.resize(2 << 20).expect("room");
        assert_eq!(ballast.bytes().expect("made"), 2 << 20);
    }

    #[test]
    fn ballast_takes_real_blocks_and_keeps_them_when_it_cannot_grow() {
        let dir = tempfile::tempdir().expect("a directory");
        let ballast = Ballast::of(dir.path());
        assert_eq!(ballast.bytes().expect("none"), 0);
        for bytes in [1 << 20, 3 << 20, 2 << 20] {
            ballast.resize(bytes).expect("room");
            assert_eq!(ballast.bytes().expect("made"), bytes);
            let file = fs::metadata(dir.path().join(BALLAST_FILE)).expect("made");
            assert!(file.blocks() * BLOCK_BYTES >= bytes, "{} blocks for {bytes}", file.blocks());
        }
        assert!(ballast.resize(i64::MAX as u64).is_err());
        assert_eq!(ballast.bytes().expect("kept"), 2 << 20);
        ballast.resize(0).expect("there");
        ballast.resize(0).expect("gone already");
        assert_eq!(ballast.bytes().expect("none"), 0);
    }

    #[test]
    fn a_node_is_paused_while_a_write_waits_for_space_or_quota() {
        let settings = DiskSettings { free_bytes_min: 10, ballast_bytes: 0, quota_bytes: None };
        let volume = Volume { total_bytes: 1_000, free_bytes: 900, ..Volume::default() };
        for errno in [Errno::NOSPC, Errno::DQUOT] {
            let disk = DiskBudget::default();
            let is_open = || disk.measure(&settings, volume).is_open();
            let mut states = Vec::new();
            let written = retry_while_full(&disk, || {
                states.push(is_open());
                (states.len() == 3).then_some(()).ok_or(io::Error::from(errno))
            });
            assert!(written.is_ok() && lacks_space(&errno.into()));
            assert_eq!(states, [true, false, false]);
            assert!(is_open());
        }
    }

    #[test]
    fn links_are_not_followed() {
        let dir = tempfile::tempdir().expect("a directory");
        let other = dir.path().join("other");
        fs::write(&other, "precious").expect("written");
        std::os::unix::fs::symlink(&other, dir.path().join(BALLAST_FILE)).expect("a link");
        assert!(Ballast::of(dir.path()).resize(4_096).is_err());
        assert_eq!(fs::read_to_string(other).expect("read"), "precious");
    }

    #[test]
    fn free_space_is_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let space = measure_volume(dir.path()).expect("a filesystem");
        assert!(space.total_bytes > 0 && space.free_bytes <= space.total_bytes, "{space:?}");
        assert!(measure_volume(&dir.path().join("none")).is_err());
    }
}
