//! Avoids the kernel's cache of files. It hides damage on the disk from a verification, and adds to the CPU time of each
//! synced write. Only Linux has the calls.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::durable_fs;

/// Direct I/O needs addresses, offsets and lengths that are multiples of the disk's sector. This size is one on nearly all disks.
const PAGE_BYTES: usize = 4096;
/// A longer write is split, which limits the buffer.
const PIECE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum IoMode {
    #[default]
    Cached,
    Direct,
}

/// The bytes of a write. They are produced right in the buffer that the disk reads, which saves a copy.
#[derive(Clone, Copy)]
pub(crate) struct Source<'f> {
    pub(crate) bytes: usize,
    /// This function sets all bytes of the piece that begins at an offset. The offset is a multiple of the page size.
    pub(crate) fill: &'f dyn Fn(usize, &mut [u8]),
}

/// Appends to one file in whole pages, as direct I/O requires.
///
/// Invariant: the disk gets the same pages as it would from ordinary writes. A page that is partly used is written again, with its
/// earlier bytes unchanged. They come from memory in both modes, so an outdated page in the cache cannot replace them.
#[derive(Default)]
pub(crate) struct PageWriter {
    /// The current mode of the file.
    mode: IoMode,
    lacks_direct_io: bool,
    /// The end of the last append, unless the file has been used in another way since.
    end: Option<u64>,
    /// The bytes between the last page boundary and `end`.
    partial_page: Vec<u8>,
    buffer: Vec<u8>,
}

impl PageWriter {
    /// Ends a series of appends. It must precede any other read or write of the file.
    pub(crate) fn release(&mut self, file: &File) -> io::Result<()> {
        self.end = None;
        self.set_mode(file, IoMode::Cached)
    }

    /// Writes the bytes, and zeros from there to the end of the page. Uses the page cache if the file system has no direct I/O.
    pub(crate) fn append_at(
        &mut self,
        file: &File,
        source: Source<'_>,
        at: u64,
        mode: IoMode,
    ) -> io::Result<()> {
        if self.end != Some(at) {
            self.release(file)?;
            let used_bytes = at % PAGE_BYTES as u64;
            self.partial_page.resize(used_bytes as usize, 0);
            file.read_exact_at(&mut self.partial_page, at - used_bytes)?;
        }
        for start in (0..source.bytes).step_by(PIECE_BYTES_MAX) {
            let fill = |offset, part: &mut [u8]| (source.fill)(start + offset, part);
            let piece = Source { bytes: PIECE_BYTES_MAX.min(source.bytes - start), fill: &fill };
            let at = at + start as u64;
            let mode = if self.lacks_direct_io { IoMode::Cached } else { mode };
            match self.write_pages(file, piece, at, mode) {
                Err(error) if mode == IoMode::Direct && error.kind() == io::ErrorKind::InvalidInput => {
                    self.lacks_direct_io = true;
                    self.write_pages(file, piece, at, IoMode::Cached)?;
                }
                written => written?,
            }
        }
        Ok(())
    }

    fn write_pages(&mut self, file: &File, source: Source<'_>, at: u64, mode: IoMode) -> io::Result<()> {
        self.set_mode(file, mode)?;
        assert_eq!(
            self.partial_page.len() as u64,
            at % PAGE_BYTES as u64,
            "the write would not begin at a page boundary"
        );
        let start = self.partial_page.len();
        let end = start + source.bytes;
        let pages = aligned(&mut self.buffer, end.next_multiple_of(PAGE_BYTES));
        pages[..start].copy_from_slice(&self.partial_page);
        (source.fill)(0, &mut pages[start..end]);
        pages[end..].fill(0);
        file.write_all_at(pages, at - start as u64)?;
        pages[end - end % PAGE_BYTES..end].clone_into(&mut self.partial_page);
        self.end = Some(at + source.bytes as u64);
        Ok(())
    }

    fn set_mode(&mut self, file: &File, mode: IoMode) -> io::Result<()> {
        if self.mode != mode {
            set_direct(file, mode == IoMode::Direct)?;
            self.mode = mode;
        }
        Ok(())
    }
}

/// Returns a part of the buffer that begins at a page boundary in memory.
fn aligned(buffer: &mut Vec<u8>, bytes: usize) -> &mut [u8] {
    buffer.resize(buffer.len().max(bytes + PAGE_BYTES), 0);
    let start = buffer.as_ptr().align_offset(PAGE_BYTES);
    &mut buffer[start..start + bytes]
}

#[cfg(target_os = "linux")]
fn set_direct(file: &File, is_direct: bool) -> io::Result<()> {
    let mut flags = rustix::fs::fcntl_getfl(file)?;
    flags.set(rustix::fs::OFlags::DIRECT, is_direct);
    Ok(rustix::fs::fcntl_setfl(file, flags)?)
}

#[cfg(not(target_os = "linux"))]
fn set_direct(_: &File, _: bool) -> io::Result<()> {
    Err(io::ErrorKind::InvalidInput.into())
}

/// Evicts the first `bytes` of the file, or all of it. A failure is ignored, because the read that follows reports what matters.
#[cfg(target_os = "linux")]
pub(crate) fn evict(file: &File, bytes: Option<NonZeroU64>) {
    let _ = rustix::fs::fadvise(file, 0, bytes, rustix::fs::Advice::DontNeed);
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn evict(_: &File, _: Option<NonZeroU64>) {}

/// Evicts the pages of a file that are on the disk.
pub fn evict_from_page_cache(file: &File) {
    evict(file, None);
}

pub(crate) fn evict_path(path: &Path) {
    if let Ok(file) = File::open(path) {
        evict(&file, None);
    }
}

/// Evicts the files of a directory whose names are chosen.
pub(crate) fn evict_dir(dir: &Path, is_chosen: impl Fn(&str) -> bool) {
    let names = durable_fs::names(dir).unwrap_or_default();
    for name in names.iter().filter(|name| is_chosen(name)) {
        evict_path(&dir.join(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn direct_and_cached_appends_keep_each_others_bytes() {
        let (file, mut writer) = (tempfile::tempfile().expect("a file"), PageWriter::default());
        let lengths = [512, 512, 3072, PAGE_BYTES, 100, 2 * PIECE_BYTES_MAX + 512, 1024];
        let mut expected = Vec::new();
        for (number, length) in lengths.repeat(4).into_iter().enumerate() {
            let bytes = Vec::from_iter((number..number + length).map(|n| (n % 251) as u8 + 1));
            let fill = |offset: usize, part: &mut [u8]| part.copy_from_slice(&bytes[offset..][..part.len()]);
            let (source, at) = (Source { bytes: length, fill: &fill }, expected.len() as u64);
            let written = match number % 4 {
                1 => writer.append_at(&file, source, at, IoMode::Cached),
                3 => writer.release(&file).and_then(|()| file.write_all_at(&bytes, at)),
                _ => writer.append_at(&file, source, at, IoMode::Direct),
            };
            written.expect("written");
            expected.extend(bytes);
        }
        let mut read = Vec::new();
        io::Read::read_to_end(&mut &file, &mut read).expect("the file is no longer direct");
        let (written, padding) = read.split_at(expected.len());
        assert!(written == expected);
        assert!(padding.iter().all(|byte| *byte == 0));
    }
}
