//! The records of keys and of their history (ADR 18).
//!
//! Each key has a [`Record`] with its current state. Each change has an [`Event`] with the new record and a way to the previous one.
//! A large value is a blob: it is stored once, outside both, under the position of its change (ADR 26).

use std::convert::Infallible;

use bytes::Bytes;
use postcard::{DeserializerError, UnexpectedEnd};
use serde::{Deserialize, Serialize};
use vaultdb_kv::limits::{COPY_KEYS_MAX, DELETE_KEYS_MAX};
use vaultdb_kv::transaction::ReadPoint;
use vaultdb_kv::{
    Attribution, AuthorName, BlobId, Key, LeaseId, LeaseTerms, ListItem, Note, Revision, Value, Versioned,
};

/// What an event takes on disk besides keys and values, roughly.
const EVENT_OVERHEAD_BYTES: usize = 40;

/// Identifies change number `index` of a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) revision: Revision,
    pub(crate) index: u32,
}

impl Position {
    pub(crate) fn first_of(revision: Revision) -> Self {
        Self { revision, index: 0 }
    }

    /// Returns the position for record `number` of the copies of a source. It has no event, so its index is above those of events.
    pub(crate) fn copied(revision: Revision, number: u64) -> Self {
        Self { revision, index: DELETE_KEYS_MAX + (number % u64::from(COPY_KEYS_MAX)) as u32 }
    }

    /// Returns the position for value `number` of those that a node has moved out of records without events. Its index is above those of
    /// copies.
    pub(crate) fn converted(revision: Revision, number: u32) -> Option<Self> {
        Some(Self { revision, index: (DELETE_KEYS_MAX + COPY_KEYS_MAX).checked_add(number)? })
    }

    pub(crate) fn is_copied(self) -> bool {
        self.index >= DELETE_KEYS_MAX
    }

    /// Returns the position of the first change that the state at `point` does not have.
    pub(crate) fn after(point: ReadPoint) -> Self {
        Self { revision: point.revision + 1, index: point.changes }
    }
}

impl From<BlobId> for Position {
    fn from(BlobId { revision, index }: BlobId) -> Self {
        Self { revision, index }
    }
}

impl From<Position> for BlobId {
    fn from(Position { revision, index }: Position) -> Self {
        Self { revision, index }
    }
}

/// A record without its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The position of the change that wrote the record.
    pub(crate) position: Position,
    pub(crate) created: Revision,
    /// The version is 0 in a tombstone, which marks a deleted key until its history is removed.
    pub(crate) version: u64,
    pub(crate) lease: Option<LeaseId>,
}

impl Header {
    /// Returns the only kind of header that a cluster without a history has.
    pub(crate) fn plain(revision: Revision) -> Self {
        Self { position: Position::first_of(revision), created: revision, version: 1, lease: None }
    }

    pub(crate) fn exists(&self) -> bool {
        self.version > 0
    }

    pub(crate) fn with_value(&self, value: Value) -> Versioned {
        let Self { position: Position { revision, .. }, created, version, lease } = *self;
        Versioned { value, revision, created, version, lease }
    }

    pub(crate) fn list_item<'a>(&self, key: &'a [u8], value: &'a [u8]) -> ListItem<'a> {
        let Self { position: Position { revision, .. }, created, version, lease } = *self;
        ListItem { key, value: Some(value), revision, created, version, lease, attribution: &[] }
    }
}

/// Builds the header of a key that has no history.
impl From<&Versioned> for Header {
    fn from(&Versioned { revision, created, version, lease, .. }: &Versioned) -> Self {
        Self { position: Position::first_of(revision), created, version, lease }
    }
}

/// What a record has of its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content<V = Value> {
    Inline(V),
    /// The value is stored under the position in the header.
    Blob {
        bytes: u32,
    },
}

impl<V: AsRef<[u8]>> Content<V> {
    /// Returns the size of the value, wherever it is stored.
    pub(crate) fn len(&self) -> usize {
        match self {
            Content::Inline(value) => value.as_ref().len(),
            Content::Blob { bytes } => *bytes as usize,
        }
    }

    pub(crate) fn inline_len(&self) -> usize {
        match self {
            Content::Inline(value) => value.as_ref().len(),
            Content::Blob { .. } => 0,
        }
    }

    pub(crate) fn borrowed(&self) -> Content<&[u8]> {
        match self {
            Content::Inline(value) => Content::Inline(value.as_ref()),
            Content::Blob { bytes } => Content::Blob { bytes: *bytes },
        }
    }

    pub(crate) fn copied(&self) -> Content {
        match self {
            Content::Inline(value) => Content::Inline(Bytes::copy_from_slice(value.as_ref())),
            Content::Blob { bytes } => Content::Blob { bytes: *bytes },
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "EncodedRecord")]
pub(crate) struct Record {
    pub(crate) header: Header,
    pub(crate) value: Content,
}

impl Record {
    /// Returns the size of the value, or `None` for a tombstone.
    pub(crate) fn value_bytes(&self) -> Option<usize> {
        self.header.exists().then(|| self.value.len())
    }
}

/// A record in an event.
#[derive(Serialize, Deserialize)]
struct EncodedRecord<V = Value>(Position, Revision, u64, LeaseAndValue<V>);

/// postcard encodes the first two variants like `(Option<LeaseId>, Value)`, which is what cluster version 2 has.
#[derive(Serialize, Deserialize)]
enum LeaseAndValue<V> {
    Inline(V),
    Leased(LeaseId, V),
    Blob(Option<LeaseId>, u32),
}

/// The value is serialized by reference, because its first clone would allocate.
impl Serialize for Record {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Header { position, created, version, lease } = self.header;
        let rest = match (lease, &self.value) {
            (None, Content::Inline(value)) => LeaseAndValue::Inline(value),
            (Some(id), Content::Inline(value)) => LeaseAndValue::Leased(id, value),
            (lease, Content::Blob { bytes }) => LeaseAndValue::Blob(lease, *bytes),
        };
        EncodedRecord(position, created, version, rest).serialize(serializer)
    }
}

impl From<EncodedRecord> for Record {
    fn from(EncodedRecord(position, created, version, rest): EncodedRecord) -> Self {
        let (lease, value) = match rest {
            LeaseAndValue::Inline(value) => (None, Content::Inline(value)),
            LeaseAndValue::Leased(id, value) => (Some(id), Content::Inline(value)),
            LeaseAndValue::Blob(lease, bytes) => (lease, Content::Blob { bytes }),
        };
        Self { header: Header { position, created, version, lease }, value }
    }
}

/// What a write needs of the record that it replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stub {
    pub(crate) header: Header,
    pub(crate) value_bytes: u32,
    pub(crate) is_blob: bool,
}

impl Stub {
    pub(crate) fn new(header: Header, value: Content<&[u8]>) -> Self {
        Self { header, value_bytes: value.len() as u32, is_blob: matches!(value, Content::Blob { .. }) }
    }
}

impl From<&Record> for Stub {
    fn from(record: &Record) -> Self {
        Self::new(record.header, record.value.borrowed())
    }
}

/// The record that an event replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Previous<R = Box<Record>> {
    /// The key had no record, or the event is of the compaction revision and the cleanup has removed the value.
    None,
    /// The record is that of the event at this position. The pointer saves reading and writing the old value.
    At(Position),
    /// The record is copied, because its own event has been compacted or its value is a blob. Such a blob is removed with this event.
    Copy(R),
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "EncodedEvent")]
pub(crate) struct Event {
    pub(crate) key: Key,
    pub(crate) record: Record,
    pub(crate) previous: Previous,
    pub(crate) time_ms: u64,
    /// The value of [`HistoryState::written_bytes`] before this event. It never falls, so it can be searched by bisection.
    pub(crate) offset_bytes: u64,
    /// Only the first event of a revision has an author and a note.
    pub(crate) author: Option<AuthorName>,
    pub(crate) note: Option<Note>,
    /// See [`KeyEvent::new_lease`](vaultdb_kv::KeyEvent::new_lease).
    pub(crate) new_lease: Option<Box<LeaseTerms>>,
}

#[derive(Serialize, Deserialize)]
struct EncodedEvent<K = Key, R = Record, P = Box<Record>, A = AuthorName, L = Box<LeaseTerms>, N = Note>(
    K,
    R,
    PreviousAndExtras<P, A, L, N>,
    u64,
    u64,
);

/// postcard encodes the first three variants like [`Previous`], which is what the cluster versions before 5 have.
#[derive(Serialize, Deserialize)]
enum PreviousAndExtras<R, A, L, N> {
    None,
    At(Position),
    Copy(R),
    Authored(Previous<R>, A),
    /// Only cluster version 7 and later ones have this variant.
    WithLease(Previous<R>, Option<A>, L),
    /// Only cluster version 8 and later ones have this variant.
    Noted(Previous<R>, Option<A>, Option<L>, N),
}

impl Serialize for Event {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (plain, previous) = match &self.previous {
            Previous::None => (PreviousAndExtras::None, Previous::None),
            Previous::At(position) => (PreviousAndExtras::At(*position), Previous::At(*position)),
            Previous::Copy(old) => (PreviousAndExtras::Copy(old), Previous::Copy(old)),
        };
        let all = match (self.author.as_ref(), self.new_lease.as_ref(), &self.note) {
            (None, None, None) => plain,
            (Some(author), None, None) => PreviousAndExtras::Authored(previous, author),
            (author, Some(terms), None) => PreviousAndExtras::WithLease(previous, author, terms),
            (author, terms, Some(note)) => PreviousAndExtras::Noted(previous, author, terms, note),
        };
        EncodedEvent(&self.key, &self.record, all, self.time_ms, self.offset_bytes).serialize(serializer)
    }
}

impl From<EncodedEvent> for Event {
    fn from(EncodedEvent(key, record, all, time_ms, offset_bytes): EncodedEvent) -> Self {
        let (previous, author, new_lease, note) = match all {
            PreviousAndExtras::None => (Previous::None, None, None, None),
            PreviousAndExtras::At(position) => (Previous::At(position), None, None, None),
            PreviousAndExtras::Copy(old) => (Previous::Copy(old), None, None, None),
            PreviousAndExtras::Authored(previous, author) => (previous, Some(author), None, None),
            PreviousAndExtras::WithLease(previous, author, terms) => (previous, author, Some(terms), None),
            PreviousAndExtras::Noted(previous, author, terms, note) => (previous, author, terms, Some(note)),
        };
        Self { key, record, previous, time_ms, offset_bytes, author, note, new_lease }
    }
}

impl Event {
    /// Returns the position of an encoded event, and the bytes that follow the event. Unlike decoding, this allocates nothing.
    pub(crate) fn skim(
        encoded: &[u8],
    ) -> Result<(Position, &[u8]), DeserializerError<UnexpectedEnd, Infallible>> {
        type Terms<'e> = (LeaseId, u64, Option<&'e [u8]>);
        type Borrowed<'e> = EncodedEvent<
            &'e [u8],
            EncodedRecord<&'e [u8]>,
            EncodedRecord<&'e [u8]>,
            &'e [u8],
            Terms<'e>,
            &'e [u8],
        >;
        let (EncodedEvent(_, EncodedRecord(position, ..), ..), rest) =
            postcard::take_from_bytes::<Borrowed<'_>>(encoded)?;
        Ok((position, rest))
    }

    pub(crate) fn position(&self) -> Position {
        self.record.header.position
    }

    /// Returns the attribution of the revision, if this is its first event.
    pub(crate) fn attribution(&self) -> Attribution {
        Attribution { time_ms: self.time_ms, author: self.author.clone(), note: self.note.clone() }
    }

    /// Returns the size of the event with its own value, even if that is a blob.
    pub(crate) fn bytes(&self) -> usize {
        self.inline_bytes() - self.record.value.inline_len() + self.record.value.len()
    }

    /// Returns the size of the event without blobs.
    pub(crate) fn inline_bytes(&self) -> usize {
        let copied = if let Previous::Copy(old) = &self.previous { old.value.inline_len() } else { 0 };
        let author = self.author.as_ref().map_or(0, |author| author.as_str().len());
        let note = self.note.as_ref().map_or(0, |note| note.as_str().len());
        let lease = self.new_lease.as_deref().map_or(0, LeaseTerms::bytes);
        let content = self.key.as_bytes().len() + self.record.value.inline_len();
        EVENT_OVERHEAD_BYTES + content + copied + author + note + lease
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct HistoryState {
    /// See [`HistorySpan::oldest`](vaultdb_kv::HistorySpan::oldest).
    pub(crate) compacted: Revision,
    /// The Unix time that the next revision gets. It is 0 before the first reading of a clock.
    pub(crate) time_ms: u64,
    /// The size of all events so far.
    pub(crate) written_bytes: u64,
    /// The number of keys. It serves only statistics: if the history began in a large store, each node began with an estimate.
    pub(crate) keys: u64,
}
