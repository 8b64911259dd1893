//! Keeps the Raft log on another disk, for etcd's `--wal-dir`.
//!
//! Every log begins in `wal/`. Once its node is a member, it is copied into a new folder on that disk, and the link `wal/moved` is
//! pointed at the copy. So whatever sets `wal/` aside or replaces it needs to know nothing of the other disk.
//!
//! Invariant: a link leads only to a complete copy, and nothing is deleted here but the original of such a copy.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use uuid::Uuid;
use vaultdb_storage::{create_dir, remove, rename, sync, StorageError};

const HOME: &str = "wal";
const LINK: &str = "wal/moved";
const NEW_LINK: &str = "wal-link.new";
const FOLDER_PREFIX: &str = "vaultdb-";

/// The directory with the files of the log.
pub fn wal_dir(data_dir: &Path) -> PathBuf {
    data_dir.join(if data_dir.join(LINK).is_symlink() { LINK } else { HOME })
}

/// Whether the log is in this place. If the operator has moved its folder there, the link follows.
pub(crate) fn find_log(data_dir: &Path, place: &Path) -> Result<bool, StorageError> {
    let Ok(target) = fs::read_link(data_dir.join(LINK)) else { return Ok(false) };
    let expected = place.join(target.file_name().unwrap_or_default());
    if !target.exists() && expected.exists() {
        return link(data_dir, &expected).map(|()| true);
    }
    Ok(target == expected)
}

/// Moves a log that is intact and closed. `place` is an absolute path.
pub(crate) fn move_log(data_dir: &Path, place: &Path) -> io::Result<()> {
    create_dir(place)?;
    for other in fs::read_dir(place)?
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(FOLDER_PREFIX))
    {
        log::warn!("{} is an earlier log: delete it once this node is ready", other.path().display());
    }
    let folder = place.join(format!("{FOLDER_PREFIX}{}", Uuid::new_v4()));
    let originals = fs::read_dir(wal_dir(data_dir).canonicalize()?)?.collect::<io::Result<Vec<_>>>()?;
    let copy = || -> io::Result<()> {
        create_dir(&folder)?;
        for original in &originals {
            let copy = folder.join(original.file_name());
            fs::copy(original.path(), &copy)?;
            sync(&copy)?;
        }
        Ok(sync(&folder)?)
    };
    copy().inspect_err(|_| drop(remove(&folder)))?;
    link(data_dir, &folder)?;
    log::info!("the log is now in {}", folder.display());
    originals.iter().try_for_each(|original| fs::remove_file(original.path()))
}

fn link(data_dir: &Path, folder: &Path) -> Result<(), StorageError> {
    let new = data_dir.join(NEW_LINK);
    // A crash may have left one.
    drop(fs::remove_file(&new));
    symlink(folder, &new)
        .map_err(|source| StorageError::Io { context: format!("cannot create {}", new.display()), source })?;
    rename(&new, &data_dir.join(LINK))
}
