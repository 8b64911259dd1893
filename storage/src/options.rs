//! Options of the state machine.

use std::sync::Arc;

use vaultdb_kv::{DiskBudget, Versions};

use crate::state::idempotency::IdempotencyLimits;

#[derive(Debug, Clone)]
pub struct StoreOptions {
    /// Size of the LRU cache: keys, values and overhead together; 0 disables it.
    pub cache_bytes: usize,
    /// Size of RocksDB's cache of uncompressed blocks.
    pub block_cache_bytes: usize,
    /// Size of one memtable. Memtables are replayed from the Raft log after a crash.
    pub write_buffer_bytes: usize,
    /// Size of the table of applied changes that RocksDB does not have yet. A second one exists while it is written.
    pub pending_bytes_max: usize,
    /// Size of the table of the headers of recently written keys.
    pub header_bytes_max: usize,
    /// Part of the replicated state, so it must be the same on all nodes. Only tests change it.
    pub idempotency: IdempotencyLimits,
    /// The memory holds this many idempotency keys without their responses. The store does not enforce that; the leader does.
    pub discarded_keys_max: usize,
    /// Only tests change them.
    pub thresholds: Thresholds,
    /// The cluster versions that this node supports. Only tests change it.
    pub versions: Versions,
    /// Limits the sizes of files and of garbage, and learns what the store needs.
    pub disk: Arc<DiskBudget>,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            cache_bytes: 64 << 20,
            block_cache_bytes: 64 << 20,
            write_buffer_bytes: 32 << 20,
            pending_bytes_max: 24 << 20,
            header_bytes_max: 24 << 20,
            idempotency: IdempotencyLimits::default(),
            discarded_keys_max: 100_000_000,
            thresholds: Thresholds::default(),
            versions: Versions::of_this_build(),
            disk: Arc::default(),
        }
    }
}

/// The sizes from which data is stored or written in another way. No result depends on them, so nodes may differ.
#[derive(Debug, Clone, Copy)]
pub struct Thresholds {
    /// A value of this size is stored apart from its key.
    pub blob_bytes_min: usize,
    /// A range of keys is split when a scan of it would read more.
    pub range_bytes_max: u64,
    /// An entry that deletes or copies more is written to files instead of memory.
    pub txn_bytes_max: usize,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self { blob_bytes_min: 256, range_bytes_max: 1 << 20, txn_bytes_max: 4 << 20 }
    }
}
