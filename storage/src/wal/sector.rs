//! The unit on disk: a sector of 512 bytes, whose content never changes, and that shows by itself whether it was written completely.
//!
//! ```text
//! 0    batch number, u64 (little endian, like all numbers of the log)
//! 8    payload size, and flags for the first and the last sector of a batch, u16
//! 10   payload, zeros after it
//! 507  CRC-32C of the segment number, the sector number and all bytes before
//! 511  marker, never zero
//! ```
//!
//! A write that a crash interrupted leaves zeros, so wherever it stopped within a sector, the marker at its end is
//! missing. A sector with a marker was therefore written completely, and if its checksum does not match, it is damaged.

/// The smallest logical sector of any disk.
pub const SECTOR_BYTES: usize = 512;
/// The part of a sector that holds records.
pub(crate) const PAYLOAD_BYTES: usize = CRC_AT - PAYLOAD_AT;

const LENGTH_AT: usize = 8;
const PAYLOAD_AT: usize = 10;
const CRC_AT: usize = 507;
const MARKER_AT: usize = 511;
/// Four bits are set, so that no two flipped bits make it zero.
const MARKER: u8 = 0xa5;
const FIRST: u16 = 1 << 15;
const LAST: u16 = 1 << 14;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Sector<'a> {
    /// Never written.
    Empty,
    /// The write was interrupted.
    Unfinished,
    Valid(ValidSector<'a>),
    /// Written completely, and changed since.
    Damaged,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ValidSector<'a> {
    pub batch: u64,
    pub first: bool,
    pub last: bool,
    pub payload: &'a [u8],
}

pub fn sectors_for(payload_bytes: usize) -> u64 {
    payload_bytes.div_ceil(PAYLOAD_BYTES) as u64
}

/// Replaces the content of `out` with the sectors of a batch, to be written to `segment` from sector `at` on.
pub fn frame(out: &mut Vec<u8>, segment: u64, at: u64, batch: u64, payload: &[u8]) {
    out.resize(payload.len().div_ceil(PAYLOAD_BYTES) * SECTOR_BYTES, 0);
    frame_part(out, 0, segment, at, batch, payload);
}

/// Fills `out` with what [`frame`] would have from `offset` on. Both ends must be boundaries of sectors.
pub(crate) fn frame_part(out: &mut [u8], offset: usize, segment: u64, at: u64, batch: u64, payload: &[u8]) {
    let count = payload.len().div_ceil(PAYLOAD_BYTES);
    let parts = payload.chunks(PAYLOAD_BYTES).enumerate().skip(offset / SECTOR_BYTES);
    for (sector, (i, part)) in out.as_chunks_mut::<SECTOR_BYTES>().0.iter_mut().zip(parts) {
        let mut length = part.len() as u16;
        length |= if i == 0 { FIRST } else { 0 };
        length |= if i + 1 == count { LAST } else { 0 };
        sector[..LENGTH_AT].copy_from_slice(&batch.to_le_bytes());
        sector[LENGTH_AT..PAYLOAD_AT].copy_from_slice(&length.to_le_bytes());
        sector[PAYLOAD_AT..PAYLOAD_AT + part.len()].copy_from_slice(part);
        sector[PAYLOAD_AT + part.len()..CRC_AT].fill(0);
        let crc = checksum(segment, at + i as u64, &sector[..CRC_AT]);
        sector[CRC_AT..MARKER_AT].copy_from_slice(&crc.to_le_bytes());
        sector[MARKER_AT] = MARKER;
    }
}

/// Checks the sector that was read from `segment` at sector number `at`.
pub(crate) fn parse(sector: &[u8; SECTOR_BYTES], segment: u64, at: u64) -> Sector<'_> {
    if sector[MARKER_AT] == 0 {
        // A `memcmp`, also without optimization: opening a log reads all of its unused space.
        return if *sector == [0; SECTOR_BYTES] { Sector::Empty } else { Sector::Unfinished };
    }
    let crc = checksum(segment, at, &sector[..CRC_AT]).to_le_bytes();
    if sector[MARKER_AT] != MARKER || sector[CRC_AT..MARKER_AT] != crc {
        return Sector::Damaged;
    }
    let mut batch = [0; 8];
    batch.copy_from_slice(&sector[..LENGTH_AT]);
    let flags = u16::from_le_bytes([sector[LENGTH_AT], sector[LENGTH_AT + 1]]);
    let first = flags & FIRST != 0;
    let last = flags & LAST != 0;
    let length = usize::from(flags & !(FIRST | LAST));
    // Only the last sector of a batch may be partly filled, and none is empty.
    if length == 0 || length > PAYLOAD_BYTES || (!last && length < PAYLOAD_BYTES) {
        return Sector::Damaged;
    }
    let payload = &sector[PAYLOAD_AT..PAYLOAD_AT + length];
    Sector::Valid(ValidSector { batch: u64::from_le_bytes(batch), first, last, payload })
}

/// The payload of a valid sector, padding included.
pub(crate) fn payload(sector: &[u8]) -> &[u8] {
    &sector[PAYLOAD_AT..CRC_AT]
}

fn checksum(segment: u64, at: u64, content: &[u8]) -> u32 {
    let mut position = [0; 16];
    position[..8].copy_from_slice(&segment.to_le_bytes());
    position[8..].copy_from_slice(&at.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c(&position), content)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sector(bytes: &[u8], i: usize) -> &[u8; SECTOR_BYTES] {
        bytes[i * SECTOR_BYTES..].first_chunk().expect("a sector")
    }

    #[test]
    fn sectors_are_valid_only_at_their_position() {
        for length in [1, PAYLOAD_BYTES - 1, PAYLOAD_BYTES, PAYLOAD_BYTES + 1, 3 * PAYLOAD_BYTES] {
            let content: Vec<u8> = (0..length).map(|i| i as u8 ^ 0x5a).collect();
            let mut framed = Vec::new();
            frame(&mut framed, 7, 40, 9, &content);
            let count = framed.len() / SECTOR_BYTES;
            assert_eq!(count as u64, sectors_for(length));
            let mut found = Vec::new();
            for i in 0..count {
                let Sector::Valid(valid) = parse(sector(&framed, i), 7, 40 + i as u64) else {
                    panic!("sector {i} of {length} bytes")
                };
                assert_eq!((valid.batch, valid.first, valid.last), (9, i == 0, i + 1 == count));
                found.extend_from_slice(valid.payload);
                assert_eq!(parse(sector(&framed, i), 7, 41 + i as u64), Sector::Damaged);
                assert_eq!(parse(sector(&framed, i), 8, 40 + i as u64), Sector::Damaged);
            }
            assert_eq!(found, content);
        }
    }

    #[test]
    fn cut_sectors_are_unfinished_and_changed_ones_damaged() {
        let mut framed = Vec::new();
        frame(&mut framed, 1, 0, 1, b"payload");
        for length in 0..SECTOR_BYTES {
            let mut cut = *sector(&framed, 0);
            cut[length..].fill(0);
            let found = parse(&cut, 1, 0);
            assert_eq!(found, if length == 0 { Sector::Empty } else { Sector::Unfinished }, "{length}");
        }
        for bit in 0..SECTOR_BYTES * 8 {
            let mut changed = *sector(&framed, 0);
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(parse(&changed, 1, 0), Sector::Damaged, "bit {bit}");
        }
    }
}
