//! Ensures that only one process uses a data directory, by a lock on `<data-dir>/LOCK`. The kernel releases it when
//! the process ends, so it is never stale and the file is never removed.
//!
//! Invariant: the process uses only the directory that it has locked, even if that is moved (ADR 36).

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{absolute, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{flock, FlockOperation, OFlags};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use vaultdb_kv::pinned_path;

pub const LOCK_FILE: &str = "LOCK";
const LINK_PROBE_FILE: &str = "LOCK.link";
const STORE_DIR: &str = "rocksdb";
const DIRECTORY_MODE: u32 = 0o700;
/// Permissions of other users than the owner.
const OTHERS: u32 = 0o077;
/// Longest process id in the file, in bytes.
const PID_BYTES_MAX: u64 = 20;
const MOVE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Holds the directory until it is dropped.
#[derive(Debug)]
pub struct DataDirLock {
    _file: File,
    directory: Arc<File>,
    given: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum LockError {
    #[error("cannot create the data directory \"{}\": {source}{}", path.display(), advice(path, source))]
    Create { path: PathBuf, source: io::Error },
    #[error("cannot lock the data directory \"{}\": {source}{}", path.display(), advice(path, source))]
    Lock { path: PathBuf, source: io::Error },
    #[error(
        "the data directory \"{}\" is in use by another vaultdb{}: give another directory, or stop that process if you mean to work on its data",
        path.display(),
        holder(*pid)
    )]
    InUse { path: PathBuf, pid: Option<u32> },
    #[error(
        "the data directory \"{}\" was moved, replaced or removed while the node ran: start the node with the path \
         that has its data now",
        path.display()
    )]
    Moved { path: PathBuf },
    #[error(
        "the file system of the data directory \"{}\" has no hard links, which snapshots need: put the directory on another one, \
         such as ext4, XFS or a Docker volume",
        path.display()
    )]
    NoHardLinks { path: PathBuf },
}

fn holder(pid: Option<u32>) -> String {
    pid.map_or_else(String::new, |pid| format!(" (process {pid})"))
}

fn advice(data_dir: &Path, error: &io::Error) -> String {
    let owner = explain_owner(data_dir).filter(|_| error.kind() == io::ErrorKind::PermissionDenied);
    owner.map_or_else(String::new, |owner| format!("; {owner}"))
}

/// If another user owns the directory, names that user and the command that changes the owner. Docker creates the directory of
/// a bind mount for root.
fn explain_owner(data_dir: &Path) -> Option<String> {
    let user = geteuid();
    let group = getegid();
    if user.is_root() {
        return None;
    }
    let data_dir = absolute(data_dir).ok()?;
    let nearest = data_dir.ancestors().find(|path| path.exists())?;
    // After one start as root, the directory is still this user's, but its files are not.
    let (path, owner) = [nearest, &data_dir.join(LOCK_FILE)].into_iter().find_map(|path| {
        let owner = fs::metadata(path).ok()?.uid();
        (owner != user.as_raw()).then(|| (path.display().to_string(), owner))
    })?;
    let owner = if owner == 0 { "root".to_owned() } else { format!("user {owner}") };
    let user = user.as_raw();
    let group = group.as_raw();
    let shown = data_dir.display();
    let create = if nearest == data_dir { String::new() } else { format!("mkdir -p \"{shown}\" && ") };
    Some(format!(
        "\"{path}\" belongs to {owner}, and the node runs as user {user}: as root, run {create}chown -R {user}:{group} \"{shown}\" \
         (for a bind mount, with the path on the host)"
    ))
}

fn warn_of_other_users(data_dir: &Path) {
    let path = data_dir.display();
    // If the directory is another user's, `chmod` alone would lock the node out.
    let first = explain_owner(data_dir).map_or_else(String::new, |owner| format!("{owner}, and then "));
    log::warn!("other users can access the data directory \"{path}\": {first}run chmod -R go= \"{path}\"");
}

/// Refuses a new directory in which the node would take writes, and then fail at its first snapshot. The caller holds the lock.
fn check_hard_links(data_dir: &Path) -> Result<(), LockError> {
    let link = data_dir.join(LINK_PROBE_FILE);
    let linked = fs::hard_link(data_dir.join(LOCK_FILE), &link);
    // This also removes a link that a crash has left behind. One that stays does no harm.
    let _ = fs::remove_file(link);
    // Other errors, such as that of a full disk, say nothing about the kind of file system.
    let errno = linked.err().and_then(|error| Errno::from_io_error(&error));
    if !matches!(errno, Some(Errno::PERM | Errno::NOTSUP | Errno::NOSYS)) {
        return Ok(());
    }
    let error = LockError::NoHardLinks { path: data_dir.into() };
    // Data that an earlier release has stored there must still open.
    if data_dir.join(STORE_DIR).exists() {
        log::error!("{error}");
        return Ok(());
    }
    Err(error)
}

impl DataDirLock {
    /// Creates the directory if it is missing, and takes its lock without waiting. Replaces `data_dir` with a path that leads to
    /// this directory for as long as the lock exists.
    ///
    /// # Errors
    /// [`LockError`], which names the directory.
    pub fn pin(data_dir: &mut PathBuf) -> Result<Self, LockError> {
        let lock = Self::acquire(data_dir)?;
        *data_dir = pinned(&lock.directory, data_dir);
        pinned_path::register(data_dir, &lock.given);
        Ok(lock)
    }

    /// Resolves once the given path no longer leads to the directory.
    pub async fn moved(&self) -> LockError {
        loop {
            sleep(MOVE_CHECK_INTERVAL).await;
            let directory = self.directory.clone();
            let given = self.given.clone();
            // A disk that fails or hangs says nothing about the path.
            if let Ok(Ok(false)) = spawn_blocking(move || leads_to(&given, &directory)).await {
                return LockError::Moved { path: self.given.clone() };
            }
        }
    }

    fn acquire(data_dir: &Path) -> Result<Self, LockError> {
        let mode = create(data_dir).map_err(|source| LockError::Create { path: data_dir.into(), source })?;
        let failed = |source| LockError::Lock { path: data_dir.into(), source };
        let directory = File::open(data_dir).map_err(failed)?;
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            // Another user may have put a link to a file there that would be overwritten.
            .custom_flags(OFlags::NOFOLLOW.bits() as i32)
            .open(pinned(&directory, data_dir).join(LOCK_FILE))
            .map_err(failed)?;
        lock(&mut file, FlockOperation::NonBlockingLockExclusive, data_dir)?;
        check_hard_links(data_dir)?;
        if mode & OTHERS != 0 {
            warn_of_other_users(data_dir);
        }
        // Only for people: the lock also holds without it, such as on a full disk.
        if let Err(error) = write_pid(&mut file) {
            log::warn!("cannot write the process id to {}: {error}", data_dir.join(LOCK_FILE).display());
        }
        Ok(Self { _file: file, directory: Arc::new(directory), given: data_dir.into() })
    }
}

/// Keeps nodes out of the directory while the file is open, and writes nothing. Without a lock file, no node runs there.
///
/// # Errors
/// [`LockError`], which names the directory.
pub fn lock_for_reading(data_dir: &Path) -> Result<Option<File>, LockError> {
    match File::open(data_dir.join(LOCK_FILE)) {
        Ok(mut file) => lock(&mut file, FlockOperation::NonBlockingLockShared, data_dir).map(|()| Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(LockError::Lock { path: data_dir.into(), source }),
    }
}

fn lock(file: &mut File, operation: FlockOperation, data_dir: &Path) -> Result<(), LockError> {
    flock(&*file, operation).map_err(|errno| match errno {
        Errno::WOULDBLOCK => LockError::InUse { path: data_dir.into(), pid: read_pid(file) },
        other => LockError::Lock { path: data_dir.into(), source: other.into() },
    })
}

/// The given path if there is no `/proc`.
fn pinned(directory: &File, given: &Path) -> PathBuf {
    let path = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
    match leads_to(&path, directory) {
        Ok(true) => path,
        Ok(false) | Err(_) => given.into(),
    }
}

fn leads_to(path: &Path, directory: &File) -> io::Result<bool> {
    let own = directory.metadata()?;
    match fs::metadata(path) {
        Ok(found) => Ok((found.dev(), found.ino()) == (own.dev(), own.ino())),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

/// Creates what is missing of the path. Each new name is synced to disk in its parent: otherwise a
/// power cut could lose the whole directory with everything that was synced inside it. Returns the directory's mode.
fn create(data_dir: &Path) -> io::Result<u32> {
    let missing: Vec<&Path> =
        data_dir.ancestors().take_while(|path| !path.as_os_str().is_empty() && !path.exists()).collect();
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(data_dir)?;
    for path in missing {
        let parent = match path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        File::open(parent)?.sync_all()?;
    }
    // `create` accepts a file.
    let metadata = fs::metadata(data_dir)?;
    match metadata.is_dir() {
        true => Ok(metadata.mode()),
        false => Err(io::Error::from(io::ErrorKind::NotADirectory)),
    }
}

fn read_pid(file: &mut File) -> Option<u32> {
    let mut text = String::new();
    file.take(PID_BYTES_MAX).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

fn write_pid(file: &mut File) -> io::Result<()> {
    file.set_len(0)?;
    file.rewind()?;
    writeln!(file, "{}", std::process::id())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second one is refused with the directory's name; a released directory is free again.
    #[test]
    fn one_at_a_time() {
        let root = tempfile::tempdir().expect("temporary directory");
        let dir = root.path().join("a/b");
        let first = DataDirLock::acquire(&dir).expect("free");
        let error = DataDirLock::acquire(&dir).expect_err("held");
        assert!(matches!(&error, LockError::InUse { pid: Some(pid), .. } if *pid == std::process::id()));
        assert!(error.to_string().contains(&dir.display().to_string()), "{error}");
        drop(first);
        DataDirLock::acquire(&dir).expect("free again");
    }

    #[test]
    fn the_pinned_path_follows_a_moved_directory() {
        let root = tempfile::tempdir().expect("temporary directory");
        let (given, moved) = (root.path().join("given"), root.path().join("moved"));
        let mut path = given.clone();
        let _lock = DataDirLock::pin(&mut path).expect("free");
        fs::rename(&given, &moved).and_then(|()| fs::create_dir(&given)).expect("replaced");
        fs::write(path.join("file"), "").expect("write");
        assert!(moved.join("file").exists() && !given.join("file").exists());
    }

    #[test]
    fn links_are_not_followed() {
        let root = tempfile::tempdir().expect("temporary directory");
        let other = root.path().join("other");
        fs::write(&other, "precious").expect("write");
        std::os::unix::fs::symlink(&other, root.path().join(LOCK_FILE)).expect("link");
        assert!(matches!(DataDirLock::acquire(root.path()), Err(LockError::Lock { .. })));
        assert_eq!(fs::read_to_string(other).expect("read"), "precious");
    }

    #[test]
    fn what_cannot_be_a_directory() {
        let root = tempfile::tempdir().expect("temporary directory");
        let file = root.path().join("file");
        fs::write(&file, "").expect("write");
        for path in [file.clone(), file.join("below")] {
            let error = DataDirLock::acquire(&path).expect_err("not a directory");
            assert!(matches!(error, LockError::Create { .. }), "{error:?}");
            assert!(error.to_string().contains(&path.display().to_string()), "{error}");
        }
    }
}
