//! Reads what is left of a damaged log, for a forced recovery. Changes nothing.
//!
//! A batch that is lost may have had a vote, so no member can go on with the result. It may also have replaced earlier entries.
//! Invariant: the entries that are salvaged follow the state without a gap, and each leader's entries are there from its first on.

use super::disk::Disk;
use super::log_store::Payload;
use super::record::{self, Record};
use super::recover::segment_numbers;
use super::sector::{self, Sector, SECTOR_BYTES};
use super::sector_reader::SectorReader;
use crate::error::StorageError;
use crate::types::LogId;

/// Passes the entries after `applied` to `take`, in order. Returns the last one.
pub(super) fn salvage<P: Payload>(
    disk: &dyn Disk,
    applied: Option<LogId>,
    mut take: impl FnMut(LogId, P) -> Result<(), StorageError>,
) -> Result<Option<LogId>, StorageError> {
    let ids = ids_after::<P>(disk, applied)?;
    let mut wanted = ids.iter().peekable();
    for_each_record(disk, |record, _| match record {
        Record::Entry(id, payload) if wanted.next_if_eq(&&id).is_some() => {
            let unknown =
                |error| StorageError::unknown_format(disk.path().display(), format!("{id:?}: {error}"));
            take(id, P::decode(payload).map_err(unknown)?)
        }
        _ => Ok(()),
    })?;
    match wanted.next() {
        Some(id) => Err(StorageError::corrupt(disk.path().display(), format!("{id:?} cannot be read again"))),
        None => Ok(ids.last().copied()),
    }
}

fn ids_after<P: Payload>(disk: &dyn Disk, applied: Option<LogId>) -> Result<Vec<LogId>, StorageError> {
    let end = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
    let count_before = |index: u64| usize::try_from(index.saturating_sub(end(applied))).unwrap_or(usize::MAX);
    let (mut ids, mut may_be_replaced) = (Vec::<LogId>::new(), false);
    for_each_record(disk, |record, is_after_loss| {
        may_be_replaced |= is_after_loss;
        match record {
            Record::Truncate(keep) => ids.truncate(count_before(end(keep))),
            Record::Entry(id, payload) => {
                ids.truncate(count_before(id.index));
                let before = ids.last().copied().or(applied);
                // After a lost batch, a new term must begin here. Otherwise its first entries were lost, and have replaced the last ones.
                let begins_term = || P::decode(payload).is_ok_and(|entry| entry.begins_term());
                let fits = match ids.last() {
                    Some(last) if may_be_replaced && last.term < id.term => begins_term(),
                    _ => before.is_none_or(|before| before.term <= id.term),
                };
                if fits && id.index == end(before) {
                    ids.push(id);
                    may_be_replaced = false;
                }
            }
            Record::State(_) | Record::Vote(_) | Record::Committed(_) | Record::Purge(_) => {}
        }
        Ok(())
    })?;
    Ok(ids)
}

/// Visits the records of all complete batches, and tells whether a batch was lost right before.
fn for_each_record(
    disk: &dyn Disk,
    mut visit: impl FnMut(Record<'_>, bool) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut last_batch = 0;
    for number in segment_numbers(disk)? {
        let read = for_each_batch(disk, number, |batch, mut payload| {
            while !payload.is_empty() {
                let Ok(bytes) = record::verify(payload) else { return Ok(()) };
                let unknown = |reason| StorageError::unknown_format(disk.path().display(), reason);
                visit(record::parse(bytes).map_err(unknown)?, batch > last_batch + 1)?;
                payload = &payload[bytes.len()..];
            }
            last_batch = batch;
            Ok(())
        });
        // The next file may be readable.
        read.or_else(|error| if error.is_damage() { Ok(()) } else { Err(error) })?;
    }
    Ok(())
}

fn for_each_batch(
    disk: &dyn Disk,
    segment: u64,
    mut visit: impl FnMut(u64, &[u8]) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut reader = SectorReader::open(disk, segment)?;
    let (mut begun, mut payload, mut follows_damage) = (None, Vec::new(), false);
    for at in 0.. {
        let Some(mut bytes) = reader.sector(at)?.copied() else { break };
        // A longer stretch of damage is not worth the search.
        if !follows_damage {
            correct_one_bit(&mut bytes, segment, at);
        }
        let sector = sector::parse(&bytes, segment, at);
        follows_damage = sector == Sector::Damaged;
        let Sector::Valid(valid) = sector else {
            begun = None;
            continue;
        };
        if valid.first {
            (begun, payload) = (Some(valid.batch), Vec::new());
        }
        if begun == Some(valid.batch) {
            payload.extend_from_slice(valid.payload);
            if valid.last {
                visit(valid.batch, &payload)?;
            }
        }
    }
    Ok(())
}

/// Two valid sectors differ in at least four bits, so a single flipped one can be found. Each record is verified again afterwards.
fn correct_one_bit(bytes: &mut [u8; SECTOR_BYTES], segment: u64, at: u64) {
    if sector::parse(bytes, segment, at) != Sector::Damaged {
        return;
    }
    for bit in 0..SECTOR_BYTES * 8 {
        bytes[bit / 8] ^= 1 << (bit % 8);
        if matches!(sector::parse(bytes, segment, at), Sector::Valid(_)) {
            return;
        }
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
}
