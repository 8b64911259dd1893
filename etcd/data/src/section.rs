//! Reads a part of a file by position, so that many readers can share the file.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

pub(crate) struct Section {
    file: Arc<File>,
    unread: Range<u64>,
}

impl Section {
    pub(crate) fn open(file: &Arc<File>, unread: Range<u64>, buffer_bytes: usize) -> BufReader<Self> {
        BufReader::with_capacity(buffer_bytes, Self { file: file.clone(), unread })
    }
}

impl Read for Section {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = (self.unread.end - self.unread.start).min(buffer.len() as u64) as usize;
        let got = self.file.read_at(&mut buffer[..wanted], self.unread.start)?;
        self.unread.start += got as u64;
        Ok(got)
    }
}

/// The caller limits the count.
pub(crate) fn read_bytes(source: &mut impl Read, count: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; count];
    source.read_exact(&mut bytes).map(|()| bytes)
}
