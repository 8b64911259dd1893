//! Avoids the kernel's cache of files. It hides damage on the disk from a verification, and makes a large write several times as
//! costly. Only Linux has the calls.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::durable_fs;

/// Direct I/O needs addresses, offsets and lengths that are multiples of the disk's sector. This is one for nearly all disks.
pub(crate) const PAGE_BYTES: usize = 4096;

/// Writes the whole pages among `bytes` directly, and the rest through the cache. All goes through the cache if the file system
/// refuses that, as it does unless the address of `bytes` is as far into a page as `at`.
#[cfg(target_os = "linux")]
pub(crate) fn write_past(file: &File, bytes: &[u8], at: u64) -> io::Result<()> {
    use rustix::fs::{fcntl_getfl, fcntl_setfl, OFlags};

    let head_bytes = (at.next_multiple_of(PAGE_BYTES as u64) - at) as usize;
    let (head, rest) = bytes.split_at(head_bytes.min(bytes.len()));
    let (pages, tail) = rest.split_at(rest.len() - rest.len() % PAGE_BYTES);
    let (pages_at, flags) = (at + head.len() as u64, fcntl_getfl(file)?);
    file.write_all_at(head, at)?;
    let made_direct = fcntl_setfl(file, flags | OFlags::DIRECT).map_err(io::Error::from);
    let written = made_direct.and_then(|()| file.write_all_at(pages, pages_at));
    fcntl_setfl(file, flags)?;
    match written {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => file.write_all_at(pages, pages_at)?,
        other => other?,
    }
    file.write_all_at(tail, pages_at + pages.len() as u64)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn write_past(file: &File, bytes: &[u8], at: u64) -> io::Result<()> {
    file.write_all_at(bytes, at)
}

/// Evicts the first `bytes` of the file, or all of it. A failure is ignored, because the read that follows reports what matters.
#[cfg(target_os = "linux")]
pub(crate) fn evict(file: &File, bytes: Option<NonZeroU64>) {
    let _ = rustix::fs::fadvise(file, 0, bytes, rustix::fs::Advice::DontNeed);
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn evict(_: &File, _: Option<NonZeroU64>) {}

pub(crate) fn evict_path(path: &Path) {
    if let Ok(file) = File::open(path) {
        evict(&file, None);
    }
}

/// Evicts the files of a directory whose names are chosen.
pub(crate) fn evict_dir(dir: &Path, is_chosen: impl Fn(&str) -> bool) {
    let names = durable_fs::names(dir).unwrap_or_default();
    names.iter().filter(|name| is_chosen(name)).for_each(|name| evict_path(&dir.join(name)));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only one of the addresses allows direct I/O.
    #[test]
    fn bytes_are_written_from_any_address() {
        let bytes = Vec::from_iter((0..5 * PAGE_BYTES).map(|at| (at % 251) as u8));
        let aligned = bytes.as_ptr().align_offset(PAGE_BYTES);
        for (start, length) in [(512, 3 * PAGE_BYTES), (513, 3 * PAGE_BYTES), (512, 100), (512, PAGE_BYTES)] {
            let (file, part) = (tempfile::tempfile().expect("a file"), &bytes[aligned + start..][..length]);
            write_past(&file, part, 512).expect("written");
            let mut read = vec![0; length];
            file.read_exact_at(&mut read, 512).expect("the file is no longer direct");
            assert!(read == part, "{length} bytes from {start}");
        }
    }
}
