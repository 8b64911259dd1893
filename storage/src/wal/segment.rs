//! Segment files: their names, and how they are created.
//!
//! Invariant: a file gets its final name once it is durable in its full size and all zeros, and is written to only once that name is
//! durable.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

use super::disk::{Disk, DiskFile};
use super::sector::SECTOR_BYTES;
use crate::disk_space::lacks_space;
use crate::page_cache::{IoMode, Source};

/// The amount of zeros that is written between two syncs. It takes about a millisecond, by which concurrent appends may be delayed. With 1
/// MiB, their p99 under load doubles.
const FILL_BYTES: usize = 256 << 10;

/// From this average size of the batches on, filling a segment with zeros costs more than the metadata commits that it saves.
const LARGE_BATCH_SECTORS: u64 = 96;

const SUFFIX: &str = ".seg";
const UNFINISHED_SUFFIX: &str = ".seg.new";
const DIGITS: usize = 16;

/// One file of the log. Segments have consecutive numbers.
#[derive(Clone)]
pub(super) struct Segment {
    pub number: u64,
    pub file: Arc<dyn DiskFile>,
    pub sectors: u64,
}

impl Segment {
    pub(super) fn bytes(&self) -> u64 {
        self.sectors * SECTOR_BYTES as u64
    }
}

/// The description of a segment that is to be created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NewSegment {
    pub number: u64,
    pub sectors: u64,
    /// Whether its zeros are written. Otherwise each append changes metadata, which its fdatasync has to commit as well.
    pub is_filled: bool,
}

impl NewSegment {
    /// Describes the segment that follows `active`, in which `batches` have taken `used_sectors`.
    pub(super) fn after(active: &Segment, sectors: u64, batches: u64, used_sectors: u64) -> Self {
        Self {
            number: active.number + 1,
            sectors,
            is_filled: used_sectors < batches.max(1) * LARGE_BATCH_SECTORS,
        }
    }
}

pub(super) fn name(number: u64) -> String {
    format!("{number:0DIGITS$}{SUFFIX}")
}

pub(crate) fn parse_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    let is_canonical = digits.len() >= DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|_| is_canonical)
}

/// Returns whether this is the file of a segment whose creation was interrupted.
pub(super) fn is_unfinished(name: &str) -> bool {
    name.ends_with(UNFINISHED_SUFFIX)
}

/// Creates a segment durably. Returns [`io::ErrorKind::Interrupted`] if `stop` is set; the next start then removes the
/// unfinished file.
pub(super) fn create(disk: &dyn Disk, new: NewSegment, stop: &AtomicBool) -> io::Result<Segment> {
    let NewSegment { number, sectors, is_filled } = new;
    let unfinished = format!("{number:0DIGITS$}{UNFINISHED_SUFFIX}");
    let file = disk.create(&unfinished)?;
    // If the allocation fails, the file is filled instead. A real fault then shows again, whereas missing support does not matter.
    let is_allocated = !is_filled && file.allocate(sectors * SECTOR_BYTES as u64).is_ok();
    let prepared = if is_allocated { file.sync() } else { fill(&*file, 0, sectors, stop) };
    if let Err(error) = prepared {
        if lacks_space(&error) {
            // The removal frees the space for others. If it fails too, the first error is still the one to report.
            let _ = disk.remove(&unfinished);
        }
        return Err(error);
    }
    disk.rename(&unfinished, &name(number))?;
    disk.sync()?;
    Ok(Segment { number, file, sectors })
}

/// Writes zeros from the byte `from` to the end of the last of `sectors`, durably. The file must have no data after that.
pub(super) fn fill(file: &dyn DiskFile, from: u64, sectors: u64, stop: &AtomicBool) -> io::Result<()> {
    let mut at = from;
    let end = sectors * SECTOR_BYTES as u64;
    while at < end {
        if stop.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::Interrupted.into());
        }
        // Each write ends at a multiple of `FILL_BYTES`, so that all but the first are aligned.
        let length = (FILL_BYTES as u64 - at % FILL_BYTES as u64).min(end - at);
        let zeros = Source { bytes: length as usize, fill: &|_, part| part.fill(0) };
        file.append_at(zeros, at, IoMode::Direct)?;
        file.sync()?;
        at += length;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::disk::RealDisk;
    use super::*;

    #[test]
    fn names_are_parsed() {
        assert_eq!(name(7), "0000000000000007.seg");
        for number in [0, 7, u64::MAX] {
            assert_eq!(parse_name(&name(number)), Some(number));
        }
        for other in ["7.seg", "+000000000000007.seg", "0000000000000007.seg.new", ".seg"] {
            assert_eq!(parse_name(other), None, "{other}");
        }
        assert!(is_unfinished("0000000000000007.seg.new"));
    }

    #[test]
    fn a_segment_is_all_zeros_whether_it_is_filled_or_allocated() {
        let dir = tempfile::tempdir().expect("a directory");
        let (disk, stop) = (RealDisk::lock(dir.path()).expect("not locked"), AtomicBool::new(false));
        let mut active =
            create(&disk, NewSegment { number: 1, sectors: 16, is_filled: true }, &stop).expect("space");
        for (used_sectors, is_filled) in
            [(2 * LARGE_BATCH_SECTORS - 1, true), (2 * LARGE_BATCH_SECTORS, false)]
        {
            let new = NewSegment::after(&active, 16, 2, used_sectors);
            assert_eq!(new.is_filled, is_filled);
            active = create(&disk, new, &stop).expect("space");
            assert_eq!(
                std::fs::read(dir.path().join(name(active.number))).expect("it exists"),
                [0; 16 * SECTOR_BYTES]
            );
        }
    }
}
