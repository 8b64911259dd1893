//! Writes that RocksDB does not have yet: records in a hash table, events in order.

use std::sync::Arc;
use std::time::Instant;

use vaultdb_kv::{KeyBounds, Revision};

use super::key_layout;
use crate::state::changes::{ChangedKeys, Changes, Metadata, Values};
use crate::state::idempotency::Clock;
use crate::state::leases::LeaseChanges;
use crate::state::record::{Event, HistoryState, Position};
use crate::state::state_hash::StateHash;
use crate::types::LogId;

/// Memory of a change besides its bytes: hash table slot, event, two shared buffers.
const CHANGE_OVERHEAD_BYTES: usize = 256;
/// An [`EncodedWrite`] takes this much memory besides its value.
const ENCODED_OVERHEAD_BYTES: usize = 96;
/// The records have no order. To write more than these early costs less than to search them for each scan.
const SEARCHED_KEYS_MAX: usize = 64;

/// A key of the engine and its value. `None` deletes it.
pub(crate) type EncodedWrite = (Vec<u8>, Option<Vec<u8>>);

#[derive(Debug, Default)]
pub(crate) struct PendingWrites {
    pub(crate) data: ChangedKeys,
    /// The events of each batch that has any.
    pub(crate) events: Vec<Arc<[Event]>>,
    pub(crate) values: Values,
    pub(crate) leases: LeaseChanges,
    pub(crate) idempotency: Vec<EncodedWrite>,
    /// The clock of the idempotency records, if it has changed.
    pub(crate) clock: Option<Clock>,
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
    /// The batches that have events at or after a position.
    pub(crate) fn batches_from(&self, position: Position) -> &[Arc<[Event]>] {
        let is_earlier = |batch: &Arc<[Event]>| batch.last().is_some_and(|last| last.position() < position);
        &self.events[self.events.partition_point(is_earlier)..]
    }

    /// Whether all its changes of keys are known to come after a revision.
    pub(crate) fn is_after(&self, revision: Revision) -> bool {
        self.events.first().map_or(self.data.0.is_empty(), |batch| batch[0].position().revision > revision)
    }

    /// Whether it is known to have no key of a range.
    pub(crate) fn is_outside(&self, bounds: &KeyBounds) -> bool {
        self.data.0.len() <= SEARCHED_KEYS_MAX
            && !self.data.0.keys().any(|key| bounds.contains(key.as_bytes()))
    }

    pub(crate) fn event(&self, position: Position) -> Option<&Event> {
        let batch = self.batches_from(position).first()?;
        batch.binary_search_by_key(&position, Event::position).ok().map(|index| &batch[index])
    }

    pub(crate) fn add(&mut self, before: &Metadata, changes: &Changes<'_>) {
        assert!(changes.log_id >= self.log_id, "writes were buffered out of order");
        assert!(changes.staging.entries.is_empty(), "the write buffer would drop staged entries");
        self.since.get_or_insert_with(Instant::now);
        let mut record_bytes = 0;
        for (key, change) in &changes.data.0 {
            let value_bytes = change.record.as_ref().map_or(0, |record| record.value.len());
            record_bytes += key.as_bytes().len() + value_bytes + CHANGE_OVERHEAD_BYTES;
            // The keys of a revision share one attribution here, but each gets a copy when the buffer is written.
            self.bytes += change.attribution.text_bytes();
            self.data.add(key.clone(), change.clone());
        }
        self.values.0.extend_from_slice(&changes.values.0);
        // Records share their bytes with their events, if they have any.
        self.bytes +=
            record_bytes.max(changes.events.iter().map(|event| event.bytes() + CHANGE_OVERHEAD_BYTES).sum());
        if !changes.events.is_empty() {
            self.events.push(changes.events.clone());
        }
        self.leases.extend(&changes.leases);
        self.bytes += changes.leases.len() * CHANGE_OVERHEAD_BYTES;
        for (key, value) in idempotency_writes(before, changes) {
            self.bytes += value.as_ref().map_or(0, Vec::len) + ENCODED_OVERHEAD_BYTES;
            self.idempotency.push((key, value));
        }
        self.clock = changes.idempotency.changed_clock(&before.idempotency).or(self.clock);
        self.history = changes.history;
        self.log_id = changes.log_id;
        self.revision = changes.revision;
        self.hash = changes.hash;
    }
}

/// Encodes the changes of the idempotency records.
pub(crate) fn idempotency_writes<'c>(
    before: &'c Metadata,
    changes: &'c Changes<'_>,
) -> impl Iterator<Item = EncodedWrite> + 'c {
    let before = &before.idempotency;
    let changes = &changes.idempotency;
    let key = |index| key_layout::numbered_key(key_layout::IDEMPOTENCY_RECORD, index).to_vec();
    let inserted = changes
        .inserted(before)
        .iter()
        .map(move |(index, record)| (key(*index), Some(key_layout::encode(record))));
    let deleted = changes.deleted(before).map(move |index| (key(index), None));

    let block_key = |index| key_layout::numbered_key(key_layout::DISCARDED_KEYS, index).to_vec();
    let inserted_blocks = changes
        .inserted_blocks()
        .map(move |(index, block)| (block_key(*index), Some(key_layout::encode(block))));
    let expired_blocks =
        before.discarded.expired_blocks(changes.clock.elapsed_ms).map(move |index| (block_key(index), None));
    inserted.chain(deleted).chain(inserted_blocks).chain(expired_blocks)
}
