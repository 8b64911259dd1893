//! Encodes changes as one write to RocksDB.

use bytes::Bytes;
use parking_lot::RwLock;
use rocksdb::WriteBatch;
use vaultdb_kv::{Key, Revision};

use super::{event_blocks, leases, metadata, staging, statistics};
use crate::engine::key_layout;
use crate::engine::pending_writes::{idempotency_writes, EncodedWrite, PendingWrites};
use crate::engine::summaries::{Summaries, Summary};
use crate::state::changes::{Change, ChangedKeys, Changes, Metadata, Values};

/// In ascending order, so that the memtable's skip list finds each position near the previous one.
type SortedKeys<'a> = Vec<(&'a Key, &'a Change)>;

/// `pending`, then `changes` with the metadata on which they are based. RocksDB consumes an encoded batch even if the disk is full,
/// so the changes are counted once, and encoded for each attempt.
pub(super) struct Batch<'a> {
    pending: &'a PendingWrites,
    changes: Option<(&'a Metadata, &'a Changes<'a>)>,
    pending_keys: SortedKeys<'a>,
    changed_keys: SortedKeys<'a>,
    summaries: Vec<(Bytes, Option<Summary>)>,
    /// What it adds to the cost of scans.
    pub(super) scan_bytes: u64,
    /// Of the state after it, if that has a history.
    pub(super) revision: Option<Revision>,
}

impl<'a> Batch<'a> {
    /// Counts all changes in the summaries.
    pub(super) fn count(
        pending: &'a PendingWrites,
        changes: Option<(&'a Metadata, &'a Changes<'a>)>,
        summaries: &RwLock<Summaries>,
    ) -> Self {
        let pending_keys = sorted(&pending.data);
        let changed_keys = changes.map(|(_, changes)| sorted(&changes.data)).unwrap_or_default();
        let mut summaries = summaries.write();
        let scan_bytes = summaries.count(&pending_keys) + summaries.count(&changed_keys);
        let PendingWrites { mut revision, mut history, .. } = *pending;
        if let Some((_, changes)) = changes {
            Changes { revision, history, .. } = *changes;
            for changed in changes.bulk.iter().flat_map(|bulk| &bulk.changed) {
                summaries.count_bulk(changed, revision);
            }
            if let Some(touched) = changes.bulk.as_ref().and_then(|bulk| bulk.touched.as_ref()) {
                summaries.forget(touched, revision);
            }
        }
        let summaries = if history.is_some() { summaries.take_unsaved() } else { Vec::new() };
        let revision = history.map(|_| revision);
        Self { pending, changes, pending_keys, changed_keys, summaries, scan_bytes, revision }
    }

    /// Also returns how many of the writes are not keys. That is approximate, and only meaningful without a history.
    pub(super) fn encode(&self) -> (WriteBatch, usize) {
        let Self { pending, changes, .. } = *self;
        let mut writes = WriteBatch::with_capacity_bytes(pending.bytes);
        let events = pending.events.iter().chain(changes.map(|(_, changes)| &changes.events));
        event_blocks::put(&mut writes, events.flat_map(|events| events.iter()));
        put_keys(&mut writes, &self.pending_keys, &pending.values);
        leases::put(&mut writes, &pending.leases);
        pending.idempotency.iter().for_each(|write| put_encoded(&mut writes, write));
        let PendingWrites { mut log_id, mut revision, mut hash, mut history, mut clock, .. } = *pending;
        let mut data_writes = writes.len();
        if let Some((before, changes)) = changes {
            put_keys(&mut writes, &self.changed_keys, &changes.values);
            leases::put(&mut writes, &changes.leases);
            idempotency_writes(before, changes).for_each(|write| put_encoded(&mut writes, &write));
            data_writes = writes.len();
            metadata::put_changes(&mut writes, before, changes);
            staging::put(&mut writes, &changes.staging);
            Changes { log_id, revision, hash, history, .. } = *changes;
            clock = changes.idempotency.changed_clock(&before.idempotency).or(clock);
        }
        if let Some(clock) = clock {
            writes.put(key_layout::CLOCK, key_layout::encode(&clock));
        }
        metadata::put_applied(&mut writes, log_id, revision, hash, history);
        if history.is_some() {
            statistics::put(&mut writes, &self.summaries, log_id);
        }
        let metadata_writes = writes.len() - data_writes;
        (writes, metadata_writes)
    }
}

fn sorted(data: &ChangedKeys) -> SortedKeys<'_> {
    let mut keys = Vec::from_iter(&data.0);
    keys.sort_unstable_by_key(|(key, _)| *key);
    keys
}

fn put_keys(writes: &mut WriteBatch, keys: &[(&Key, &Change)], values: &Values) {
    let mut encoded = Vec::new();
    for (key, change) in keys {
        put_record(writes, key, change, &mut encoded);
    }
    for (position, value) in values.0.iter().rev() {
        writes.put(key_layout::value_key(*position), value);
    }
}

fn put_record(writes: &mut WriteBatch, key: &Key, change: &Change, encoded: &mut Vec<u8>) {
    match &change.record {
        Some(record) => {
            key_layout::encode_record(record, &change.attribution, encoded);
            key_layout::with_data_key(key.as_bytes(), |key| writes.put(key, encoded));
        }
        None => key_layout::with_data_key(key.as_bytes(), |key| writes.delete(key)),
    }
}

fn put_encoded(writes: &mut WriteBatch, (key, value): &EncodedWrite) {
    match value {
        Some(value) => writes.put(key, value),
        None => writes.delete(key),
    }
}
