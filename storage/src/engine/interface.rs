//! The trait that every storage engine implements.

use std::ops::RangeInclusive;

use bytes::Bytes;
use vaultdb_kv::{Attribution, Key, KeyBounds, Revision, StoreSpace, Value};

use crate::error::{ReadFailure, StorageError};
use crate::state::changes::{Changes, Metadata};
use crate::state::leases::{LeaseKeyRange, Leases};
use crate::state::record::{Content, Event, Header, Position, Record, Stub};
use crate::state::size::Size;

/// A visitor gets the key, the header and the content, and returns whether to continue. It may use the engine.
pub(crate) type VisitRecord<'f> =
    &'f mut dyn FnMut(&[u8], Header, Content<&[u8]>) -> Result<bool, ReadFailure>;
/// Like [`VisitRecord`], with the encoded attribution of the record as the last argument.
pub(crate) type VisitAttributed<'f> =
    &'f mut dyn FnMut(&[u8], Header, Content<&[u8]>, &[u8]) -> Result<bool, ReadFailure>;
pub(crate) type VisitEvent<'f> = &'f mut dyn FnMut(&Event) -> Result<bool, ReadFailure>;
pub(crate) type FindEvent<'e> = Box<dyn FnMut(Position) -> Result<Option<Event>, ReadFailure> + 'e>;

/// Reads see at least what was written before they began. They wait for the disk only if `may_wait`.
///
/// Invariant: writes are atomic and stay in order, also across a crash.
pub(crate) trait Engine: Send + Sync {
    fn record(&self, key: &[u8], may_wait: bool) -> Result<Option<Record>, ReadFailure>;
    /// Returns the position of a key's record, and the attribution that is stored with it. This may wait.
    fn attribution(&self, key: &[u8]) -> Result<Option<(Position, Attribution)>, ReadFailure>;
    /// Returns the records of the first of these ascending keys, for as long as one scan finds them faster than lookups would.
    fn neighbours(&self, _: &[&Key], _may_wait: bool) -> Result<Vec<Option<Stub>>, ReadFailure> {
        Ok(Vec::new())
    }
    fn event(&self, position: Position, may_wait: bool) -> Result<Option<Event>, ReadFailure>;
    /// Like [`Engine::event`], for many lookups. Until one misses, it may return events that a cleanup has changed or removed meanwhile.
    fn event_finder(&self, may_wait: bool) -> FindEvent<'_> {
        Box::new(move |position| self.event(position, may_wait))
    }
    /// Returns the blob at a position.
    fn value(&self, position: Position, may_wait: bool) -> Result<Option<Value>, ReadFailure>;
    /// Returns the blobs of a listing, in the order of their positions in the list. This may wait.
    fn values(&self, positions: &[Position]) -> Result<Vec<Option<Value>>, ReadFailure> {
        positions.iter().map(|position| self.value(*position, true)).collect()
    }
    fn lease_keys(&self, range: LeaseKeyRange<'_>, may_wait: bool) -> Result<Vec<Key>, ReadFailure>;
    /// Returns an entry of the staging area. This may wait.
    fn staged(&self, name: &[u8]) -> Result<Option<Bytes>, StorageError>;
    /// Visits the records in the order of their keys, including tombstones. The scan serves a reader of these `revisions`, so it may leave
    /// out later changes, and keys that existed at none of them. This may wait.
    fn scan_records(
        &self,
        bounds: &KeyBounds,
        reverse: bool,
        revisions: RangeInclusive<Revision>,
        visit: VisitRecord<'_>,
    ) -> Result<(), ReadFailure>;
    /// Returns the size of a range and the revision at which it had that size, or `None` if that takes a scan. This may wait.
    fn measure(&self, bounds: &KeyBounds) -> Result<Option<(Size, Revision)>, ReadFailure>;
    fn scan_events(&self, from: Position, may_wait: bool, visit: VisitEvent<'_>) -> Result<(), ReadFailure>;
    /// Writes `changes`, which are based on the metadata `before`. Unless `may_wait`, returns `false` and changes nothing if it would have
    /// to wait.
    fn write(&self, before: &Metadata, changes: &Changes<'_>, may_wait: bool) -> Result<bool, StorageError>;
    /// Runs one step of a cleanup. This may wait.
    fn clean(&self, step: CleanupStep) -> Result<(), StorageError>;
    fn load_metadata(&self) -> Result<Metadata, StorageError>;
    fn load_leases(&self) -> Result<Leases, StorageError>;
    /// Returns once everything written is durable.
    fn flush(&self) -> Result<(), StorageError>;
    /// Returns the statistics, or an error if a flush or compaction has failed since the engine was opened. This may read the disk.
    fn stats(&self) -> Result<EngineStats, StorageError>;
}

/// A write that each node makes by itself, to remove compacted history.
pub(crate) enum CleanupStep {
    /// Replaces the events at the same positions.
    Rewrite(Vec<Event>),
    /// Removes the records of those keys that were last changed at the given position.
    RemoveTombstones(Vec<(Key, Position)>),
    /// Removes blobs, each of which is given with its size.
    RemoveValues(Vec<(Position, u32)>),
    /// Rewrites events and removes the values that they no longer refer to. It is one write, so a crash leaves neither a value
    /// that no cleanup would find, nor an event whose previous value is missing.
    RemoveReplaced {
        events: Vec<Event>,
        values: Vec<(Position, u32)>,
    },
    RemoveEvents {
        below: Revision,
        bytes: u64,
    },
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct EngineStats {
    /// This estimate holds only without a history, whose records would count as keys.
    pub(crate) keys_estimate: u64,
    pub(crate) disk_bytes: u64,
    pub(crate) space: StoreSpace,
}
