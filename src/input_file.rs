//! Small files that the user names: tokens, secrets, certificates and settings. `-` is standard input, `~` the home directory.
//!
//! Invariant: no error quotes the content of a file.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use vaultdb_kv::text;

use crate::hidden_args::hide_tokens;

/// A bundle of all public authorities has a quarter of a mebibyte.
const FILE_BYTES_MAX: u64 = 4 << 20;

static IS_STDIN_TAKEN: AtomicBool = AtomicBool::new(false);

/// Whether the path means standard input or output. A file of this name is `./-`.
pub fn is_standard_stream(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Standard input, for the one argument that may read it. A second reader would take its end for an empty text.
///
/// # Errors
/// If another argument has taken it.
pub fn take_stdin() -> io::Result<io::Stdin> {
    match IS_STDIN_TAKEN.swap(true, Ordering::Relaxed) {
        false => Ok(io::stdin()),
        true => Err(io::Error::other("two arguments need standard input: give a file for one of them")),
    }
}

/// Replaces a first component `~`, which a shell leaves alone in `--flag=~/x`, in quotes and in files.
///
/// # Errors
/// If that is needed, and there is no `home`.
pub fn expand_home(path: &Path, home: Option<&OsStr>) -> io::Result<PathBuf> {
    match (path.strip_prefix("~"), home.filter(|home| !home.is_empty())) {
        (Err(_), _) => Ok(path.to_owned()),
        (Ok(rest), Some(home)) => Ok(Path::new(home).components().chain(rest.components()).collect()),
        (Ok(_), None) => Err(io::Error::other("HOME is not set, so ~ has no meaning: give the full path")),
    }
}

/// Where a file or directory is. What exists below a directory named `~` is still found there.
///
/// # Errors
/// As [`expand_home`].
pub fn locate(path: &Path) -> io::Result<PathBuf> {
    match path.exists() {
        true => Ok(path.to_owned()),
        false => expand_home(path, std::env::var_os("HOME").as_deref()),
    }
}

/// # Errors
/// The reason, to which the caller adds the flag and the path.
pub fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let file = (!is_standard_stream(path)).then(|| locate(path)).transpose()?;
    if !file.as_deref().is_some_and(Path::is_file) {
        // That may start the program again, which must happen before a pipe is emptied.
        hide_tokens();
    }
    let source: Box<dyn Read> = match file {
        Some(file) => Box::new(File::open(file)?),
        None => Box::new(take_stdin()?),
    };
    let mut bytes = Vec::new();
    match source.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 {
        ..=FILE_BYTES_MAX => Ok(bytes),
        _ => Err(io::Error::other(format!("it has more than {FILE_BYTES_MAX} bytes: is it the right file?"))),
    }
}

/// # Errors
/// As [`read_bytes`], and for an encoding other than UTF-8 and UTF-16.
pub fn read_text(path: &Path) -> io::Result<String> {
    text::decode(&read_bytes(path)?).map_err(io::Error::other)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_a_first_tilde_is_the_home_directory() {
        let expand = |path: &str| expand_home(Path::new(path), Some(OsStr::new("/home/a"))).unwrap();
        for (path, expanded) in [("~", "/home/a"), ("~/data", "/home/a/data"), ("~//data/", "/home/a/data")] {
            assert_eq!(expand(path).as_os_str(), expanded);
        }
        for path in ["./~/data", "a/~", "~data", "/~"] {
            assert_eq!(expand(path).as_os_str(), path);
        }
        for home in [None, Some(OsStr::new(""))] {
            assert!(expand_home(Path::new("~/data"), home).unwrap_err().to_string().contains("HOME"));
            assert!(expand_home(Path::new("data"), home).is_ok());
        }
    }

    #[test]
    fn the_largest_file_is_read_and_a_larger_one_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(FILE_BYTES_MAX).unwrap();
        assert_eq!(read_bytes(file.path()).unwrap().len() as u64, FILE_BYTES_MAX);
        file.as_file().set_len(FILE_BYTES_MAX + 1).unwrap();
        assert!(read_bytes(file.path()).unwrap_err().to_string().contains("right file"));
    }
}
