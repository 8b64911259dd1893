//! An archive in a directory. All functions here block.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

use object_store::local::LocalFileSystem;
use vaultdb_kv::Revision;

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

/// Returns what `parse` makes of the entries of a folder, which may be missing. object_store would fail at the odd name of a stranger.
pub(super) fn list<T>(
    folder: &Path,
    parse: impl Fn(&str, &Path) -> io::Result<Option<T>>,
) -> io::Result<Vec<T>> {
    let is_gone =
        |error: &io::Error| matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory);
    let entries = match fs::read_dir(folder) {
        Err(error) if is_gone(&error) => return Ok(Vec::new()),
        entries => entries?,
    };
    let parsed = entries.map(|entry| {
        entry.and_then(|entry| match parse(&entry.file_name().to_string_lossy(), &entry.path()) {
            // The retention may delete a file at any time.
            Err(error) if is_gone(&error) => Ok(None),
            parsed => parsed,
        })
    });
    parsed.filter_map(Result::transpose).collect()
}

/// Returns the objects that end at the revision `from` or later.
pub(super) fn objects(cluster: &Path, folder: Folder, from: Revision) -> io::Result<Vec<Object>> {
    list(&cluster.join(folder.name()), |name, path| {
        let object =
            Object::parse(&format!("{}/{name}", folder.name()), 0).filter(|object| object.revision >= from);
        object.map(|object| Ok(Object { bytes: path.metadata()?.len(), ..object })).transpose()
    })
}

/// Removes the temporary files of one object.
pub(super) fn remove_unfinished(object: &Path) -> io::Result<()> {
    let temporary = format!("{}#", object.file_name().unwrap_or_default().to_string_lossy());
    let remove =
        |name: &str, path: &Path| name.starts_with(&temporary).then(|| fs::remove_file(path)).transpose();
    list(object.parent().unwrap_or(object), remove).map(drop)
}

/// Removes what killed writers have left in a folder of a cluster: files with the name of an object, `#` and a number.
pub(super) fn remove_abandoned(cluster: &Path, folder: Folder) -> io::Result<()> {
    let remove = |name: &str, path: &Path| {
        let Some((name, number)) = name.split_once('#') else { return Ok(None) };
        let is_abandoned = Object::parse(&format!("{}/{name}", folder.name()), 0).is_some()
            && number.parse::<u64>().is_ok()
            && path.metadata()?.modified()?.elapsed().is_ok_and(|age| age >= ABANDONED_AFTER);
        is_abandoned.then(|| fs::remove_file(path)).transpose()
    };
    list(&cluster.join(folder.name()), remove).map(drop)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn an_interrupted_object_leaves_only_the_files_of_others() {
        let folder = tempfile::tempdir().expect("a directory");
        for name in ["a", "a#1", "ab#1"] {
            File::create(folder.path().join(name)).expect("create");
        }
        remove_unfinished(&folder.path().join("a")).expect("remove");
        assert_eq!(["a", "a#1", "ab#1"].map(|name| folder.path().join(name).exists()), [true, false, true]);
    }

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
