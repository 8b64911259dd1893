//! The records that a batch consists of. Header and body have checksums of their own, so that a record that is read
//! alone, for a follower that is far behind, is verified as well.
//!
//! ```text
//! 0    kind, u8
//! 1    body size, u32
//! 5    CRC-32C of the body
//! 9    CRC-32C of the nine bytes before
//! 13   body
//! ```

use super::rules;
use crate::types::{LogId, Vote};

pub(crate) const HEADER_BYTES: usize = 13;
/// Size of a [`Record::State`].
pub(crate) const STATE_BYTES: usize = HEADER_BYTES + 1 + VOTE_BYTES + 3 * OPTIONAL_ID_BYTES;
/// Offsets in a segment must fit into 32 bits.
pub(crate) const ENTRY_BYTES_MAX: usize = 1 << 30;

/// Increment it when an older version of VaultDB would misunderstand a segment. New kinds of records need no new version.
const FORMAT: u8 = 1;
const OPTIONAL_ID_BYTES: usize = 17;
/// Is present (1 byte), term, node id, is committed (1 byte).
const VOTE_BYTES: usize = 18;

const KIND_STATE: u8 = 1;
const KIND_ENTRY: u8 = 2;
const KIND_VOTE: u8 = 3;
const KIND_COMMITTED: u8 = 4;
const KIND_TRUNCATE: u8 = 5;
const KIND_PURGE: u8 = 6;

/// Everything in the log besides the entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogState {
    pub vote: Option<Vote>,
    pub purged: Option<LogId>,
    pub last: Option<LogId>,
    pub committed: Option<LogId>,
}

impl LogState {
    pub(crate) fn purge(&mut self, upto: LogId) {
        self.purged = Some(upto);
        if self.last.is_none_or(|last| last.index <= upto.index) {
            self.last = Some(upto);
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Record<'a> {
    /// The first record of each segment: the state before it, so that earlier segments can be deleted.
    State(LogState),
    Entry(LogId, &'a [u8]),
    Vote(Vote),
    Committed(LogId),
    /// Removes everything after this id, or everything.
    Truncate(Option<LogId>),
    Purge(LogId),
}

pub fn put(out: &mut Vec<u8>, record: &Record<'_>) {
    let at = begin(out);
    let kind = match record {
        Record::State(state) => {
            out.push(FORMAT);
            put_vote(out, state.vote);
            for id in [state.purged, state.last, state.committed] {
                put_optional(out, id);
            }
            KIND_STATE
        }
        Record::Entry(id, payload) => {
            put_id(out, *id);
            out.extend_from_slice(payload);
            KIND_ENTRY
        }
        Record::Vote(vote) => {
            put_vote(out, Some(*vote));
            KIND_VOTE
        }
        Record::Committed(id) => {
            put_optional(out, Some(*id));
            KIND_COMMITTED
        }
        Record::Truncate(id) => {
            put_optional(out, *id);
            KIND_TRUNCATE
        }
        Record::Purge(id) => {
            put_optional(out, Some(*id));
            KIND_PURGE
        }
    };
    end(out, at, kind);
}

/// Appends an entry whose payload is written by `encode`.
pub(crate) fn put_entry(
    out: &mut Vec<u8>,
    id: LogId,
    encode: impl FnOnce(&mut Vec<u8>),
) -> std::io::Result<()> {
    let at = begin(out);
    put_id(out, id);
    encode(out);
    let bytes = out.len() - at - HEADER_BYTES;
    if bytes > ENTRY_BYTES_MAX {
        return Err(rules::refused(format!("an entry of {bytes} bytes is too large")));
    }
    end(out, at, KIND_ENTRY);
    Ok(())
}

fn begin(out: &mut Vec<u8>) -> usize {
    let at = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    at
}

fn end(out: &mut [u8], at: usize, kind: u8) {
    let (header, body) = out[at..].split_at_mut(HEADER_BYTES);
    header[0] = kind;
    header[1..5].copy_from_slice(&(body.len() as u32).to_le_bytes());
    header[5..9].copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
    let crc = crc32c::crc32c(&header[..9]);
    header[9..].copy_from_slice(&crc.to_le_bytes());
}

fn put_id(out: &mut Vec<u8>, id: LogId) {
    out.extend_from_slice(&id.term.to_le_bytes());
    out.extend_from_slice(&id.index.to_le_bytes());
}

fn put_optional(out: &mut Vec<u8>, id: Option<LogId>) {
    out.push(u8::from(id.is_some()));
    put_id(out, id.unwrap_or_default());
}

fn put_vote(out: &mut Vec<u8>, vote: Option<Vote>) {
    out.push(u8::from(vote.is_some()));
    let vote = vote.unwrap_or_default();
    out.extend_from_slice(&vote.term.to_le_bytes());
    out.extend_from_slice(&vote.node_id.to_le_bytes());
    out.push(u8::from(vote.committed));
}

/// Total size of the record at the beginning of `bytes`, which must contain at least its header.
pub(crate) fn record_bytes(bytes: &[u8]) -> Result<usize, String> {
    let header: &[u8; HEADER_BYTES] = bytes.first_chunk().ok_or("a record ends in its header")?;
    if crc32c::crc32c(&header[..9]).to_le_bytes() != header[9..] {
        return Err("the header of a record does not match its checksum".into());
    }
    Ok(HEADER_BYTES + u32::from_le_bytes([header[1], header[2], header[3], header[4]]) as usize)
}

/// The record at the beginning of `bytes`, and its size.
pub(crate) fn decode(bytes: &[u8]) -> Result<(Record<'_>, usize), String> {
    let record = verify(bytes)?;
    Ok((parse(record)?, record.len()))
}

/// Cuts off the record at the beginning of `bytes`. An error is damage.
pub(crate) fn verify(bytes: &[u8]) -> Result<&[u8], String> {
    let record = bytes.get(..record_bytes(bytes)?).ok_or("a record ends in its body")?;
    match crc32c::crc32c(&record[HEADER_BYTES..]).to_le_bytes() == record[5..9] {
        true => Ok(record),
        false => Err("the body of a record does not match its checksum".into()),
    }
}

/// Decodes a record that [`verify`] returned. If that fails, another version of VaultDB wrote it.
pub(crate) fn parse(record: &[u8]) -> Result<Record<'_>, String> {
    let (header, mut body) = record.split_at(HEADER_BYTES);
    let body = &mut body;
    let record = match header[0] {
        KIND_STATE => {
            let [format] = take(body)?;
            if format != FORMAT {
                return Err(format!("format {format}, expected {FORMAT}"));
            }
            let vote = take_vote(body)?;
            let purged = take_optional(body)?;
            let last = take_optional(body)?;
            let committed = take_optional(body)?;
            Record::State(LogState { vote, purged, last, committed })
        }
        KIND_ENTRY => Record::Entry(take_id(body)?, std::mem::take(body)),
        KIND_VOTE => Record::Vote(take_vote(body)?.ok_or("a vote is missing")?),
        KIND_COMMITTED => Record::Committed(take_optional(body)?.ok_or("an id is missing")?),
        KIND_TRUNCATE => Record::Truncate(take_optional(body)?),
        KIND_PURGE => Record::Purge(take_optional(body)?.ok_or("an id is missing")?),
        kind => return Err(format!("a record of unknown kind {kind}")),
    };
    if !body.is_empty() {
        return Err(format!("{} bytes too many in a record", body.len()));
    }
    Ok(record)
}

fn take<const N: usize>(body: &mut &[u8]) -> Result<[u8; N], String> {
    let (taken, rest) = body.split_first_chunk().ok_or("a record is too short")?;
    *body = rest;
    Ok(*taken)
}

fn take_id(body: &mut &[u8]) -> Result<LogId, String> {
    let id = LogId { term: u64::from_le_bytes(take(body)?), index: u64::from_le_bytes(take(body)?) };
    // So that `index + 1` never overflows.
    match id.index {
        u64::MAX => Err("an index is too large".into()),
        _ => Ok(id),
    }
}

fn take_flag(body: &mut &[u8]) -> Result<bool, String> {
    match take(body)? {
        [0] => Ok(false),
        [1] => Ok(true),
        [other] => Err(format!("an invalid flag {other}")),
    }
}

fn take_optional(body: &mut &[u8]) -> Result<Option<LogId>, String> {
    let present = take_flag(body)?;
    let id = take_id(body)?;
    Ok(present.then_some(id))
}

fn take_vote(body: &mut &[u8]) -> Result<Option<Vote>, String> {
    let present = take_flag(body)?;
    let term = u64::from_le_bytes(take(body)?);
    let node_id = u64::from_le_bytes(take(body)?);
    let committed = take_flag(body)?;
    Ok(present.then_some(Vote { term, node_id, committed }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples() -> Vec<Record<'static>> {
        let id = |term, index| LogId { term, index };
        let vote = Vote { term: 3, node_id: 7, committed: true };
        vec![
            Record::State(LogState::default()),
            Record::State(LogState {
                vote: Some(vote),
                purged: Some(id(1, 2)),
                last: Some(id(3, 4)),
                committed: Some(id(2, 3)),
            }),
            Record::Entry(id(3, 5), b"payload"),
            Record::Entry(id(3, 6), b""),
            Record::Vote(vote),
            Record::Committed(id(3, 5)),
            Record::Truncate(None),
            Record::Truncate(Some(id(3, 4))),
            Record::Purge(id(u64::MAX, u64::MAX - 1)),
        ]
    }

    #[test]
    fn damaged_records_are_not_decoded() {
        for record in samples() {
            let mut bytes = Vec::new();
            put(&mut bytes, &record);
            assert_eq!(decode(&bytes), Ok((record, bytes.len())));
            if let Record::State(_) = record {
                assert_eq!(bytes.len(), STATE_BYTES);
            }
            for length in 0..bytes.len() {
                assert!(decode(&bytes[..length]).is_err(), "{record:?} cut at {length}");
            }
            for bit in 0..bytes.len() * 8 {
                let mut changed = bytes.clone();
                changed[bit / 8] ^= 1 << (bit % 8);
                assert!(decode(&changed).is_err(), "{record:?}, bit {bit}");
            }
        }
    }
}
