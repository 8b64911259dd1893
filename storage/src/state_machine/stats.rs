//! Statistics of the store. A thread refreshes those that need the disk once a second, and detects failures of
//! RocksDB's background threads.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaultdb_kv::Revision;

use super::store_state::StoreState;
use crate::cache::CacheStats;
use crate::engine::interface::EngineStats;
use crate::engine::EngineHandle;
use crate::error::StorageError;
use crate::worker::Worker;

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StoreStats {
    pub revision: Revision,
    /// The compaction revision.
    pub oldest_revision: Revision,
    /// Exact, unless the cluster had many keys before its history began.
    pub keys_estimate: u64,
    pub leases: u64,
    /// Keys that were set and deleted since the store was opened.
    pub sets: u64,
    pub deletes: u64,
    /// Without snapshots. It is at most a second old, unless a write waits for space.
    pub disk_bytes: u64,
    pub cache: CacheStats,
    /// For how long the store has been applying one transaction that may be large; otherwise zero.
    pub large_txn_age: Duration,
}

pub(super) struct StatsCollector {
    latest: Arc<Mutex<EngineStats>>,
    /// `None` for an engine in memory, which is asked directly.
    thread: Option<Worker<()>>,
    pub(super) large_txn_begun: Mutex<Option<Instant>>,
}

impl StatsCollector {
    pub(super) fn start(state: &Arc<StoreState>) -> Result<Self, StorageError> {
        let latest = Arc::new(Mutex::default());
        if matches!(state.engine(), EngineHandle::Memory(_)) {
            return Ok(Self { latest, thread: None, large_txn_begun: Mutex::default() });
        }
        refresh(state, &latest)?;
        let (for_thread, state) = (latest.clone(), Arc::downgrade(state));
        let run = move |stopped: Receiver<()>| {
            while stopped.recv_timeout(REFRESH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let Some(state) = state.upgrade() else { return };
                if let Err(error) = refresh(&state, &for_thread) {
                    log::warn!("cannot read the statistics of the store: {error}");
                }
            }
        };
        let thread =
            Worker::start("store-stats", 0, run).map_err(StorageError::io("cannot start a thread"))?;
        Ok(Self { latest, thread: Some(thread), large_txn_begun: Mutex::default() })
    }

    pub(super) fn read(&self, state: &StoreState) -> StoreStats {
        let EngineStats { keys_estimate, disk_bytes, .. } = match &self.thread {
            Some(_) => *self.latest.lock(),
            None => engine_stats(state).unwrap_or_default(),
        };
        let history = state.published.read().history;
        StoreStats {
            revision: state.revision(),
            oldest_revision: history.map_or(0, |history| history.compacted),
            keys_estimate: history.map_or(keys_estimate, |history| history.keys),
            leases: state.leases.read().count() as u64,
            sets: state.writes.sets.load(Relaxed),
            deletes: state.writes.deletes.load(Relaxed),
            disk_bytes,
            cache: state.cache.stats(),
            large_txn_age: self.large_txn_begun.lock().map_or(Duration::ZERO, |begun| begun.elapsed()),
        }
    }
}

fn refresh(state: &StoreState, latest: &Mutex<EngineStats>) -> Result<(), StorageError> {
    let mut stats = engine_stats(state).map_err(|error| match error {
        // A directory could not be listed; a disk that is gone fails the writes.
        StorageError::Io { .. } => error,
        // An idle store must not wait for the next write to report it.
        other => state.fail(other),
    })?;
    // RocksDB counts these records as keys.
    stats.keys_estimate =
        stats.keys_estimate.saturating_sub(state.published.read().idempotency_records as u64);
    state.disk.set_store(stats.space);
    *latest.lock() = stats;
    Ok(())
}

/// A store that awaits a snapshot takes no space.
fn engine_stats(state: &StoreState) -> Result<EngineStats, StorageError> {
    state.engine().get().map_or(Ok(EngineStats::default()), |engine| engine.stats())
}
