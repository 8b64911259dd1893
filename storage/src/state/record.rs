//! The records of keys and of their history (ADR 18).
//!
//! Each key has a [`Record`] with its current state. Each change has an [`Event`] with the new record and a way to the previous one.

use serde::{Deserialize, Serialize};
use vaultdb_kv::{Key, LeaseId, ListItem, Revision, Value, Versioned};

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
}

/// A record without its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    /// Of the change that wrote it.
    pub(crate) position: Position,
    pub(crate) created: Revision,
    /// 0 in a tombstone, which marks a deleted key until its history is removed.
    pub(crate) version: u64,
    pub(crate) lease: Option<LeaseId>,
}

impl Header {
    /// The only kind of header in a cluster without a history.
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
        ListItem { key, value: Some(value), revision, created, version, lease }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) header: Header,
    pub(crate) value: Value,
}

impl Record {
    /// `None` for a tombstone.
    pub(crate) fn into_versioned(self) -> Option<Versioned> {
        self.header.exists().then(|| self.header.with_value(self.value))
    }
}

/// For a key that has no history.
impl From<Versioned> for Record {
    fn from(Versioned { value, revision, created, version, lease }: Versioned) -> Self {
        Self { header: Header { position: Position::first_of(revision), created, version, lease }, value }
    }
}

/// The record that an event replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Previous {
    None,
    /// That of another event. Saves reading and writing the old value.
    At(Position),
    /// A copy, because its own event has been compacted.
    Copy(Box<Record>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Event {
    pub(crate) key: Key,
    pub(crate) record: Record,
    pub(crate) previous: Previous,
    pub(crate) time_ms: u64,
    /// [`HistoryState::written_bytes`] before this event. It never falls, so it can be searched by bisection.
    pub(crate) offset_bytes: u64,
}

impl Event {
    pub(crate) fn position(&self) -> Position {
        self.record.header.position
    }

    pub(crate) fn bytes(&self) -> usize {
        let copied = if let Previous::Copy(previous) = &self.previous { previous.value.len() } else { 0 };
        EVENT_OVERHEAD_BYTES + self.key.as_bytes().len() + self.record.value.len() + copied
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct HistoryState {
    /// See [`HistorySpan::oldest`](vaultdb_kv::HistorySpan::oldest).
    pub(crate) compacted: Revision,
    /// The Unix time that the next revision gets; 0 before the first reading of a clock.
    pub(crate) time_ms: u64,
    /// The size of all events so far.
    pub(crate) written_bytes: u64,
    /// Only for statistics: if the history began in a large store, each node began with an estimate.
    pub(crate) keys: u64,
}
