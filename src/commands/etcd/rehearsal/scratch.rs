//! The private directory in which a rehearsal converts the data. Invariant: only SIGKILL leaves a copy of the data behind.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// Unlike /tmp, this directory is seldom in memory, which etcd may need.
const DEFAULT_PARENT: &str = "/var/tmp";
/// After a signal, the conversion may still create files while the directory is removed.
const REMOVAL_ATTEMPTS_MAX: usize = 100;

pub struct Scratch {
    pub path: PathBuf,
}

impl Scratch {
    pub fn create(parent: Option<&Path>) -> io::Result<Self> {
        let parent = match parent {
            Some(parent) => parent.to_owned(),
            None if env::var_os("TMPDIR").is_none() && Path::new(DEFAULT_PARENT).is_dir() => {
                DEFAULT_PARENT.into()
            }
            None => env::temp_dir(),
        };
        let dir = tempfile::Builder::new().prefix("vaultdb-dry-run.").tempdir_in(parent)?;
        // `TempDir` would try the removal only once.
        Ok(Self { path: dir.keep() })
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        for _ in 0..REMOVAL_ATTEMPTS_MAX {
            if fs::remove_dir_all(&self.path).is_ok() {
                return;
            }
        }
        log::warn!("cannot remove {}, which may have a copy of the data", self.path.display());
    }
}

/// Adds up the sizes of all files below `dir`. A snapshot has hard links to the files of the store, so each inode counts once.
pub fn used_bytes(dir: &Path) -> io::Result<u64> {
    let mut sizes = HashMap::new();
    let mut unread = vec![dir.to_owned()];
    while let Some(dir) = unread.pop() {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            if metadata.is_dir() {
                unread.push(entry.path());
            } else {
                sizes.insert(metadata.ino(), metadata.len());
            }
        }
    }
    Ok(sizes.values().sum())
}
