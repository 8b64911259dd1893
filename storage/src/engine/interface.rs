//! The trait that every storage engine implements.

use std::ops::RangeInclusive;

use bytes::Bytes;
use vaultdb_kv::{Key, KeyBounds, Revision, StoreSpace, Value};

use crate::error::{ReadFailure, StorageError};
use crate::state::changes::{Changes, Metadata};
use crate::state::leases::{LeaseKeyRange, Leases};
use crate::state::record::{Content, Event, Header, Position, Record, Stub};
use crate::state::size::Size;

/// Gets key, header and content. Returns whether to go on, and may use the engine.
pub(crate) type VisitRecord<'f> =
    &'f mut dyn FnMut(&[u8], Header, Content<&[u8]>) -> Result<bool, ReadFailure>;
pub(crate) type VisitEvent<'f> = &'f mut dyn FnMut(&Event) -> Result<bool, ReadFailure>;
pub(crate) type FindEvent<'e> = Box<dyn FnMut(Position) -> Result<Option<Event>, ReadFailure> + 'e>;

/// Reads see at least what was written before they began. They wait for the disk only if `may_wait`.
///
/// Invariant: writes are atomic and stay in order, also across a crash.
pub(crate) trait Engine: Send + Sync {
    fn record(&self, key: &[u8], may_wait: bool) -> Result<Option<Record>, ReadFailure>;
    /// Like [`Engine::record`] for the first of these ascending keys, as far as one scan finds them faster than lookups would.
    fn neighbours(&self, _: &[&Key], _may_wait: bool) -> Result<Vec<Option<Stub>>, ReadFailure> {
        Ok(Vec::new())
    }
    fn event(&self, position: Position, may_wait: bool) -> Result<Option<Event>, ReadFailure>;
    /// Like [`Engine::event`], for many lookups. Until one misses, it may return events that a cleanup has changed or removed meanwhile.
    fn event_finder(&self, may_wait: bool) -> FindEvent<'_> {
        Box::new(move |position| self.event(position, may_wait))
    }
    /// One that is stored apart.
    fn value(&self, position: Position, may_wait: bool) -> Result<Option<Value>, ReadFailure>;
    fn lease_keys(&self, range: LeaseKeyRange<'_>, may_wait: bool) -> Result<Vec<Key>, ReadFailure>;
    /// An entry of the staging area. May wait.
    fn staged(&self, name: &[u8]) -> Result<Option<Bytes>, StorageError>;
    /// In the order of the keys, tombstones included. For a reader of these `revisions`: may leave out later changes, and keys that
    /// existed at none of them. May wait.
    fn scan_records(
        &self,
        bounds: &KeyBounds,
        reverse: bool,
        revisions: RangeInclusive<Revision>,
        visit: VisitRecord<'_>,
    ) -> Result<(), ReadFailure>;
    /// The size of a range and the revision at which it had it, or `None` if that takes a scan. May wait.
    fn measure(&self, bounds: &KeyBounds) -> Result<Option<(Size, Revision)>, ReadFailure>;
    fn scan_events(&self, from: Position, may_wait: bool, visit: VisitEvent<'_>) -> Result<(), ReadFailure>;
    /// `before` is the metadata on which `changes` are based. Unless `may_wait`, returns `false` and changes nothing if it
    /// would have to wait.
    fn write(&self, before: &Metadata, changes: &Changes<'_>, may_wait: bool) -> Result<bool, StorageError>;
    /// May wait.
    fn clean(&self, step: CleanupStep) -> Result<(), StorageError>;
    fn load_metadata(&self) -> Result<Metadata, StorageError>;
    fn load_leases(&self) -> Result<Leases, StorageError>;
    /// Returns once everything written is durable.
    fn flush(&self) -> Result<(), StorageError>;
    /// May read the disk. Returns an error if a flush or compaction failed since the engine was opened.
    fn stats(&self) -> Result<EngineStats, StorageError>;
}

/// A write that each node makes by itself, to remove compacted history.
pub(crate) enum CleanupStep {
    /// Replaces the events at the same positions.
    Rewrite(Vec<Event>),
    /// Removes the records of those keys that were last changed at the given position.
    RemoveTombstones(Vec<(Key, Position)>),
    /// Removes values that are stored apart, each with its size.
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
    /// Only meaningful without a history, whose records would count as keys.
    pub(crate) keys_estimate: u64,
    pub(crate) disk_bytes: u64,
    pub(crate) space: StoreSpace,
}
