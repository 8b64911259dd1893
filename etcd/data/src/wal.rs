//! Reads etcd's write-ahead log, to find out whose it is, how its members have changed, and whether the database has all of its changes.
//!
//! etcd acknowledges a write once it is in the log, and commits the database later. Invariant: in doubt, an entry is a change.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use prost::encoding::{decode_key, skip_field, DecodeContext};
use prost::Message;
use vaultdb_kv::limits::VALUE_BYTES_MAX_MAX;

use crate::error::{damaged, refused, EtcdDataError, Result};
use crate::schema::decode;
use crate::section::read_bytes;

/// The kinds of records. The remaining one has the term, the vote and the commit index.
const IDENTITY: u64 = 1;
const ENTRY: u64 = 2;
const CHECKSUM: u64 = 4;
const SNAPSHOT: u64 = 5;
const RECORD_BYTES_MAX: u64 = 2 * VALUE_BYTES_MAX_MAX as u64;
/// In `InternalRaftRequest`, and as the method in the older `Request`. etcd 3.5 announces the name of a member like this.
const FIELD_OF_V2: u32 = 2;
/// The fields of `InternalRaftRequest` that change no key, lease, user or role: id and header; range, compaction, alarm and lease
/// checkpoint; signing in and reading users and roles; the version of the cluster, the name of a member, a downgrade.
const HARMLESS_FIELDS: [u32; 15] =
    [1, 100, 3, 7, 10, 11, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1301, 1302];

/// `walpb.Record`.
#[derive(Message)]
struct Record {
    #[prost(uint64, tag = "1")]
    kind: u64,
    /// The CRC-32C of the data of all records up to this one.
    #[prost(uint32, tag = "2")]
    checksum: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// `etcdserverpb.Metadata`.
#[derive(Message)]
pub(crate) struct Identity {
    #[prost(uint64, tag = "1")]
    pub(crate) member_id: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) cluster_id: u64,
}

/// `raftpb.Entry`.
#[derive(Message)]
struct Entry {
    /// Not 0 if it changes the members.
    #[prost(uint64, tag = "1")]
    kind: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    request: Bytes,
}

/// `walpb.Snapshot`.
#[derive(Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

pub(crate) struct Log {
    pub(crate) identity: Identity,
    /// The term and the index of each.
    pub(crate) snapshots: BTreeSet<(u64, u64)>,
    /// By their index. All are committed, since the database has applied them.
    pub(crate) member_changes: BTreeMap<u64, Bytes>,
}

/// Reads what follows the index `after`.
///
/// # Errors
/// Also if an entry after `applied` may change the data or the members.
pub(crate) fn read(dir: &Path, after: u64, applied: u64) -> Result<Log> {
    let (mut identity, mut first_change) = (None, None);
    let (mut snapshots, mut member_changes) = (BTreeSet::new(), BTreeMap::new());
    for path in files_after(dir, after)? {
        let (mut source, mut checksum) = (BufReader::new(File::open(&path)?), 0);
        while let Some(Record { kind, data, .. }) = read_record(&mut source, &mut checksum)? {
            match kind {
                IDENTITY => identity = Some(decode("the head of its log", data)?),
                ENTRY => {
                    let entry: Entry = decode("an entry of its log", data)?;
                    // An entry replaces those with the same or a higher index.
                    first_change = first_change.filter(|index| *index < entry.index);
                    member_changes.split_off(&entry.index);
                    if entry.index > after && entry.kind != 0 {
                        member_changes.insert(entry.index, entry.request.clone());
                    }
                    if entry.index > applied && (entry.kind != 0 || !is_harmless(entry.request)) {
                        first_change.get_or_insert(entry.index);
                    }
                }
                SNAPSHOT => match decode::<Snapshot>("a snapshot in its log", data)? {
                    Snapshot { index, .. } if index > applied => return Err(ahead(index, applied)),
                    Snapshot { index, term } => {
                        snapshots.insert((term, index));
                    }
                },
                _ => {}
            }
        }
    }
    if let Some(index) = first_change {
        return Err(ahead(index, applied));
    }
    Ok(Log {
        identity: identity.ok_or_else(|| damaged("its log names no member"))?,
        snapshots,
        member_changes,
    })
}

fn ahead(index: u64, applied: u64) -> EtcdDataError {
    refused(format!(
        "entry {index} of etcd's log may change data, but its database ends at entry {applied}: start etcd once more \
         with a quorum and without clients, and stop it with SIGTERM; or use a snapshot of it"
    ))
}

/// From the one that has this entry on, or else the next entry. Their names are `SEQUENCE-FIRST_INDEX.wal`.
fn files_after(dir: &Path, index: u64) -> Result<Vec<PathBuf>> {
    let mut files = numbered_files(dir, ".wal")?;
    let last_up_to = |index| files.iter().rposition(|(_, first_index, _)| *first_index <= index);
    match last_up_to(index).or_else(|| last_up_to(index.saturating_add(1))) {
        Some(first) => Ok(files.drain(first..).map(|(.., path)| path).collect()),
        None => Err(damaged(format!("no file of its log continues after entry {index}"))),
    }
}

/// The files whose names are two hexadecimal numbers with a dash between them, in the order of those.
pub(crate) fn numbered_files(dir: &Path, suffix: &str) -> Result<Vec<(u64, u64, PathBuf)>> {
    let parse = |path: PathBuf| {
        let (first, second) = path.file_name()?.to_str()?.strip_suffix(suffix)?.split_once('-')?;
        Some((u64::from_str_radix(first, 16).ok()?, u64::from_str_radix(second, 16).ok()?, path))
    };
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        files.extend(parse(entry?.path()));
    }
    files.sort();
    Ok(files)
}

/// `None` at the end of the file, or of its written part.
fn read_record(source: &mut impl BufRead, checksum: &mut u32) -> Result<Option<Record>> {
    let torn =
        || damaged("a record of its log is invalid: if etcd has crashed, start it once more and stop it");
    let cut_off = |error: io::Error| match error.kind() {
        io::ErrorKind::UnexpectedEof => torn(),
        _ => error.into(),
    };
    if source.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let frame = read_bytes(source, 8).map_err(cut_off)?;
    let (bytes, padding) = ((&frame[..]).get_uint_le(7), usize::from(frame[7] & 7));
    match bytes {
        0 => return Ok(None),
        1..=RECORD_BYTES_MAX => {}
        _ => return Err(torn()),
    }
    let padded = Bytes::from(read_bytes(source, bytes as usize + padding).map_err(cut_off)?);
    let record = Record::decode(padded.slice(..bytes as usize)).map_err(|_| torn())?;
    *checksum = match record.kind {
        CHECKSUM => record.checksum,
        _ => crc32c::crc32c_append(*checksum, &record.data),
    };
    (*checksum == record.checksum).then_some(Some(record)).ok_or_else(torn)
}

fn is_harmless(mut request: Bytes) -> bool {
    while !request.is_empty() {
        match decode_key(&mut request) {
            Ok((FIELD_OF_V2, _)) => return true,
            Ok((field, wire_type)) if HARMLESS_FIELDS.contains(&field) => {
                if skip_field(wire_type, field, &mut request, DecodeContext::default()).is_err() {
                    return false;
                }
            }
            _ => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    type KindAndData = (u64, Vec<u8>);

    const PUT: &[u8] = b"\x22\x03\x0a\x01k\xa2\x06\x02\x08\x01";
    const SIGN_IN: &[u8] = b"\xa2\x06\x02\x08\x01\xa2\x3f\x00";
    const ANNOUNCE: &[u8] = b"\x08\x01\x12\x03PUT\x22\x02{}";

    fn entry(index: u64, request: &'static [u8]) -> KindAndData {
        (ENTRY, Entry { kind: 0, index, request: request.into() }.encode_to_vec())
    }

    /// With a database that ends at entry 5. Each file is given with its first index.
    fn refusal(files: &[(u64, &[KindAndData])]) -> String {
        let (dir, mut checksum) = (tempfile::tempdir().expect("a directory"), 0);
        for (sequence, (first_index, records)) in files.iter().enumerate() {
            let head = [(CHECKSUM, Vec::new()), (IDENTITY, b"\x08\x01\x10\x02".to_vec())];
            let framed = head.iter().chain(*records).flat_map(|(kind, data)| {
                checksum = crc32c::crc32c_append(checksum, data);
                let record = Record { kind: *kind, checksum, data: data.clone().into() }.encode_to_vec();
                [&(record.len() as u64).to_le_bytes()[..], &record].concat()
            });
            let name = format!("{sequence:016x}-{first_index:016x}.wal");
            fs::write(dir.path().join(name), Vec::from_iter(framed)).expect("written");
        }
        read(dir.path(), 5, 5).err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn only_changes_that_the_database_lacks_are_refused() {
        assert_eq!(
            refusal(&[(0, &[entry(5, PUT), entry(6, b""), entry(7, SIGN_IN), entry(8, ANNOUNCE)])]),
            ""
        );
        assert_eq!(refusal(&[(0, &[entry(6, PUT)]), (7, &[entry(6, b"")])]), "", "replaced by a new leader");
        let new_member = (ENTRY, Entry { kind: 1, index: 7, request: Bytes::new() }.encode_to_vec());
        let snapshot = (SNAPSHOT, Snapshot { index: 7, term: 2 }.encode_to_vec());
        for change in [entry(7, PUT), entry(7, b"\xfa\x7f\x00"), new_member, snapshot] {
            let refused = refusal(&[(0, &[entry(6, b""), change]), (8, &[entry(8, b"")])]);
            assert!(refused.starts_with("entry 7 of etcd's log"), "{refused}");
        }
        assert!(refusal(&[(7, &[])]).contains("no file of its log continues"));
    }
}
