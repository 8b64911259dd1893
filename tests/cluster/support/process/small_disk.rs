//! A small in-memory file system that tests can fill.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{fallocate, statvfs, FallocateFlags};

/// This is far more than a node needs, and few enough to use up.
const INODES: u32 = 20_000;

/// Unmounts the file system when dropped. All processes with open files there must have exited before.
pub struct SmallDisk {
    pub path: PathBuf,
}

impl SmallDisk {
    /// Creates the directory and mounts a file system of `mib` MiB on it.
    ///
    /// # Errors
    /// The reason why this machine does not allow it.
    pub fn mount(path: &Path, mib: u32) -> Result<Self, String> {
        fs::create_dir(path).map_err(|error| error.to_string())?;
        let mut command = Command::new("mount");
        command.args(["-t", "tmpfs", "-o", &format!("size={mib}M,nr_inodes={INODES}"), "tmpfs"]).arg(path);
        let output = command.output().map_err(|error| format!("mount: {error}"))?;
        match output.status.success() {
            true => Ok(Self { path: path.to_owned() }),
            false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        }
    }

    pub fn free_bytes(&self) -> u64 {
        let stats = statvfs(&self.path).expect("a mounted filesystem");
        stats.f_bavail * stats.f_frsize
    }

    fn filler(&self) -> PathBuf {
        self.path.join("filler")
    }

    /// Fills the disk with a separate file until only `bytes` bytes are free.
    pub fn leave(&self, bytes: u64) {
        let taken = self.free_bytes().saturating_sub(bytes);
        let file = File::options().append(true).create(true).open(self.filler()).expect("a file of no bytes");
        let len = file.metadata().expect("its length").len();
        match fallocate(&file, FallocateFlags::empty(), len, taken) {
            Ok(()) => {}
            // The disk is already full enough.
            Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSPC) => {}
            Err(error) => panic!("{}: {error}", self.filler().display()),
        }
    }

    /// Creates empty files until no inode is left, and returns their directory.
    pub fn use_up_inodes(&self) -> PathBuf {
        let dir = self.path.join("empty-files");
        fs::create_dir(&dir).expect("an inode");
        let is_exhausted = (0..INODES).any(|number| File::create(dir.join(number.to_string())).is_err());
        assert!(is_exhausted);
        dir
    }

    /// Deletes the file of [`SmallDisk::leave`].
    pub fn clear(&self) {
        match fs::remove_file(self.filler()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => panic!("the filler: {error}"),
            Ok(()) | Err(_) => {}
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg(&self.path).status();
        if !unmounted.is_ok_and(|status| status.success()) {
            eprintln!("{} stays mounted", self.path.display());
        }
    }
}
