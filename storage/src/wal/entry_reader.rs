//! Reads entries that are no longer cached from the segments, for followers that are far behind.
//!
//! Holds no lock that an append needs. What it reads is durable and does not change while the file exists, so a record
//! that differs from what was written is an error.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::disk::{Disk, DiskFile};
use super::entry_index::{Extent, Offset};
use super::log_store::Payload;
use super::record::{self, Record, HEADER_BYTES};
use super::sector::{self, PAYLOAD_BYTES};
use super::sector_reader::SectorReader;
use super::segment;
use crate::types::LogId;

/// Read at once for several consecutive entries: 256 KiB.
const READ_SECTORS_MAX: u64 = 512;
/// Read at once for a single entry. A longer one needs a second read.
const READ_SECTORS_MIN: u64 = 8;

type OpenSegment = (u64, Arc<dyn DiskFile>);

pub(super) struct EntryReader {
    disk: Arc<dyn Disk>,
    /// The last segment read, since followers read one segment after the other.
    open: Mutex<Option<OpenSegment>>,
}

impl EntryReader {
    pub(super) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk, open: Mutex::new(None) }
    }

    /// Adds at least one entry of `extent` to `entries`, and stops once `weight`, that of all `entries`, reaches
    /// `bytes_max`. Returns [`io::ErrorKind::NotFound`] if the segment was purged meanwhile.
    pub(super) fn read<P: Payload>(
        &self,
        extent: &Extent,
        bytes_max: usize,
        weight: &mut usize,
        entries: &mut Vec<(LogId, P)>,
    ) -> io::Result<()> {
        let file = self.open(extent.segment)?;
        let mut sectors = SectorReader::new(&*self.disk, extent.segment, file)?;
        let mut bytes = Vec::new();
        let last = extent.offsets.last().copied().unwrap_or_default();
        for (index, offset) in (extent.first..).zip(&extent.offsets) {
            let damaged = |reason: String| {
                let reason = format!("entry {index} in segment {}: {reason}", extent.segment);
                io::Error::new(io::ErrorKind::InvalidData, reason)
            };
            bytes.clear();
            extend_record(&mut sectors, &mut bytes, *offset, HEADER_BYTES, last)?;
            let size = record::record_bytes(&bytes).map_err(damaged)?;
            extend_record(&mut sectors, &mut bytes, *offset, size, last)?;
            let (record, _) = record::decode(&bytes).map_err(damaged)?;
            let (id, payload) = match record {
                Record::Entry(id, payload) if id.index == index => (id, payload),
                _ => return Err(damaged("another record is in its place".into())),
            };
            let payload = P::decode(payload).map_err(|error| damaged(error.to_string()))?;
            *weight += payload.weight();
            entries.push((id, payload));
            if *weight >= bytes_max {
                break;
            }
        }
        Ok(())
    }

    fn open(&self, number: u64) -> io::Result<Arc<dyn DiskFile>> {
        if let Some((open, file)) = &*self.open.lock()
            && *open == number
        {
            return Ok(file.clone());
        }
        let file = self.disk.open(&segment::name(number))?;
        *self.open.lock() = Some((number, file.clone()));
        Ok(file)
    }
}

/// Extends `record`, which begins at `offset`, to `size` bytes. `last` is the offset of the last record that will be read.
fn extend_record(
    sectors: &mut SectorReader<'_>,
    record: &mut Vec<u8>,
    offset: Offset,
    size: usize,
    last: Offset,
) -> io::Result<()> {
    while record.len() < size {
        let at = offset as usize + record.len();
        let missing = size - record.len();
        let sector = (at / PAYLOAD_BYTES) as u64;
        let last_sector = ((at + missing - 1).max(last as usize) / PAYLOAD_BYTES) as u64;
        let count = (last_sector - sector + 1).clamp(READ_SECTORS_MIN, READ_SECTORS_MAX);
        let Some(bytes) = sectors.sector_ahead(sector, count)? else {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a segment has been shortened"));
        };
        let content = &sector::payload(bytes)[at % PAYLOAD_BYTES..];
        record.extend_from_slice(&content[..content.len().min(missing)]);
    }
    Ok(())
}
