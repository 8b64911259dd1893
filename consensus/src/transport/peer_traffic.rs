//! Counts what this node exchanges with one peer, over all connections.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use vaultdb_kv::histogram::IO_BOUNDS_US;
use vaultdb_kv::Histogram;

use crate::api::PeerTotals;

#[derive(Debug)]
pub struct PeerTraffic {
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    failures: AtomicU64,
    round_trips: Histogram,
    calls: AtomicU64,
}

impl Default for PeerTraffic {
    fn default() -> Self {
        let (sent_bytes, received_bytes, failures, calls) = Default::default();
        Self { sent_bytes, received_bytes, failures, round_trips: Histogram::new(IO_BOUNDS_US), calls }
    }
}

impl PeerTraffic {
    pub fn count_sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Relaxed);
    }

    pub fn count_received(&self, bytes: usize) {
        self.received_bytes.fetch_add(bytes as u64, Relaxed);
    }

    pub fn count_failures(&self, requests: usize) {
        self.failures.fetch_add(requests as u64, Relaxed);
    }

    pub fn record_round_trip(&self, took: Duration) {
        self.round_trips.record(took);
    }

    pub fn record_call(&self) {
        self.calls.fetch_add(1, Relaxed);
    }

    /// The requests that have arrived on connections that the peer opened.
    pub fn calls(&self) -> u64 {
        self.calls.load(Relaxed)
    }

    pub fn totals(&self) -> PeerTotals {
        PeerTotals {
            sent_bytes: self.sent_bytes.load(Relaxed),
            received_bytes: self.received_bytes.load(Relaxed),
            failures: self.failures.load(Relaxed),
            round_trips: self.round_trips.snapshot(),
        }
    }
}
