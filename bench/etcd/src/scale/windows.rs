//! Keeps the latencies and errors of a run, by the 20 seconds in which each write was due.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{json, Value};

use super::kinds::{KINDS, LEASES};

const WINDOW_SECONDS: u64 = 20;

#[derive(Default)]
struct Window {
    lease_latencies: Vec<Duration>,
    event_delays: Vec<Duration>,
    errors: BTreeMap<String, u64>,
}

#[derive(Default)]
pub struct Windows {
    windows: BTreeMap<u64, Window>,
    writes: u64,
    value_bytes: usize,
}

impl Windows {
    fn of(&mut self, due: Duration) -> &mut Window {
        self.windows.entry(due.as_secs() / WINDOW_SECONDS * WINDOW_SECONDS).or_default()
    }

    pub fn add_write(&mut self, kind: usize, due: Duration, now: Duration) {
        self.writes += 1;
        self.value_bytes += KINDS[kind].value_bytes;
        if kind == LEASES {
            self.of(due).lease_latencies.push(now.saturating_sub(due));
        }
    }

    pub fn add_event(&mut self, due: Duration, now: Duration) {
        self.of(due).event_delays.push(now.saturating_sub(due));
    }

    pub fn add_error(&mut self, due: Duration, name: &str) {
        *self.of(due).errors.entry(name.to_owned()).or_default() += 1;
    }

    pub fn report(&self) -> Value {
        let windows = self.windows.iter().map(|(from_s, window)| {
            json!({
                "from_s": from_s,
                "lease_ms_p50": percentile_ms(&window.lease_latencies, 50),
                "lease_ms_p99": percentile_ms(&window.lease_latencies, 99),
                "event_ms_p99": percentile_ms(&window.event_delays, 99),
                "errors": window.errors,
            })
        });
        json!({ "successes": self.writes, "value_bytes": self.value_bytes, "windows": Vec::from_iter(windows) })
    }
}

fn percentile_ms(times: &[Duration], percent: usize) -> f64 {
    let mut times = times.to_vec();
    times.sort_unstable();
    times.get(times.len() * percent / 100).map_or(0.0, |time| time.as_secs_f64() * 1_000.0)
}
