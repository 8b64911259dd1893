//! Counts the calls on the etcd port, for the metrics and the dashboard on the HTTP port.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use vaultdb_kv::{Histogram, HistogramSnapshot};

/// The status codes of gRPC are 0 to 16.
const CODES: usize = 17;
/// DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED, INTERNAL and UNAVAILABLE: they correspond to 429 and 5xx.
const ERROR_CODES: [usize; 4] = [4, 8, 13, 14];

#[derive(Debug)]
pub struct CallCounters {
    latency_bounds_us: &'static [u64],
    methods: Mutex<Vec<Arc<MethodCounters>>>,
}

#[derive(Debug)]
pub struct MethodCounters {
    pub name: &'static str,
    /// Whether clients read and write keys with it.
    pub is_key_traffic: bool,
    by_code: [AtomicU64; CODES],
    writes: AtomicU64,
    latency: Histogram,
}

impl CallCounters {
    pub fn new(latency_bounds_us: &'static [u64]) -> Self {
        Self { latency_bounds_us, methods: Mutex::default() }
    }

    pub fn add_method(&self, name: &'static str, is_key_traffic: bool) -> Arc<MethodCounters> {
        let (by_code, writes) = Default::default();
        let latency = Histogram::new(self.latency_bounds_us);
        let method = Arc::new(MethodCounters { name, is_key_traffic, by_code, writes, latency });
        self.methods.lock().push(method.clone());
        method
    }

    /// Those that were called at least once.
    pub fn methods(&self) -> Vec<Arc<MethodCounters>> {
        self.methods.lock().iter().filter(|method| method.calls().next().is_some()).cloned().collect()
    }
}

impl MethodCounters {
    /// # Panics
    /// If `code` is not a status code of gRPC.
    pub fn record(&self, code: usize, is_write: bool, took: Duration) {
        self.by_code[code].fetch_add(1, Relaxed);
        if is_write && code == 0 {
            self.writes.fetch_add(1, Relaxed);
        }
        self.latency.record(took);
    }

    /// Each code that occurred, and how often.
    pub fn calls(&self) -> impl Iterator<Item = (usize, u64)> + '_ {
        self.by_code.iter().map(|count| count.load(Relaxed)).enumerate().filter(|(_, count)| *count > 0)
    }

    /// Those that were acknowledged.
    pub fn writes(&self) -> u64 {
        self.writes.load(Relaxed)
    }

    pub fn errors(&self) -> u64 {
        ERROR_CODES.iter().map(|code| self.by_code[*code].load(Relaxed)).sum()
    }

    pub fn latency(&self) -> HistogramSnapshot {
        self.latency.snapshot()
    }
}
