//! Verifies the checksums of all durable sectors on the disk, and that no batch is missing.

use std::io;
use std::num::NonZeroU64;

use super::disk::Disk;
use super::sector::{self, Sector, SECTOR_BYTES};
use super::sector_reader::SectorReader;
use super::segment;
use super::writer::ActiveSegment;
use crate::error::StorageError;
use crate::types::{Throttle, SCRUB_CHUNK_BYTES};

/// Nothing is written to the `closed` segments any more.
pub(super) fn scrub(
    disk: &dyn Disk,
    closed: Vec<u64>,
    active: ActiveSegment,
    is_purged: impl Fn(u64) -> bool,
    throttle: Throttle<'_>,
) -> Result<bool, StorageError> {
    let closed = closed.into_iter().map(|number| (number, None));
    let mut expected = None;
    for (number, written) in closed.chain([(active.number, Some(active.sectors))]) {
        let mut reader = match SectorReader::open(disk, number) {
            Ok(reader) => reader,
            Err(_) if is_purged(number) => {
                expected = None;
                continue;
            }
            Err(StorageError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                return Err(StorageError::corrupt(
                    disk.path().join(segment::name(number)).display(),
                    "it is missing",
                ));
            }
            Err(error) => return Err(error),
        };
        // The pages that the next appends fill stay cached.
        reader.file.evict(written.and_then(|sectors| NonZeroU64::new(sectors * SECTOR_BYTES as u64)));
        if !scrub_segment(disk, &mut reader, written, &mut expected, throttle)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// `written` is the number of sectors to read; `None` reads all, which may end with empty ones. `expected` is the batch of the
/// next sector, and whether that begins it.
fn scrub_segment(
    disk: &dyn Disk,
    reader: &mut SectorReader<'_>,
    written: Option<u64>,
    expected: &mut Option<(u64, bool)>,
    throttle: Throttle<'_>,
) -> Result<bool, StorageError> {
    let number = reader.number;
    let corrupt = |at: u64, reason: &str| {
        let what = format!("{}/{}", disk.path().display(), segment::name(number));
        Err(StorageError::corrupt(what, format!("sector {at}: {reason}")))
    };
    let (mut at, mut read) = (0, 0);
    let mut has_ended = false;
    while written.is_none_or(|written| at < written) {
        let Some(bytes) = reader.sector(at)? else {
            match written {
                None if at > 0 => break,
                _ => return corrupt(at, "it is missing"),
            }
        };
        match sector::parse(bytes, number, at) {
            Sector::Empty if written.is_some() || at == 0 => return corrupt(at, "it is empty"),
            Sector::Empty => has_ended = true,
            Sector::Valid(_) if has_ended => return corrupt(at, "it follows an empty sector"),
            Sector::Valid(valid) => {
                if expected.is_some_and(|expected| expected != (valid.batch, valid.first)) {
                    return corrupt(at, "the sectors before it are missing");
                }
                *expected = Some((valid.batch + u64::from(valid.last), valid.last));
            }
            Sector::Unfinished => return corrupt(at, "it is incomplete"),
            Sector::Damaged => return corrupt(at, "it is damaged"),
        }
        at += 1;
        read += SECTOR_BYTES as u64;
        if read >= SCRUB_CHUNK_BYTES as u64 && !throttle(std::mem::take(&mut read)) {
            return Ok(false);
        }
    }
    Ok(throttle(read))
}
