//! Writes that RocksDB does not have yet: records in a hash table, events in order.

use std::sync::Arc;
use std::time::Instant;

use hashbrown::HashMap;
use vaultdb_kv::{Key, Revision};

use crate::state::changes::Changes;
use crate::state::leases::LeaseChanges;
use crate::state::record::{Event, HistoryState, Position, Record};
use crate::state::state_hash::StateHash;
use crate::types::LogId;

/// From this size on the table is written to RocksDB.
const WRITE_BYTES: usize = 6 << 20;
/// At this size new writes wait until RocksDB has caught up.
const BYTES_MAX: usize = 24 << 20;
/// Memory of a change besides its bytes: hash table slot, event, two shared buffers.
const CHANGE_OVERHEAD_BYTES: usize = 256;

pub(crate) type Table = HashMap<Key, Option<Record>>;

#[derive(Debug, Default)]
pub(crate) struct PendingWrites {
    /// See [`Changes::data`].
    pub(crate) data: Table,
    /// Those of each batch that has any.
    pub(crate) events: Vec<Arc<[Event]>>,
    pub(crate) leases: LeaseChanges,
    pub(crate) bytes: usize,
    /// When the first write was added.
    pub(crate) since: Option<Instant>,
    /// The state after these writes.
    pub(crate) log_id: LogId,
    pub(crate) revision: Revision,
    pub(crate) hash: StateHash,
    pub(crate) history: Option<HistoryState>,
}

impl PendingWrites {
    /// `table` must be empty.
    pub(crate) fn with_table(table: Table) -> Self {
        Self { data: table, ..Self::default() }
    }

    /// The batches that have events at or after a position.
    pub(crate) fn batches_from(&self, position: Position) -> &[Arc<[Event]>] {
        let is_earlier = |batch: &Arc<[Event]>| batch.last().is_some_and(|last| last.position() < position);
        &self.events[self.events.partition_point(is_earlier)..]
    }

    pub(crate) fn event(&self, position: Position) -> Option<&Event> {
        let batch = self.batches_from(position).first()?;
        batch.binary_search_by_key(&position, Event::position).ok().map(|index| &batch[index])
    }

    pub(crate) fn add(&mut self, changes: &Changes<'_>) {
        self.since.get_or_insert_with(Instant::now);
        let mut record_bytes = 0;
        for (key, record) in &changes.data {
            let value_bytes = record.as_ref().map_or(0, |record| record.value.len());
            record_bytes += key.as_bytes().len() + value_bytes + CHANGE_OVERHEAD_BYTES;
            self.data.insert(key.clone(), record.clone());
        }
        // Records share their bytes with their events, if they have any.
        self.bytes +=
            record_bytes.max(changes.events.iter().map(|event| event.bytes() + CHANGE_OVERHEAD_BYTES).sum());
        if !changes.events.is_empty() {
            self.events.push(changes.events.clone());
        }
        self.leases.extend(&changes.leases);
        self.bytes += changes.leases.len() * CHANGE_OVERHEAD_BYTES;
        self.history = changes.history;
        self.log_id = changes.log_id;
        self.revision = changes.revision;
        self.hash = changes.hash;
    }

    pub(crate) fn should_be_written(&self) -> bool {
        self.bytes >= WRITE_BYTES
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }
}
