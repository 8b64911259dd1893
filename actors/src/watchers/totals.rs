//! Limits and counts the watchers of all workers.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use vaultdb_kv::ReadError;

use crate::options::Options;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatchStats {
    pub watchers: usize,
    pub watchers_max: usize,
    /// Yielded to watchers.
    pub events: u64,
    /// Reads of the history for watchers that lag.
    pub catch_up_reads: u64,
}

pub(crate) struct WatchTotals {
    places: Arc<Semaphore>,
    watchers_max: usize,
    /// For the events of each worker.
    pub bytes_max: usize,
    events: AtomicU64,
    catch_up_reads: AtomicU64,
}

impl WatchTotals {
    pub fn new(options: &Options) -> Self {
        let (watchers_max, bytes_max) = (options.shares.watchers, options.shares.watch_bytes);
        let places = Arc::new(Semaphore::new(watchers_max));
        Self { places, watchers_max, bytes_max, events: 0.into(), catch_up_reads: 0.into() }
    }

    pub fn admit(&self) -> Result<OwnedSemaphorePermit, ReadError> {
        self.places.clone().try_acquire_owned().map_err(|_| ReadError::Overloaded)
    }

    pub fn count_events(&self, events: usize) {
        self.events.fetch_add(events as u64, Relaxed);
    }

    pub fn count_catch_up_read(&self) {
        self.catch_up_reads.fetch_add(1, Relaxed);
    }

    pub fn stats(&self) -> WatchStats {
        WatchStats {
            watchers: self.watchers_max - self.places.available_permits(),
            watchers_max: self.watchers_max,
            events: self.events.load(Relaxed),
            catch_up_reads: self.catch_up_reads.load(Relaxed),
        }
    }
}
