//! Counts requests and their latencies by route.
//!
//! Each web worker has counters of its own, so that workers never share a cache line while they serve; a scrape
//! adds them up. The number of series is bounded: labels come from fixed lists, never from a client.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actix_web::http::StatusCode;
use vaultdb_edge::{CallCounters, LATENCY_BOUNDS_US};
use vaultdb_kv::{Histogram, HistogramSnapshot};

use crate::route::{Flag, Route, Verb, ROUTES};

/// Every status that handlers return. 0 stands for any other, so that a scrape shows that one is missing here.
const STATUSES: [u16; 26] = [
    200, 202, 304, 307, 400, 401, 403, 404, 405, 406, 408, 409, 410, 412, 413, 415, 421, 422, 424, 429, 431,
    500, 503, 504, 507, 0,
];

#[derive(Debug, Default)]
pub(crate) struct RequestCounters {
    workers: Mutex<Vec<Arc<WorkerCounters>>>,
    pub(crate) etcd: Arc<CallCounters>,
}

#[derive(Debug)]
pub(crate) struct WorkerCounters {
    /// By route, method and status: see [`index`].
    requests: Box<[AtomicU64]>,
    /// By route.
    latencies: Box<[Histogram]>,
}

/// One series of `vaultdb_http_requests_total`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RequestCount {
    pub(crate) route: Route,
    pub(crate) verb: Verb,
    pub(crate) status: u16,
    pub(crate) count: u64,
}

/// Requests for keys since the process started.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct KeyTraffic {
    pub(crate) requests: u64,
    /// Acknowledged writes.
    pub(crate) writes: u64,
    /// Answers with 429 or 5xx.
    pub(crate) errors: u64,
    /// Requests in each bucket of [`LATENCY_BOUNDS_US`], and those beyond the last.
    pub(crate) latency_counts: Vec<u64>,
}

impl RequestCounters {
    pub(crate) fn new(etcd: Arc<CallCounters>) -> Self {
        Self { workers: Mutex::default(), etcd }
    }

    pub(crate) fn add_worker(&self) -> Arc<WorkerCounters> {
        let worker = Arc::new(WorkerCounters::new());
        self.workers().push(Arc::clone(&worker));
        worker
    }

    fn workers(&self) -> MutexGuard<'_, Vec<Arc<WorkerCounters>>> {
        // A panic between two pushes leaves a valid list.
        self.workers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Every series that was counted at least once.
    pub(crate) fn requests(&self) -> Vec<RequestCount> {
        let workers = self.workers();
        let mut counts = Vec::new();
        for route in Route::all() {
            for verb in Verb::ALL {
                for (i, status) in STATUSES.into_iter().enumerate() {
                    let requests = workers.iter().map(|worker| &worker.requests[index(route, verb, i)]);
                    let count = requests.map(|requests| requests.load(Ordering::Relaxed)).sum();
                    if count > 0 {
                        counts.push(RequestCount { route, verb, status, count });
                    }
                }
            }
        }
        counts
    }

    /// The latencies of every route that was requested at least once.
    pub(crate) fn latencies(&self) -> Vec<(Route, HistogramSnapshot)> {
        let latencies = Route::all().map(|route| (route, self.latency(route)));
        latencies.filter(|(_, latency)| latency.count() > 0).collect()
    }

    fn latency(&self, route: Route) -> HistogramSnapshot {
        let mut total = Histogram::new(LATENCY_BOUNDS_US).snapshot();
        for worker in self.workers().iter() {
            let latency = worker.latencies[route as usize].snapshot();
            total.sum += latency.sum;
            add_counts(&mut total.counts, &latency.counts);
        }
        total
    }

    /// Leaves out probes, scrapes and the cluster view.
    pub(crate) fn key_traffic(&self) -> KeyTraffic {
        let mut traffic =
            KeyTraffic { latency_counts: vec![0; LATENCY_BOUNDS_US.len() + 1], ..KeyTraffic::default() };
        for RequestCount { route, verb, status, count } in self.requests() {
            if route.has(Flag::Traffic) {
                traffic.requests += count;
                traffic.writes += if verb.is_change() && matches!(status, 200 | 202) { count } else { 0 };
                traffic.errors += if status == 429 || status >= 500 { count } else { 0 };
            }
        }
        for route in Route::all().filter(|route| route.has(Flag::Traffic)) {
            add_counts(&mut traffic.latency_counts, &self.latency(route).counts);
        }
        for method in self.etcd.methods().iter().filter(|method| method.is_key_traffic) {
            let latency = method.latency();
            traffic.requests += latency.count();
            traffic.writes += method.writes();
            traffic.errors += method.errors();
            add_counts(&mut traffic.latency_counts, &latency.counts);
        }
        traffic
    }
}

impl WorkerCounters {
    fn new() -> Self {
        let requests = ROUTES.len() * Verb::ALL.len() * STATUSES.len();
        Self {
            requests: (0..requests).map(|_| AtomicU64::new(0)).collect(),
            latencies: ROUTES.iter().map(|_| Histogram::new(LATENCY_BOUNDS_US)).collect(),
        }
    }

    pub(crate) fn record(&self, route: Route, verb: Verb, status: StatusCode, took: Duration) {
        let known = STATUSES.iter().position(|known| *known == status.as_u16());
        let status_index = known.unwrap_or(STATUSES.len() - 1);
        self.requests[index(route, verb, status_index)].fetch_add(1, Ordering::Relaxed);
        self.latencies[route as usize].record(took);
    }
}

fn index(route: Route, verb: Verb, status_index: usize) -> usize {
    (route as usize * Verb::ALL.len() + verb as usize) * STATUSES.len() + status_index
}

fn add_counts(total: &mut [u64], counts: &[u64]) {
    for (total, count) in total.iter_mut().zip(counts) {
        *total += count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::Access;

    #[test]
    fn every_error_is_counted_under_its_status() {
        for (status, name, _) in crate::problem::CODES {
            assert!(STATUSES.contains(status), "{name}");
        }
    }

    #[test]
    fn every_route_for_keys_counts_as_traffic_unless_it_waits() {
        for row in ROUTES {
            for &(verb, access, _) in row.methods {
                let counters = RequestCounters::default();
                counters.add_worker().record(row.route, verb, StatusCode::OK, Duration::ZERO);
                let is_for_keys =
                    matches!(access, Access::ReadKey | Access::WriteKey | Access::KeysOfRequest);
                let counts = is_for_keys && !matches!(row.route, Route::Watch | Route::Lock);
                assert_eq!(counters.key_traffic().requests, u64::from(counts), "{verb:?} {}", row.pattern);
            }
        }
    }

    #[test]
    fn workers_add_up() {
        let counters = RequestCounters::default();
        let (one, two) = (counters.add_worker(), counters.add_worker());
        one.record(Route::Kv, Verb::Put, StatusCode::OK, Duration::from_micros(50));
        two.record(Route::Kv, Verb::Put, StatusCode::OK, Duration::from_micros(51));
        two.record(Route::Unknown, Verb::Other, StatusCode::IM_A_TEAPOT, Duration::from_secs(3_600));
        assert_eq!(
            counters.requests(),
            [
                RequestCount { route: Route::Kv, verb: Verb::Put, status: 200, count: 2 },
                RequestCount { route: Route::Unknown, verb: Verb::Other, status: 0, count: 1 },
            ]
        );
        let traffic = counters.key_traffic();
        assert_eq!((traffic.requests, traffic.writes, traffic.errors), (2, 2, 0));
        assert_eq!(traffic.latency_counts[..2], [1, 1]);
        let latencies = counters.latencies();
        assert_eq!((&latencies[0].1.counts[..2], latencies[0].1.sum.as_micros()), (&[1, 1][..], 101));
        assert_eq!(latencies[1].1.counts.last(), Some(&1));
    }
}
