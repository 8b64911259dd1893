//! Reads a directory. Each file is one key, named by its path. With `--flatten`, a YAML, JSON or TOML file is a folder of keys instead.
//!
//! Invariants: no file replaces a key of another one, and nothing outside the directory is read.

use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use vaultdb_kv::limits::VALUE_BYTES_MAX_MAX;

use super::flags::FormatArgs;
use super::origins::Origins;
use super::record::Record;
use super::records::Records;
use super::upload::stopped_after;
use super::wanted::Collector;
use crate::failure::Failure;

const NESTED_EXTENSIONS: [&str; 5] = ["yaml", "yml", "json", "jsonc", "toml"];
const ENTRIES_MAX: usize = 1_000_000;

/// Passes the records of all files to the collector.
pub fn read(
    root: &Path,
    prefix: &[u8],
    args: &FormatArgs,
    collector: &mut Collector<'_>,
) -> Result<Origins, Failure> {
    if args.names_a_format() {
        return Err(Failure::usage(
            "the files of a directory are stored as they are, or read with --flatten by their extensions: leave out the other flags for formats",
        ));
    }
    let mut origins = Origins::default();
    for name in find_files(root)? {
        let path = root.join(&name);
        let folder = folder_of(&name, prefix).filter(|_| args.flatten);
        let records = match &folder {
            Some(folder) => read_nested(&path, folder, args)?,
            None => vec![read_whole(&path, [prefix, name.as_os_str().as_bytes()].concat())?],
        };
        origins.add(&path, folder, &records).map_err(|reason| refusal(&path, reason))?;
        for record in records {
            collector.add(record)?;
        }
    }
    Ok(origins)
}

/// Returns the folder for the keys of a file, if its format is nested. `name` is the path of the file within the directory.
fn folder_of(name: &Path, prefix: &[u8]) -> Option<Vec<u8>> {
    let extension = name.extension()?;
    let is_nested = NESTED_EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known));
    is_nested.then(|| [prefix, name.with_extension("").as_os_str().as_bytes(), b"/"].concat())
}

fn read_nested(path: &Path, folder: &[u8], args: &FormatArgs) -> Result<Vec<Record>, Failure> {
    let file = File::open(path).map_err(|error| refusal(path, error))?;
    let records = Records::new(file, path, args).and_then(|records| records.with_prefix(folder).collect());
    records.map_err(|error| refusal(path, error))
}

fn read_whole(path: &Path, key: Vec<u8>) -> Result<Record, Failure> {
    let mut value = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(VALUE_BYTES_MAX_MAX as u64 + 1).read_to_end(&mut value));
    read.map_err(|error| refusal(path, error))?;
    Record::new(1, key.into(), value.into()).map_err(|error| refusal(path, error))
}

/// Returns the paths of the files within the directory, in order. Names that begin with a dot, such as `.git`, are left out.
fn find_files(root: &Path) -> Result<Vec<PathBuf>, Failure> {
    let real_root = root.canonicalize().map_err(|error| refusal(root, error))?;
    let mut files = Vec::new();
    let mut folders = vec![PathBuf::new()];
    let mut entries = 0;
    while let Some(folder) = folders.pop() {
        let failed = |error| refusal(&root.join(&folder), error);
        for entry in fs::read_dir(root.join(&folder)).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            entries += 1;
            if entries > ENTRIES_MAX {
                return Err(refusal(
                    root,
                    format!("it has more than {ENTRIES_MAX} files: import its folders one by one"),
                ));
            }
            if entry.file_name().as_bytes().starts_with(b".") {
                continue;
            }
            let name = folder.join(entry.file_name());
            if entry.file_type().map_err(failed)?.is_dir() {
                folders.push(name);
            } else {
                check_is_own_file(&entry.path(), &real_root)
                    .map_err(|error| refusal(&entry.path(), error))?;
                files.push(name);
            }
        }
    }
    files.sort_unstable();
    Ok(files)
}

/// With a link, whoever may change the repository could make a deployment publish any file of its machine. That includes the hidden
/// files of the directory, because `.git/config` may have a credential.
fn check_is_own_file(path: &Path, real_root: &Path) -> io::Result<()> {
    let real = path.canonicalize()?;
    // Kubernetes mounts each file of a ConfigMap as a link into a folder whose name begins with two dots.
    let is_hidden = |name: &OsStr| name.as_bytes().starts_with(b".") && !name.as_bytes().starts_with(b"..");
    if !real.strip_prefix(real_root).is_ok_and(|within| !within.iter().any(is_hidden)) {
        return Err(io::Error::other(
            "it is a link to a hidden file, or out of the directory: copy the file, or remove the link",
        ));
    }
    match real.metadata()?.is_file() {
        true => Ok(()),
        false => Err(io::Error::other("it is neither a file nor a link to one: remove it")),
    }
}

fn refusal(path: &Path, reason: impl Display) -> Failure {
    Failure::Other(format!("{}: {}", path.display(), stopped_after(0, reason)))
}
