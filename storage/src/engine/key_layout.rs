//! How keys and values are stored in the engine's single key space.
//!
//! ```text
//! 0x00 'E' position block of events up to that revision (u64) and index (u32), both big endian
//! 0x00 'I' index    hashes of the idempotency keys whose records the entry at that log index has discarded
//! 0x00 'M'          names of the roles with the grant monitor
//! 0x00 'Q'          quotas
//! 0x00 'S'          key of the sessions in etcd mode
//! 0x00 'a'          applied log id and revision, written with every batch
//! 0x00 'b'          how far this node has moved large values out of their records
//! 0x00 'c'          clock of the idempotency records
//! 0x00 'd'          whether the cluster follows another one
//! 0x00 'e'          etcd addresses of the nodes
//! 0x00 'f'          bytes of the values that were removed since their space was last reclaimed
//! 0x00 'g'          state of the history, written with every batch
//! 0x00 'h'          state hash, written with every batch
//! 0x00 'i' index    idempotency record of the entry at that log index (u64, big endian)
//! 0x00 'j'          present while etcd's authentication is enabled
//! 0x00 'k'          settings of the cluster
//! 0x00 'l' id       lease (i64, big endian)
//! 0x00 'l' id key   empty: the key is attached to the lease
//! 0x00 'm'          membership and its log id
//! 0x00 'n'          highest node id assigned so far
//! 0x00 'o'          origin of the times in the history, falls of the clock, and when clients last compacted
//! 0x00 'p' name     user
//! 0x00 'q' name     role
//! 0x00 'r' name     latest registration of a node name
//! 0x00 's' hash     access token with that SHA-256
//! 0x00 't' term     first applied index of that term (u64, big endian)
//! 0x00 'u' key      summary of the range of keys that begins there
//! 0x00 'v'          cluster version (u32, big endian), without a version byte: every release can read it
//! 0x00 'w'          log id up to which the summaries were kept, written with every batch
//! 0x00 'x'          revision of the users and roles
//! 0x00 'y' name     entry of the staging area, without a version byte if it is empty
//! 0x01 key          1, revision (u64, big endian), value: a plain record, which the previous release can read
//!                   2, header (postcard), value: any other record with its value
//!                   3, header and length of the value (postcard): a record whose value is a blob
//!                   4, length (u16, big endian), attribution, and then one of the three forms above
//! 0x02 position     a blob. All bits of the position are inverted
//! 0x03 position     the same for a record without an event, with the index first and not inverted: in the order of the keys
//! ```
//! All other values under 0x00 are a version byte and a postcard encoding. A single key space means a single memtable, so a
//! flush never persists data without its applied id, or the other way round.
//!
//! Events come first, and values last with the newest one first. So the newest of both are next to everything else that is written.
//! A flushed file then does not overlap the files with older events and values, and RocksDB's compactions leave those alone.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::Serialize;
use vaultdb_kv::{Attribution, Key, KeyBounds, Revision};

use crate::error::StorageError;
use crate::state::record::{Content, Header, Position, Record};

const EVENT: [u8; 2] = [0x00, b'E'];
const AFTER_EVENTS: [u8; 2] = [0x00, b'F'];
pub(crate) const APPLIED: &[u8] = &[0x00, b'a'];
pub(crate) const CONVERSION: &[u8] = &[0x00, b'b'];
pub(crate) const CLOCK: &[u8] = &[0x00, b'c'];
pub(crate) const FOLLOW: &[u8] = &[0x00, b'd'];
pub(crate) const ETCD_ADDRESSES: &[u8] = &[0x00, b'e'];
pub(crate) const REMOVED_BYTES: &[u8] = &[0x00, b'f'];
pub(crate) const HISTORY: &[u8] = &[0x00, b'g'];
pub(crate) const STATE_HASH: &[u8] = &[0x00, b'h'];
pub(crate) const IDEMPOTENCY_RECORD: &[u8] = &[0x00, b'i'];
pub(crate) const DISCARDED_KEYS: &[u8] = &[0x00, b'I'];
pub(crate) const ARCHIVE_STATE: &[u8] = &[0x00, b'V'];
pub(crate) const MONITORING_ROLES: &[u8] = &[0x00, b'M'];
pub(crate) const QUOTAS: &[u8] = &[0x00, b'Q'];
pub(crate) const SESSION_KEY: &[u8] = &[0x00, b'S'];
pub(crate) const AUTH_ENABLED: &[u8] = &[0x00, b'j'];
pub(crate) const SETTINGS: &[u8] = &[0x00, b'k'];
pub(crate) const LEASE: &[u8] = &[0x00, b'l'];
pub(crate) const MEMBERSHIP: &[u8] = &[0x00, b'm'];
pub(crate) const LAST_NODE_ID: &[u8] = &[0x00, b'n'];
pub(crate) const TIMELINE: &[u8] = &[0x00, b'o'];
pub(crate) const USER: &[u8] = &[0x00, b'p'];
pub(crate) const ROLE: &[u8] = &[0x00, b'q'];
pub(crate) const REGISTRATION: &[u8] = &[0x00, b'r'];
pub(crate) const TOKEN: &[u8] = &[0x00, b's'];
pub(crate) const TERM: &[u8] = &[0x00, b't'];
pub(crate) const SUMMARY: &[u8] = &[0x00, b'u'];
pub(crate) const CLUSTER_VERSION: &[u8] = &[0x00, b'v'];
pub(crate) const SUMMARIZED: &[u8] = &[0x00, b'w'];
pub(crate) const USERS_REVISION: &[u8] = &[0x00, b'x'];
pub(crate) const STAGED: &[u8] = &[0x00, b'y'];
pub(crate) const AFTER_STAGED: &[u8] = &[0x00, b'z'];

pub(crate) const DATA: u8 = 0x01;
const VALUE: u8 = 0x02;
const COPIED_VALUE: u8 = 0x03;
/// This key sorts after everything under [`DATA`].
const AFTER_DATA: &[u8] = &[VALUE];
/// This key sorts after all others, and never has a value.
pub(crate) const UNUSED: &[u8] = &[0xff];
/// The version byte of metadata and values. Every write contains the applied log id, so that an older version of VaultDB
/// notices a newer one when it opens the store.
const FORMAT: u8 = 1;
const FORMAT_WITH_HEADER: u8 = 2;
const FORMAT_BLOB: u8 = 3;
const FORMAT_ATTRIBUTED: u8 = 4;
/// The version byte and the length that come before an attribution.
const ATTRIBUTION_HEAD_BYTES: usize = 1 + 2;
const EVENT_KEY_BYTES: usize = 2 + 8 + 4;
const VALUE_KEY_BYTES: usize = 1 + 8 + 4;
/// Keys up to this length get their prefix on the stack.
const STACK_KEY_BYTES: usize = 128;

/// Calls `f` with the engine's key for a user's key.
pub(crate) fn with_data_key<T>(key: &[u8], f: impl FnOnce(&[u8]) -> T) -> T {
    let len = key.len() + 1;
    if len <= STACK_KEY_BYTES {
        let mut buffer = [DATA; STACK_KEY_BYTES];
        buffer[1..len].copy_from_slice(key);
        f(&buffer[..len])
    } else {
        f(&[&[DATA], key].concat())
    }
}

/// Returns the engine's bounds for a range of user keys. The lower bound is inclusive, and the upper one exclusive.
pub(crate) fn data_bounds(bounds: &KeyBounds) -> (Vec<u8>, Vec<u8>) {
    let with_prefix = |key: &Vec<u8>| [&[DATA], key.as_slice()].concat();
    (with_prefix(&bounds.lower), bounds.upper.as_ref().map_or(AFTER_DATA.to_vec(), with_prefix))
}

/// Returns the user's key for an engine's key within [`data_bounds`].
pub(crate) fn user_key(key: &[u8]) -> Result<&[u8], StorageError> {
    match key.split_first() {
        Some((&DATA, user)) if !user.is_empty() => Ok(user),
        _ => Err(StorageError::corrupt("a stored key", format!("\"{}\"", key.escape_ascii()))),
    }
}

/// Appends a number to a prefix, so that the keys of one prefix sort by their numbers.
pub(crate) fn numbered_key(prefix: &[u8], number: u64) -> Vec<u8> {
    [prefix, &number.to_be_bytes()].concat()
}

/// Decodes the number of a [`numbered_key`] whose prefix has been removed.
pub(crate) fn decode_number(what: &str, stored: &[u8]) -> Result<u64, StorageError> {
    match stored.try_into() {
        Ok(bytes) => Ok(u64::from_be_bytes(bytes)),
        Err(_) => Err(StorageError::corrupt(what, format!("its key has {} bytes", stored.len()))),
    }
}

pub(crate) fn copy_key(key: &[u8]) -> Result<Key, StorageError> {
    Key::new(Bytes::copy_from_slice(key)).map_err(|error| StorageError::corrupt("a stored key", error))
}

pub(crate) fn event_key(position: Position) -> [u8; EVENT_KEY_BYTES] {
    let mut key = [0; EVENT_KEY_BYTES];
    key[..2].copy_from_slice(&EVENT);
    key[2..10].copy_from_slice(&position.revision.to_be_bytes());
    key[10..].copy_from_slice(&position.index.to_be_bytes());
    key
}

/// Like [`data_bounds`], for all events from a position on.
pub(crate) fn event_bounds(from: Position) -> (Vec<u8>, Vec<u8>) {
    (event_key(from).to_vec(), AFTER_EVENTS.to_vec())
}

pub(crate) fn value_key(position: Position) -> [u8; VALUE_KEY_BYTES] {
    let mut key = [VALUE; VALUE_KEY_BYTES];
    if position.is_copied() {
        key[0] = COPIED_VALUE;
        key[1..5].copy_from_slice(&position.index.to_be_bytes());
        key[5..].copy_from_slice(&position.revision.to_be_bytes());
    } else {
        key[1..9].copy_from_slice(&(!position.revision).to_be_bytes());
        key[9..].copy_from_slice(&(!position.index).to_be_bytes());
    }
    key
}

/// Encodes a record into `out`, whose content it replaces.
pub(crate) fn encode_record(Record { header, value }: &Record, attribution: &Attribution, out: &mut Vec<u8>) {
    out.clear();
    if !attribution.is_unknown() {
        out.extend_from_slice(&[FORMAT_ATTRIBUTED, 0, 0]);
        attribution.encode(out);
        let bytes = u16::try_from(out.len() - ATTRIBUTION_HEAD_BYTES)
            .expect("a name and a note have less than 2 KiB");
        out[1..ATTRIBUTION_HEAD_BYTES].copy_from_slice(&bytes.to_be_bytes());
    }
    let revision = header.position.revision;
    match value {
        Content::Inline(value) if *header == Header::plain(revision) => {
            out.push(FORMAT);
            out.extend_from_slice(&revision.to_be_bytes());
            out.extend_from_slice(value);
        }
        Content::Inline(value) => {
            out.push(FORMAT_WITH_HEADER);
            append(header, out);
            out.extend_from_slice(value);
        }
        Content::Blob { bytes } => {
            out.push(FORMAT_BLOB);
            append(&(header, bytes), out);
        }
    }
}

pub(crate) fn decode_record(stored: &[u8]) -> Result<Record, StorageError> {
    split_record(stored).map(|(header, value)| Record { header, value: value.copied() })
}

/// Returns the position of a stored record, and its attribution.
pub(crate) fn decode_attribution(stored: &[u8]) -> Result<(Position, Attribution), StorageError> {
    let (encoded, record) = split_attribution(stored)?;
    let malformed = || StorageError::corrupt("a stored value", "its attribution is malformed");
    Ok((split_record(record)?.0.position, Attribution::decode(encoded).ok_or_else(malformed)?))
}

/// Returns the encoded attribution of a stored record, which may be empty, and the rest.
#[inline]
pub(crate) fn split_attribution(stored: &[u8]) -> Result<(&[u8], &[u8]), StorageError> {
    let [FORMAT_ATTRIBUTED, high, low, rest @ ..] = stored else { return Ok((&[], stored)) };
    let split = rest.split_at_checked(u16::from_be_bytes([*high, *low]).into());
    split.ok_or_else(|| StorageError::corrupt("a stored value", "its attribution is cut off"))
}

pub(crate) fn split_record(stored: &[u8]) -> Result<(Header, Content<&[u8]>), StorageError> {
    let split = match split_attribution(stored)?.1.split_first() {
        Some((&FORMAT, rest)) => rest.split_first_chunk().map(|(revision, value)| {
            (Header::plain(Revision::from_be_bytes(*revision)), Content::Inline(value))
        }),
        Some((&FORMAT_WITH_HEADER, rest)) => {
            postcard::take_from_bytes(rest).ok().map(|(header, value)| (header, Content::Inline(value)))
        }
        Some((format, rest)) => {
            StorageError::check_format("a stored value", *format, FORMAT_BLOB)?;
            postcard::from_bytes(rest).ok().map(|(header, bytes)| (header, Content::Blob { bytes }))
        }
        None => None,
    };
    split.ok_or_else(|| StorageError::corrupt("a stored value", format!("it has {} bytes", stored.len())))
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut out = Vec::new();
    encode_into(value, &mut out);
    out
}

/// Encodes a value into `out`, whose content it replaces.
pub(crate) fn encode_into<T: Serialize>(value: &T, out: &mut Vec<u8>) {
    out.clear();
    out.push(FORMAT);
    append(value, out);
}

fn append<T: Serialize>(value: &T, out: &mut Vec<u8>) {
    postcard::serialize_with_flavor(value, out).expect("writing to a vector cannot fail");
}

pub(crate) fn decode<T: DeserializeOwned>(what: &str, stored: &[u8]) -> Result<T, StorageError> {
    decode_first(what, stored).map(|(value, _)| value)
}

/// Decodes the first value, and also returns the bytes that follow it.
pub(crate) fn decode_first<'s, T: DeserializeOwned>(
    what: &str,
    stored: &'s [u8],
) -> Result<(T, &'s [u8]), StorageError> {
    let Some((version, body)) = stored.split_first() else {
        return Err(StorageError::corrupt(what, "it is empty"));
    };
    StorageError::check_format(what, *version, FORMAT)?;
    // RocksDB has verified the checksum, so the content is as it was written.
    postcard::take_from_bytes(body).map_err(|error| StorageError::unknown_format(what, error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::record::{Event, Previous};

    /// A change of these bytes would make existing data unreadable.
    #[test]
    fn layout_is_pinned() {
        let mut value = Vec::new();
        let position = Position { revision: 258, index: 3 };
        let plain = Record { header: Header::plain(258), value: Content::Inline("v".into()) };
        let record = Record {
            header: Header { position, created: 4, version: 5, lease: vaultdb_kv::LeaseId::new(9) },
            ..plain.clone()
        };
        let apart = Record { value: Content::Blob { bytes: 300 }, ..record.clone() };
        assert_eq!(encode(&plain), [1, 130, 2, 0, 130, 2, 1, 0, 1, b'v']);
        assert_eq!(encode(&apart), [1, 130, 2, 3, 4, 5, 2, 1, 18, 172, 2]);
        assert_eq!(value_key(position), [2, 255, 255, 255, 255, 255, 255, 254, 253, 255, 255, 255, 252]);
        assert_eq!(value_key(Position::copied(258, 1)), [3, 238, 107, 40, 1, 0, 0, 0, 0, 0, 0, 1, 2]);
        for (record, expected) in [
            (&plain, &[1, 0, 0, 0, 0, 0, 0, 1, 2, b'v'][..]),
            (&record, &[2, 130, 2, 3, 4, 5, 1, 18, b'v']),
            (&apart, &[3, 130, 2, 3, 4, 5, 1, 18, 172, 2]),
        ] {
            encode_record(record, &Attribution::default(), &mut value);
            assert_eq!(value, expected);
            assert_eq!(decode_record(&value).expect("just encoded"), *record);
            let attribution = Attribution { time_ms: 7, ..Attribution::default() };
            encode_record(record, &attribution, &mut value);
            assert_eq!(value, [&[4, 0, 3, 7, 0, 0], expected].concat());
            assert_eq!(decode_record(&value).expect("just encoded"), *record);
            assert_eq!(
                decode_attribution(&value).expect("just encoded"),
                (record.header.position, attribution)
            );
        }
        assert_eq!(event_key(position), [0, b'E', 0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 3]);
        let (key, previous) = (Key::new("k").expect("short"), Previous::At(Position::first_of(6)));
        let event = Event {
            key,
            record,
            previous,
            time_ms: 7,
            offset_bytes: 8,
            author: None,
            note: None,
            new_lease: None,
        };
        let authored = Event { author: Some(decode("it", &[1, 1, b'a']).expect("a name")), ..event.clone() };
        assert_eq!(encode(&authored)[12..], [3, 1, 6, 0, 1, b'a', 7, 8]);
        assert_eq!(Event::skim(&encode(&authored)[1..]), Ok((position, &[][..])));
        assert_eq!(decode::<Event>("it", &encode(&authored)).expect("just encoded"), authored);
        let terms = decode("it", &[1, 18, 30, 1, 1, b'o']).expect("the terms of a lease");
        let leased = Event { new_lease: Some(terms), ..authored };
        assert_eq!(encode(&leased)[12..], [4, 1, 6, 0, 1, 1, b'a', 18, 30, 1, 1, b'o', 7, 8]);
        assert_eq!(Event::skim(&encode(&leased)[1..]), Ok((position, &[][..])));
        assert_eq!(decode::<Event>("it", &encode(&leased)).expect("just encoded"), leased);
        let noted = Event { note: Some(vaultdb_kv::Note::new("n").expect("valid")), ..event.clone() };
        assert_eq!(encode(&noted)[12..], [5, 1, 6, 0, 0, 0, 1, b'n', 7, 8]);
        assert_eq!(Event::skim(&encode(&noted)[1..]), Ok((position, &[][..])));
        assert_eq!(decode::<Event>("it", &encode(&noted)).expect("just encoded"), noted);
        assert_eq!(encode(&vec![event]), [1, 1, 1, b'k', 130, 2, 3, 4, 5, 1, 18, 1, b'v', 1, 6, 0, 7, 8]);
        assert_eq!(encode(&(Some(7u64), 1u64)), [1, 1, 7, 1]);
        assert_eq!(numbered_key(TERM, 258), [0, b't', 0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!(decode_number("it", &numbered_key(TERM, 258)[2..]).expect("just encoded"), 258);
        with_data_key(b"k", |key| assert_eq!(key, [1, b'k']));
        let all = data_bounds(&KeyBounds { lower: vec![], upper: None });
        assert_eq!(all, (vec![1], vec![2]));
        let some = data_bounds(&KeyBounds { lower: b"a".to_vec(), upper: Some(b"b".to_vec()) });
        assert_eq!(some, (vec![1, b'a'], vec![1, b'b']));
        assert_eq!(user_key(&[1, b'k']).expect("a data key"), b"k");
        with_data_key(&[b'k'; 300], |key| assert_eq!((key.len(), key[0], key[300]), (301, 1, b'k')));
    }

    #[test]
    fn invalid_content_is_corrupt_and_other_formats_are_not() {
        for bad in [&[][..], &[1, 0, 0]] {
            assert!(matches!(decode_record(bad), Err(StorageError::Corrupt { .. })), "{bad:?}");
        }
        let newer = decode_record(&[5, 0, 0, 0, 0, 0, 0, 0, 1, b'v']);
        assert!(matches!(newer, Err(StorageError::UnknownFormat { .. })), "{newer:?}");
        for bad in [&[][..], &[0, b'a'], &[1], &[2, 1]] {
            assert!(matches!(user_key(bad), Err(StorageError::Corrupt { .. })), "{bad:?}");
        }
        let decoded = |stored| decode::<(u64, u64)>("it", stored);
        assert!(matches!(decoded(&[]), Err(StorageError::Corrupt { .. })));
        for other in [&[9, 1][..], &[1]] {
            assert!(matches!(decoded(other), Err(StorageError::UnknownFormat { .. })), "{other:?}");
        }
    }
}
