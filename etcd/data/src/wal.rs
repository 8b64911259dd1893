//! Reads etcd's write-ahead log, to find out whose it is, how its members have changed, and which changes the database lacks.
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
use vaultdb_kv::users::ROOT;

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
/// A leader without a quorum logs at most 1,000 revocations a second, and only until it steps down.
const REVOCATIONS_MAX: usize = 1_000_000;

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
    #[prost(uint64, tag = "2")]
    term: u64,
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

/// The fields of `InternalRaftRequest` that a revocation has.
#[derive(Message)]
struct Request {
    #[prost(message, optional, tag = "9")]
    revocation: Option<Revocation>,
    #[prost(message, optional, tag = "100")]
    header: Option<RequestHeader>,
}

/// `etcdserverpb.LeaseRevokeRequest`.
#[derive(Message)]
struct Revocation {
    #[prost(int64, tag = "1")]
    lease: i64,
}

#[derive(Message)]
struct RequestHeader {
    #[prost(string, tag = "2")]
    user: String,
}

/// The state of the database that the log is compared with.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Applied {
    pub(crate) index: u64,
    pub(crate) is_auth_enabled: bool,
}

/// What an entry would do to the database.
enum Effect {
    Nothing,
    Revocation { lease: i64 },
    OtherChange,
}

#[derive(Debug, Default)]
pub(crate) struct Log {
    pub(crate) identity: Identity,
    /// The term and the index of each.
    pub(crate) snapshots: BTreeSet<(u64, u64)>,
    /// By their index. All are committed, since the database has applied them.
    pub(crate) member_changes: BTreeMap<u64, Bytes>,
    /// The leases whose revocations the database lacks, by the index of the entry.
    pub(crate) revocations: BTreeMap<u64, i64>,
    /// The term and the index of the last entry.
    pub(crate) end: (u64, u64),
    /// The index of the first other change that the database lacks.
    first_change: Option<u64>,
}

impl Log {
    fn add(&mut self, entry: Entry, after: u64, applied: Applied) {
        // An entry replaces those with the same or a higher index.
        self.first_change.take_if(|index| *index >= entry.index);
        self.member_changes.split_off(&entry.index);
        self.revocations.split_off(&entry.index);
        self.end = (entry.term, entry.index);
        if entry.index > after && entry.kind != 0 {
            self.member_changes.insert(entry.index, entry.request.clone());
        }
        if entry.index <= applied.index {
            return;
        }
        match effect(&entry, applied.is_auth_enabled) {
            Effect::Nothing => {}
            Effect::Revocation { lease } if self.revocations.len() < REVOCATIONS_MAX => {
                self.revocations.insert(entry.index, lease);
            }
            Effect::Revocation { .. } | Effect::OtherChange => {
                self.first_change.get_or_insert(entry.index);
            }
        }
    }
}

/// Reads what follows the index `after`.
///
/// # Errors
/// Also if an entry that is not applied may change the data or the members, other than by revoking a lease.
pub(crate) fn read(dir: &Path, after: u64, applied: Applied) -> Result<Log> {
    let mut log = Log::default();
    let mut identity = None;
    for path in files_after(dir, after)? {
        let mut source = BufReader::new(File::open(&path)?);
        let mut checksum = 0;
        while let Some(Record { kind, data, .. }) = read_record(&mut source, &mut checksum)? {
            match kind {
                IDENTITY => identity = Some(decode("the head of its log", data)?),
                ENTRY => log.add(decode("an entry of its log", data)?, after, applied),
                SNAPSHOT => {
                    let Snapshot { index, term } = decode("a snapshot in its log", data)?;
                    if index > applied.index {
                        return Err(ahead(index, applied.index));
                    }
                    log.snapshots.insert((term, index));
                    // A snapshot from the leader replaces a log that is behind it, or is of an earlier term.
                    if log.end < (term, index) {
                        log.end = (term, index);
                        log.revocations.clear();
                    }
                }
                _ => {}
            }
        }
    }
    if let Some(index) = log.first_change {
        return Err(ahead(index, applied.index));
    }
    log.identity = identity.ok_or_else(|| damaged("its log names no member"))?;
    Ok(log)
}

fn effect(entry: &Entry, is_auth_enabled: bool) -> Effect {
    if entry.kind != 0 {
        return Effect::OtherChange;
    }
    if is_harmless(entry.request.clone()) {
        return Effect::Nothing;
    }
    let Ok(Request { revocation: Some(Revocation { lease }), header }) =
        Request::decode(entry.request.clone())
    else {
        return Effect::OtherChange;
    };
    // etcd checks the permissions only when it applies the entry. It revokes an expired lease as root.
    match header.unwrap_or_default().user.as_str() {
        user if user == ROOT || !is_auth_enabled => Effect::Revocation { lease },
        // A request without a user may delete no key.
        "" => Effect::Nothing,
        _ => Effect::OtherChange,
    }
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
    let bytes = (&frame[..]).get_uint_le(7);
    let padding = usize::from(frame[7] & 7);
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
        (ENTRY, Entry { kind: 0, term: 1, index, request: request.into() }.encode_to_vec())
    }

    fn revocation(index: u64, lease: i64, user: &str) -> KindAndData {
        let request = Request {
            revocation: Some(Revocation { lease }),
            header: Some(RequestHeader { user: user.into() }),
        };
        entry(index, request.encode_to_vec().leak())
    }

    fn refusal(files: &[(u64, &[KindAndData])]) -> String {
        read_files(files, true).err().map(|error| error.to_string()).unwrap_or_default()
    }

    /// With a database that ends at entry 5. Each file is given with its first index.
    fn read_files(files: &[(u64, &[KindAndData])], is_auth_enabled: bool) -> Result<Log> {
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
        read(dir.path(), 5, Applied { index: 5, is_auth_enabled })
    }

    #[test]
    fn revocations_that_etcd_would_apply_are_collected() {
        let leases = |records: &[KindAndData], is_auth_enabled| {
            Vec::from_iter(
                read_files(&[(0, records)], is_auth_enabled).expect("accepted").revocations.into_values(),
            )
        };
        let logged = [revocation(5, 50, ROOT), revocation(6, 60, ROOT), revocation(7, 70, "")];
        assert_eq!(leases(&logged, false), [60, 70]);
        assert_eq!(leases(&logged, true), [60]);
        assert_eq!(
            leases(&[&logged[..], &[entry(7, b"")]].concat(), false),
            [60],
            "replaced by a new leader"
        );
        let snapshot = (SNAPSHOT, Snapshot { index: 5, term: 2 }.encode_to_vec());
        assert!(leases(&[&logged[..], &[snapshot]].concat(), false).is_empty());
        assert!(refusal(&[(0, &[revocation(6, 60, "ada")])]).starts_with("entry 6 of etcd's log"));
    }

    #[test]
    fn only_changes_that_the_database_lacks_are_refused() {
        assert_eq!(
            refusal(&[(0, &[entry(5, PUT), entry(6, b""), entry(7, SIGN_IN), entry(8, ANNOUNCE)])]),
            ""
        );
        assert_eq!(refusal(&[(0, &[entry(6, PUT)]), (7, &[entry(6, b"")])]), "", "replaced by a new leader");
        let new_member = (ENTRY, Entry { kind: 1, term: 1, index: 7, request: Bytes::new() }.encode_to_vec());
        let snapshot = (SNAPSHOT, Snapshot { index: 7, term: 2 }.encode_to_vec());
        for change in [entry(7, PUT), entry(7, b"\xfa\x7f\x00"), new_member, snapshot] {
            let refused = refusal(&[(0, &[entry(6, b""), change]), (8, &[entry(8, b"")])]);
            assert!(refused.starts_with("entry 7 of etcd's log"), "{refused}");
        }
        assert!(refusal(&[(7, &[])]).contains("no file of its log continues"));
    }
}
