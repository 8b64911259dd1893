//! Encodes changes as one write to RocksDB.

use parking_lot::RwLock;
use rocksdb::WriteBatch;
use vaultdb_kv::{Key, Revision};

use super::{event_blocks, leases, metadata, staging, survey};
use crate::engine::key_layout;
use crate::engine::pending_writes::PendingWrites;
use crate::engine::summaries::Summaries;
use crate::state::changes::{ChangedKeys, Changes, Metadata, Values};
use crate::state::record::Record;

pub(super) struct Batch {
    pub(super) writes: WriteBatch,
    /// How many of them are not keys. Approximate, and only meaningful without a history.
    pub(super) metadata_writes: usize,
    /// What it adds to the cost of scans.
    pub(super) scan_bytes: u64,
    /// Of the state after it, if that has a history.
    pub(super) revision: Option<Revision>,
}

/// `pending`, then `changes` with the metadata on which they are based. Counts both in the summaries.
pub(super) fn encode(
    pending: &PendingWrites,
    changes: Option<(&Metadata, &Changes<'_>)>,
    summaries: &RwLock<Summaries>,
) -> Batch {
    let mut writes = WriteBatch::with_capacity_bytes(pending.bytes);
    let events = pending.events.iter().chain(changes.map(|(_, changes)| &changes.events));
    event_blocks::put(&mut writes, events.flat_map(|events| events.iter()));
    let mut scan_bytes = put_keys(&mut writes, &pending.data, &pending.values, summaries);
    leases::put(&mut writes, &pending.leases);
    let PendingWrites { mut log_id, mut revision, mut hash, mut history, .. } = *pending;
    let mut data_writes = writes.len();
    if let Some((before, changes)) = changes {
        scan_bytes += put_keys(&mut writes, &changes.data, &changes.values, summaries);
        leases::put(&mut writes, &changes.leases);
        metadata::put_idempotency(&mut writes, before, changes);
        data_writes = writes.len();
        metadata::put_changes(&mut writes, before, changes);
        staging::put(&mut writes, &changes.staging);
        Changes { log_id, revision, hash, history, .. } = *changes;
        for changed in changes.bulk.iter().flat_map(|bulk| &bulk.changed) {
            summaries.write().count_bulk(changed, revision);
        }
        if let Some(touched) = changes.bulk.as_ref().and_then(|bulk| bulk.touched.as_ref()) {
            summaries.write().forget(touched, revision);
        }
    }
    metadata::put_applied(&mut writes, log_id, revision, hash, history);
    if history.is_some() {
        survey::put(&mut writes, &mut summaries.write(), log_id);
    }
    let metadata_writes = writes.len() - data_writes;
    Batch { writes, metadata_writes, scan_bytes, revision: history.map(|_| revision) }
}

/// In ascending order, so that the memtable's skip list finds each position near the previous one.
fn put_keys(
    writes: &mut WriteBatch,
    data: &ChangedKeys,
    values: &Values,
    summaries: &RwLock<Summaries>,
) -> u64 {
    let mut data: Vec<_> = data.0.iter().collect();
    data.sort_unstable_by_key(|(key, _)| *key);
    let mut encoded = Vec::new();
    for (key, change) in &data {
        put_record(writes, key, change.record.as_ref(), &mut encoded);
    }
    for (position, value) in values.0.iter().rev() {
        writes.put(key_layout::value_key(*position), value);
    }
    summaries.write().count(&data)
}

fn put_record(writes: &mut WriteBatch, key: &Key, record: Option<&Record>, encoded: &mut Vec<u8>) {
    match record {
        Some(record) => {
            key_layout::encode_record(record, encoded);
            key_layout::with_data_key(key.as_bytes(), |key| writes.put(key, encoded));
        }
        None => key_layout::with_data_key(key.as_bytes(), |key| writes.delete(key)),
    }
}
