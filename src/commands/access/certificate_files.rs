//! The files that `vaultdb token create --certificate` writes.
//!
//! Invariant: no file is overwritten, and a failure leaves none behind.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use vaultdb_client::ClientCertificate;

/// Creates the directory if it is missing.
///
/// # Errors
/// One sentence that names the file.
pub fn write(dir: &Path, certificate: &ClientCertificate) -> Result<(), String> {
    let ClientCertificate { ca, cert, key } = certificate;
    let mut created = Created::default();
    created.add_all(dir, [ca, cert, key])?;
    created.0.clear();
    Ok(())
}

/// Tries it with empty files and removes them again, so that a mistake costs no token.
///
/// # Errors
/// As [`write()`].
pub fn check_writable(dir: &Path) -> Result<(), String> {
    Created::default().add_all(dir, [""; 3])
}

/// Files and directories, which are removed when this is dropped.
#[derive(Default)]
struct Created(Vec<PathBuf>);

impl Created {
    fn add_all(&mut self, dir: &Path, [ca, cert, key]: [&str; 3]) -> Result<(), String> {
        let missing: Vec<_> =
            dir.ancestors().take_while(|dir| *dir != Path::new("") && !dir.exists()).collect();
        self.0.extend(missing.into_iter().rev().map(Path::to_owned));
        fs::create_dir_all(dir).map_err(|error| explain(dir, &error))?;
        for (name, text, mode) in [("ca.pem", ca, 0o644), ("cert.pem", cert, 0o644), ("key.pem", key, 0o600)]
        {
            let path = dir.join(name);
            self.add(&path, text, mode).map_err(|error| explain(&path, &error))?;
        }
        File::open(dir).and_then(|dir| dir.sync_all()).map_err(|error| explain(dir, &error))
    }

    fn add(&mut self, path: &Path, text: &str, mode: u32) -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
        self.0.push(path.to_owned());
        file.write_all(text.as_bytes())?;
        file.sync_all()
    }
}

impl Drop for Created {
    fn drop(&mut self) {
        for path in self.0.iter().rev() {
            // The first error is the one to report.
            let _ = fs::remove_file(path).or_else(|_| fs::remove_dir(path));
        }
    }
}

fn explain(path: &Path, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AlreadyExists => {
            format!("{} exists: remove it, or choose another directory", path.display())
        }
        _ => format!("cannot write {}: {error}", path.display()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn all_files_are_written_or_none() {
        let certificate = ClientCertificate { ca: "a".into(), cert: "c".into(), key: "k".into() };
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("new/app");
        check_writable(&dir).unwrap();
        assert_eq!(fs::read_dir(&root).unwrap().count(), 0);
        write(&dir, &certificate).unwrap();
        let texts = ["ca.pem", "cert.pem", "key.pem"].map(|name| fs::read_to_string(dir.join(name)).unwrap());
        assert_eq!(texts, ["a", "c", "k"]);
        assert_eq!(fs::metadata(dir.join("key.pem")).unwrap().permissions().mode() & 0o777, 0o600);

        fs::write(root.path().join("key.pem"), "old").unwrap();
        for refused in [check_writable(root.path()), write(root.path(), &certificate)] {
            assert!(refused.unwrap_err().contains("key.pem exists"));
            assert_eq!(fs::read_dir(&root).unwrap().count(), 2);
            assert_eq!(fs::read_to_string(root.path().join("key.pem")).unwrap(), "old");
        }
    }
}
