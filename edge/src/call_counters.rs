//! Counts the calls on the etcd port, for the metrics of both ports and for the dashboard.
//!
//! As in any gRPC server, a stream is one call, although it may carry many requests. Invariant: each call that has started is
//! counted as ended exactly once, so the difference is the number of open ones.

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
const CANCELLED: usize = 1;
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
    calls_started: AtomicU64,
    calls_ended: [AtomicU64; CODES],
    requests: [AtomicU64; CODES],
    writes: AtomicU64,
    /// This and the next field count the messages of streams.
    pub streamed_in: AtomicU64,
    pub streamed_out: AtomicU64,
    latency: Histogram,
}

impl CallCounters {
    pub fn add_method(&self, name: &'static str, is_key_traffic: bool) -> Arc<MethodCounters> {
        let (calls_started, calls_ended, requests, writes, streamed_in, streamed_out) = Default::default();
        let latency = Histogram::new(LATENCY_BOUNDS_US);
        let method = Arc::new(MethodCounters {
            name,
            is_key_traffic,
            calls_started,
            calls_ended,
            requests,
            writes,
            streamed_in,
            streamed_out,
            latency,
        });
        self.methods.lock().push(method.clone());
        method
    }

    /// Those that were called at least once.
    pub fn methods(&self) -> Vec<Arc<MethodCounters>> {
        self.methods.lock().iter().filter(|method| method.requests().next().is_some()).cloned().collect()
    }
}

impl MethodCounters {
    pub fn start_call(self: &Arc<Self>) -> OpenCall {
        self.calls_started.fetch_add(1, Relaxed);
        OpenCall { method: self.clone(), code: CANCELLED }
    }

    pub fn calls(&self) -> CallTotals {
        // The ends are read first, so that they do not exceed the starts.
        let ended = self.calls_ended.each_ref().map(|count| count.load(Relaxed));
        CallTotals { started: self.calls_started.load(Relaxed), ended }
    }

    /// `took` is `None` for a request that has waited on purpose.
    ///
    /// # Panics
    /// If `code` is not a status code of gRPC.
    pub fn record(&self, code: usize, is_write: bool, took: impl Into<Option<Duration>>) {
        self.requests[code].fetch_add(1, Relaxed);
        if is_write && code == 0 {
            self.writes.fetch_add(1, Relaxed);
        }
        if let Some(took) = took.into() {
            self.latency.record(took);
        }
    }

    /// Each code with which a request has ended, and how often.
    pub fn requests(&self) -> impl Iterator<Item = (usize, u64)> + '_ {
        self.requests.iter().map(|count| count.load(Relaxed)).enumerate().filter(|(_, count)| *count > 0)
    }

    /// Those that were acknowledged.
    pub fn writes(&self) -> u64 {
        self.writes.load(Relaxed)
    }

    pub fn errors(&self) -> u64 {
        ERROR_CODES.iter().map(|code| self.requests[*code].load(Relaxed)).sum()
    }

    pub fn latency(&self) -> HistogramSnapshot {
        self.latency.snapshot()
    }
}

pub struct CallTotals {
    pub started: u64,
    /// By status code.
    pub ended: [u64; CODES],
}

/// Counts the end of its call when it is dropped.
pub struct OpenCall {
    method: Arc<MethodCounters>,
    /// The call counts as cancelled until it has an outcome.
    pub code: usize,
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.method.calls_ended[self.code].fetch_add(1, Relaxed);
    }
}
