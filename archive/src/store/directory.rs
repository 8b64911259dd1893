//! An archive in a directory. All functions here block.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

use object_store::local::LocalFileSystem;

use crate::object::{Folder, Object};

/// A file that is being written and has not grown for this long has no writer any more.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) fn open(path: &Path, creates: bool) -> io::Result<LocalFileSystem> {
    if creates && !path.exists() {
        // It will have all keys and values.
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        let path = path.canonicalize()?;
        File::open(path.parent().unwrap_or(&path))?.sync_all()?;
    }
    // Fails with the reason if this is no directory that can be read.
    fs::read_dir(path)?;
    Ok(LocalFileSystem::new_with_prefix(path).map_err(io::Error::other)?.with_fsync(true))
}

/// Removes what killed writers have left in a folder of a cluster: files with the name of an object, `#` and a number.
pub(super) fn remove_abandoned(cluster: &Path, folder: Folder) -> io::Result<()> {
    for entry in fs::read_dir(cluster.join(folder.name()))? {
        let entry = entry?;
        let name = format!("{}/{}", folder.name(), entry.file_name().to_string_lossy());
        let Some((name, number)) = name.split_once('#') else { continue };
        if Object::parse(name, 0).is_some()
            && number.parse::<u64>().is_ok()
            && entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age >= ABANDONED_AFTER)
        {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn only_old_unfinished_objects_are_removed() {
        let cluster = tempfile::tempdir().expect("a directory");
        fs::create_dir(cluster.path().join("full")).expect("create");
        let object = crate::object::tests::full(1, 2);
        let files = [
            (format!("{object}#1"), true, false),
            (format!("{object}#2"), false, true),
            (format!("{object}#copy"), true, true),
            (object.to_string(), true, true),
            ("full/notes#1".into(), true, true),
        ];
        for (name, is_old, _) in &files {
            let modified = SystemTime::now() - ABANDONED_AFTER * 2 * u32::from(*is_old);
            File::create(cluster.path().join(name))
                .and_then(|file| file.set_modified(modified))
                .expect("create");
        }
        remove_abandoned(cluster.path(), Folder::Full).expect("remove");
        for (name, _, stays) in files {
            assert_eq!(cluster.path().join(&name).exists(), stays, "{name}");
        }
    }
}
