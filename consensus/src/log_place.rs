//! Keeps the Raft log on another disk, for etcd's `--wal-dir`.
//!
//! Every log begins in `wal/`. Once its node is a member, it is copied into a new folder on that disk, and the link `wal/moved` is
//! pointed at the copy. So whatever sets `wal/` aside or replaces it needs to know nothing of the other disk.
//!
//! Invariants: a link leads only to a complete copy, and nothing is deleted here but the original of such a copy. A folder is changed
//! only by the data directory that it names as its owner, since a copy of that directory has the same link.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{symlink, MetadataExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use uuid::Uuid;
use vaultdb_storage::{create_dir, remove, rename, sync, StorageError, VersionedFile, END_MARK};

pub(crate) const HOME: &str = "wal";
const LINK: &str = "wal/moved";
const NEW_LINK: &str = "wal-link.new";
const FOLDER_PREFIX: &str = "vaultdb-";
pub(crate) const OWNER: VersionedFile = VersionedFile { name: "owner.json", format: 1 };

/// A copy has another path or, in a container of its own, another inode.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Owner {
    path: String,
    inode: u64,
}

impl Owner {
    fn of(data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.canonicalize()?.to_string_lossy().into_owned();
        Ok(Self { path, inode: fs::metadata(data_dir)?.ino() })
    }

    fn owns(&self, folder: &Path) -> bool {
        OWNER.load::<Owner>(folder).is_ok_and(|owner| owner.as_ref() == Some(self))
    }
}

/// The directory with the files of the log.
pub fn wal_dir(data_dir: &Path) -> PathBuf {
    data_dir.join(if data_dir.join(LINK).is_symlink() { LINK } else { HOME })
}

/// The folder on the other disk, if the log has moved.
pub(crate) fn moved_log(data_dir: &Path) -> Option<PathBuf> {
    fs::read_link(data_dir.join(LINK)).ok()
}

pub(crate) fn is_log_in(data_dir: &Path, place: &Path) -> bool {
    moved_log(data_dir).is_some_and(|folder| folder.parent() == Some(place))
}

/// Must come before the log is changed. If the log is not known to be this directory's own, the directory takes a copy of it.
pub(crate) fn claim_log(data_dir: &Path, place: Option<&Path>) -> io::Result<()> {
    let Some(mut folder) = moved_log(data_dir) else { return Ok(()) };
    let me = Owner::of(data_dir)?;
    // The operator may have moved or copied the folder to the new place.
    let in_place = place.map(|place| place.join(folder.file_name().unwrap_or_default()));
    if let Some(in_place) = in_place.filter(|in_place| in_place.exists() && !me.owns(&folder)) {
        link(data_dir, &in_place)?;
        folder = in_place;
    }
    if me.owns(&folder) || !folder.exists() {
        return Ok(());
    }
    // Release 0.6.0 has named no owner. The command of a node says which log it means.
    if folder.parent() == place && !folder.join(OWNER.name).exists() {
        OWNER.save(&folder, &me).unwrap_or_else(|error| log::warn!("{error}"));
        return Ok(());
    }
    let lock = File::open(&folder)?;
    if lock.try_lock_shared().is_err() {
        let folder = folder.display();
        return Err(io::Error::other(format!(
            "another node is using {folder}: stop it, and start this copy again"
        )));
    }
    let home = data_dir.join(HOME);
    let clear_home = || log_files(&home)?.iter().try_for_each(fs::remove_file);
    // An interrupted copy may have left files.
    clear_home()?;
    copy_log(&folder, &home).inspect_err(|_| drop(clear_home()))?;
    if home.join(END_MARK).exists() {
        rename(&home.join(END_MARK), &data_dir.join(END_MARK))?;
    }
    fs::remove_file(data_dir.join(LINK))?;
    log::warn!(
        "{} may belong to another data directory, so this node continues with a copy of that log",
        folder.display()
    );
    Ok(sync(&home)?)
}

/// Moves a log that is intact, closed and claimed. `place` is an absolute path.
pub(crate) fn move_log(data_dir: &Path, place: &Path) -> io::Result<()> {
    create_dir(place)?;
    for other in fs::read_dir(place)?
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(FOLDER_PREFIX))
    {
        let other = other.path();
        log::warn!(
            "{} is an earlier log: delete it once this node is ready, unless another node uses it",
            other.display()
        );
    }
    let (old, folder) =
        (wal_dir(data_dir).canonicalize()?, place.join(format!("{FOLDER_PREFIX}{}", Uuid::new_v4())));
    let copy = || -> io::Result<()> {
        create_dir(&folder)?;
        OWNER.save(&folder, &Owner::of(data_dir)?)?;
        copy_log(&old, &folder)
    };
    copy().inspect_err(|_| drop(remove(&folder)))?;
    link(data_dir, &folder)?;
    log::info!("the log is now in {}", folder.display());
    log_files(&old)?.iter().try_for_each(fs::remove_file)
}

fn log_files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(folder)?.map(|entry| entry.map(|entry| entry.path()));
    let mut files = entries.collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| !file.is_symlink() && !file.ends_with(OWNER.name) && !file.ends_with(END_MARK));
    Ok(files)
}

fn copy_log(from: &Path, to: &Path) -> io::Result<()> {
    for original in log_files(from)? {
        let copy = to.join(original.file_name().unwrap_or_default());
        fs::copy(&original, &copy)?;
        sync(&copy)?;
    }
    Ok(sync(to)?)
}

fn link(data_dir: &Path, folder: &Path) -> Result<(), StorageError> {
    let new = data_dir.join(NEW_LINK);
    // A crash may have left one.
    drop(fs::remove_file(&new));
    symlink(folder, &new)
        .map_err(|source| StorageError::Io { context: format!("cannot create {}", new.display()), source })?;
    rename(&new, &data_dir.join(LINK))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_copy_of_a_directory_leaves_the_log_of_the_original_alone() {
        let root = tempfile::tempdir().unwrap();
        let [original, copy, place, other_place] =
            ["original", "copy", "place", "other-place"].map(|name| root.path().join(name));
        [&original, &copy].iter().for_each(|dir| create_dir(&dir.join(HOME)).unwrap());
        fs::write(original.join("wal/1.seg"), "entries").unwrap();
        move_log(&original, &place).unwrap();
        let folder = fs::read_link(original.join(LINK)).unwrap();
        link(&copy, &folder).unwrap();

        let running = File::open(&folder).unwrap();
        running.try_lock().unwrap();
        claim_log(&original, Some(&place)).unwrap();
        assert!(claim_log(&copy, None).unwrap_err().to_string().contains("another node is using"));
        running.unlock().unwrap();

        claim_log(&copy, Some(&other_place)).unwrap();
        move_log(&copy, &other_place).unwrap();
        assert_eq!(fs::read(wal_dir(&copy).join("1.seg")).unwrap(), b"entries");
        fs::write(wal_dir(&copy).join("1.seg"), "other entries").unwrap();
        assert!(is_log_in(&original, &place));
        assert_eq!(fs::read(wal_dir(&original).join("1.seg")).unwrap(), b"entries");
    }
}
