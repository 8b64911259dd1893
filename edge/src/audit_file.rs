//! A file of lines that other programs may rename or delete, as log rotation does. `-` is standard output.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

const STANDARD_OUTPUT: &str = "-";

#[derive(Debug)]
pub(super) struct AuditFile {
    path: PathBuf,
    file: File,
    /// The last write has failed, perhaps in the middle of its line.
    is_torn: bool,
}

impl AuditFile {
    /// # Errors
    /// Names the file.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), file: open(path)?, is_torn: false })
    }

    /// Appends a line, to a new file if the old one no longer has its name.
    ///
    /// # Errors
    /// If the line is not complete in the file.
    pub(super) fn append(&mut self, line: &str) -> io::Result<()> {
        if self.path != Path::new(STANDARD_OUTPUT) && !self.has_its_name() {
            self.file = open(&self.path)?;
            self.is_torn = false;
        }
        let end_of_last = if self.is_torn { "\n" } else { "" };
        self.is_torn = true;
        // In one piece, which no other writer can interrupt.
        self.file.write_all(format!("{end_of_last}{line}\n").as_bytes())?;
        self.is_torn = false;
        Ok(())
    }

    fn has_its_name(&self) -> bool {
        let named = fs::symlink_metadata(&self.path).map(|named| (named.dev(), named.ino()));
        let open = self.file.metadata().map(|open| (open.dev(), open.ino()));
        matches!((named, open), (Ok(named), Ok(open)) if named == open)
    }
}

/// For its owner only. Another user who may write to the directory cannot redirect the lines with a symbolic link.
fn open(path: &Path) -> io::Result<File> {
    if path == Path::new(STANDARD_OUTPUT) {
        return Ok(io::stdout().as_fd().try_clone_to_owned()?.into());
    }
    let flags = i32::try_from(OFlags::NOFOLLOW.bits()).expect("a flag of the system's open");
    let opened = OpenOptions::new().append(true).create(true).mode(0o600).custom_flags(flags).open(path);
    opened.map_err(|error| {
        io::Error::new(error.kind(), format!("cannot open the audit log {}: {error}", path.display()))
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{symlink, PermissionsExt};

    use super::*;

    #[test]
    fn rotation_starts_a_new_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, old) = (dir.path().join("audit.log"), dir.path().join("audit.log.1"));
        let mut file = AuditFile::open(&path).expect("a new file");
        file.append("a").expect("written");
        file.append("b").expect("written");
        fs::rename(&path, &old).expect("renamed");
        file.append("c").expect("written");
        fs::remove_file(&path).expect("deleted");
        file.append("d").expect("written");
        drop(file);
        AuditFile::open(&path).expect("the same file").append("e").expect("written");
        let text = |path| fs::read_to_string(path).expect("readable");
        assert_eq!((text(&old), text(&path)), ("a\nb\n".into(), "d\ne\n".into()));
        let mode = fs::metadata(&path).expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn symbolic_links_are_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, target) = (dir.path().join("audit.log"), dir.path().join("target"));
        symlink(&target, &path).expect("a link");
        let error = AuditFile::open(&path).expect_err("a link").to_string();
        assert!(error.contains("audit.log"), "{error}");
        fs::remove_file(&path).expect("deleted");
        let mut file = AuditFile::open(&path).expect("a file");
        fs::remove_file(&path).expect("deleted");
        symlink(&target, &path).expect("a link");
        assert!(file.append("a").is_err() && !target.exists());
    }
}
