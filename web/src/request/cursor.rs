//! Cursors of listings: opaque text that a client returns to any node to get the next page.
//!
//! ```text
//! version (u8), the fields in postcard, CRC-32 of all before it
//! ```
//! in base64url without padding. A client can forge a cursor, so it holds no rights.

use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use base64::Engine;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use vaultdb_actors::ListingId;
use vaultdb_kv::limits::KEY_BYTES_MAX;
use vaultdb_kv::{Consistency, Key, ListQuery, Revision, Search};

const VERSION: u8 = 2;
const WITH_ATTRIBUTION: &[u8] = b"a";
const CHECKSUM_BYTES: usize = 4;
/// A larger query is left out, so that the cursor fits into a URL of 64 KiB beside the repeated parameters.
const QUERY_BYTES_MAX: usize = 3 * KEY_BYTES_MAX;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) origin: Origin,
    /// The view that the first node keeps for a while.
    pub(crate) listing: ListingId,
    /// The query has no `revision` and no `within`. Without a query, only the node with the view can continue.
    pub(crate) query: Option<ListQuery>,
    /// Last key of the previous page.
    pub(crate) after: Key,
}

/// The state that the first page has read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// The checksum of the cluster's id. In another cluster, the revision would mean another state.
    pub(crate) cluster: u32,
    pub(crate) revision: Revision,
    pub(crate) consistency: Consistency,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BadCursor {
    Malformed,
    /// Complete, but created by another version of this server.
    OtherVersion,
}

#[derive(Serialize, Deserialize)]
struct Fields<'a> {
    origin: Origin,
    incarnation: u64,
    number: u64,
    query: Option<QueryFields<'a>>,
    after: &'a [u8],
}

/// An empty field is not given, as in a request.
#[derive(Serialize, Deserialize)]
struct QueryFields<'a> {
    prefix: &'a [u8],
    start: &'a [u8],
    end: &'a [u8],
    separator: &'a [u8],
    text: &'a [u8],
    /// This field is empty or [`WITH_ATTRIBUTION`]. A node of the previous release refuses a cursor in which it is not empty.
    options: &'a [u8],
    ignores_case: bool,
    reverse: bool,
    keys_only: bool,
}

impl Cursor {
    pub(crate) fn encode(&self) -> String {
        let ListingId { incarnation, number } = self.listing;
        let query = self.query.as_ref().map(QueryFields::of).filter(|query| query.bytes() <= QUERY_BYTES_MAX);
        let fields = Fields { origin: self.origin, incarnation, number, query, after: self.after.as_bytes() };
        let mut bytes =
            postcard::serialize_with_flavor(&fields, vec![VERSION]).expect("plain data always serializes");
        let checksum = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&checksum.to_be_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    pub(crate) fn decode(text: &[u8]) -> Result<Self, BadCursor> {
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| BadCursor::Malformed)?;
        let (content, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(BadCursor::Malformed)?;
        if crc32fast::hash(content) != u32::from_be_bytes(*checksum) {
            return Err(BadCursor::Malformed);
        }
        let (version, rest) = content.split_first().ok_or(BadCursor::Malformed)?;
        if *version != VERSION {
            return Err(BadCursor::OtherVersion);
        }
        let Fields { origin, incarnation, number, query, after } =
            postcard::from_bytes(rest).map_err(|_| BadCursor::Malformed)?;
        if query.as_ref().is_some_and(|query| !matches!(query.options, [] | WITH_ATTRIBUTION)) {
            return Err(BadCursor::OtherVersion);
        }
        Ok(Self {
            origin,
            listing: ListingId { incarnation, number },
            query: query.map(QueryFields::into_query),
            after: Key::new(after.to_vec()).map_err(|_| BadCursor::Malformed)?,
        })
    }
}

impl<'a> QueryFields<'a> {
    fn of(query: &'a ListQuery) -> Self {
        Self {
            prefix: &query.prefix,
            start: &query.start,
            end: query.end.as_deref().unwrap_or_default(),
            separator: query.separator.as_deref().unwrap_or_default(),
            text: query.search.as_ref().map(Search::text).unwrap_or_default(),
            options: if query.with_attribution { WITH_ATTRIBUTION } else { &[] },
            ignores_case: query.search.as_ref().is_some_and(Search::ignores_case),
            reverse: query.reverse,
            keys_only: query.keys_only,
        }
    }

    fn bytes(&self) -> usize {
        [self.prefix, self.start, self.end, self.separator, self.text].map(<[u8]>::len).iter().sum()
    }

    fn into_query(self) -> ListQuery {
        let given = |field: &'a [u8]| (!field.is_empty()).then_some(field);
        ListQuery {
            prefix: Bytes::copy_from_slice(self.prefix),
            start: Bytes::copy_from_slice(self.start),
            end: given(self.end).map(Bytes::copy_from_slice),
            separator: given(self.separator).map(Bytes::copy_from_slice),
            search: given(self.text).map(|text| Search::new(text, self.ignores_case)),
            reverse: self.reverse,
            keys_only: self.keys_only,
            revision: None,
            within: None,
            omits_blobs: false,
            with_attribution: self.options == WITH_ATTRIBUTION,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cursor_after(key: &[u8]) -> Cursor {
        let query = ListQuery {
            prefix: "p".into(),
            start: "s".into(),
            end: Some("e".into()),
            separator: Some("/".into()),
            search: Some(Search::new(b"a b", true)),
            reverse: true,
            ..ListQuery::default()
        };
        Cursor {
            origin: Origin { cluster: 1, revision: 7, consistency: Consistency::Lease },
            listing: ListingId { incarnation: u64::MAX, number: 3 },
            query: Some(query),
            after: Key::new(key.to_vec()).expect("a key"),
        }
    }

    /// A cursor round-trips with any key and needs no percent-encoding.
    #[test]
    fn cursors_round_trip() {
        for key in [&b"k"[..], b"\0\xff/?&=+", &[b'k'; 4096]] {
            let cursor = cursor_after(key);
            let text = cursor.encode();
            assert!(text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_'));
            assert_eq!(Cursor::decode(text.as_bytes()), Ok(cursor));
        }
    }

    /// A truncated or changed cursor is refused.
    #[test]
    fn damaged_cursors_are_refused() {
        let text = cursor_after(b"key").encode();
        for end in 0..text.len() {
            assert_eq!(Cursor::decode(&text.as_bytes()[..end]), Err(BadCursor::Malformed), "{end}");
            let mut changed = text.clone().into_bytes();
            changed[end] = if changed[end] == b'A' { b'B' } else { b'A' };
            assert_eq!(Cursor::decode(&changed), Err(BadCursor::Malformed), "{end}");
        }
        for text in ["", "?", "AAAA", "AAAAAAA=", "\u{e9}"] {
            assert_eq!(Cursor::decode(text.as_bytes()), Err(BadCursor::Malformed), "{text}");
        }
        let mut other = vec![VERSION + 1, 7];
        other.extend_from_slice(&crc32fast::hash(&other).to_be_bytes());
        assert_eq!(Cursor::decode(URL_SAFE_NO_PAD.encode(other).as_bytes()), Err(BadCursor::OtherVersion));
    }
}
