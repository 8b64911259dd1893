//! Keeps a copy of a pipe while it is checked, so that it can be read a second time.

use std::io::{self, Read, Write};

use tempfile::SpooledTempFile;

/// Ends an input that has no end before it fills a large disk.
const SPOOL_BYTES_MAX: u64 = 64 << 30;
/// An input of this size needs no file, which a container with a read-only file system could not create.
pub const IN_MEMORY_BYTES_MAX: usize = 16 << 20;

pub struct Spooling<'a, R> {
    input: R,
    copy: &'a mut SpooledTempFile,
    bytes: u64,
}

impl<'a, R> Spooling<'a, R> {
    pub fn new(input: R, copy: &'a mut SpooledTempFile) -> Self {
        Self { input, copy, bytes: 0 }
    }
}

impl<R: Read> Read for Spooling<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.bytes += count as u64;
        if self.bytes > SPOOL_BYTES_MAX {
            return Err(io::Error::other(format!("a pipe may have {SPOOL_BYTES_MAX} bytes: import a file")));
        }
        self.copy.write_all(&buffer[..count]).map_err(|error| {
            let folder = std::env::temp_dir();
            io::Error::other(format!(
                "cannot copy it to {}: {error}: set TMPDIR, or import a file",
                folder.display()
            ))
        })?;
        Ok(count)
    }
}
