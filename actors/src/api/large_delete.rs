//! Refuses a delete whose events would not fit on the disk. Once it is committed, every node has to write them.

use std::time::Instant;

use vaultdb_kv::disk_budget::DELETE_BYTES_PER_RECORD_BYTE;
use vaultdb_kv::transaction::{Operation, Txn};
use vaultdb_kv::{KeyBounds, KeySet, TxnError, WriteError};
use vaultdb_storage::History;

use crate::handle::WorkerHandle;
use crate::store::blocking;

/// Reads nothing while the disk has space to delete all keys.
pub(super) async fn check_space(worker: &WorkerHandle, txn: &Txn, deadline: Instant) -> Result<(), TxnError> {
    let state = worker.state();
    let disk = &state.options.disk_budget;
    let ranges: Vec<KeyBounds> = txn.operations().filter_map(deleted_range).collect();
    if ranges.is_empty()
        || disk.check_deletes(disk.store().record_bytes * DELETE_BYTES_PER_RECORD_BYTE).is_none()
    {
        return Ok(());
    }
    let replica = state.replica_with_history(deadline).await?;
    let measure = move |history: &History<'_>| ranges.iter().map(|range| history.record_bytes(range)).sum();
    let bytes: u64 = blocking::scan_history(replica, &state.history_reads, deadline.into(), measure).await?;
    match disk.reserve_delete(bytes * DELETE_BYTES_PER_RECORD_BYTE, Instant::now()) {
        Some(shortage) => Err(WriteError::OutOfSpace(shortage).into()),
        None => Ok(()),
    }
}

fn deleted_range(operation: &Operation) -> Option<KeyBounds> {
    match operation {
        Operation::Delete { keys: KeySet::Range(bounds), .. } => Some(bounds.clone()),
        _ => None,
    }
}
