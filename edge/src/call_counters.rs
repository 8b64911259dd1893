//! Counts the calls on the etcd port, for the metrics and the dashboard on the HTTP port.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use vaultdb_kv::{Histogram, HistogramSnapshot};

/// Upper bounds of the latency buckets, from a cached read to the longest timeout. Each is at most 1.5 times the one
/// before. Requests that time out take slightly more than 5 s by default, so a narrow bucket follows that bound.
pub const LATENCY_BOUNDS_US: &[u64] = &[
    50, 75, 100, 150, 200, 250, 350, 500, 750, 1_000, 1_500, 2_000, 2_500, 3_500, 5_000, 7_500, 10_000,
    15_000, 20_000, 25_000, 35_000, 50_000, 75_000, 100_000, 150_000, 200_000, 250_000, 350_000, 500_000,
    750_000, 1_000_000, 1_500_000, 2_000_000, 2_500_000, 3_500_000, 5_000_000, 5_100_000, 6_000_000,
    7_500_000, 10_000_000, 15_000_000, 20_000_000, 25_000_000, 35_000_000, 50_000_000, 60_000_000,
];
/// The status codes of gRPC are 0 to 16.
const CODES: usize = 17;
/// DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED, INTERNAL and UNAVAILABLE: they correspond to 429 and 5xx.
const ERROR_CODES: [usize; 4] = [4, 8, 13, 14];

#[derive(Debug, Default)]
pub struct CallCounters {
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
    pub fn add_method(&self, name: &'static str, is_key_traffic: bool) -> Arc<MethodCounters> {
        let (by_code, writes) = Default::default();
        let latency = Histogram::new(LATENCY_BOUNDS_US);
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
