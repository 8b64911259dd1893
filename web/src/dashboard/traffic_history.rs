//! Client traffic of this node in each of the last 300 seconds, and in each minute of the last day.
//!
//! Recorded even while nobody watches, so that the dashboard can show the minutes before a fault.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::time::{interval, MissedTickBehavior};
use vaultdb_actors::fairness::REPORT_PERIOD;
use vaultdb_edge::LATENCY_BOUNDS_US;
use vaultdb_kv::unix_ms;

use crate::request_counters::KeyTraffic;
use crate::worker::Shared;

const SECONDS_MAX: usize = 300;
const MINUTES_MAX: usize = 24 * 60;
const MINUTE_MS: u64 = 60_000;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Sample {
    /// Unix time at the end of the interval.
    time_ms: u64,
    /// Per second or per minute, like the next two.
    requests: u64,
    writes: u64,
    errors: u64,
    /// Estimated from histogram buckets, so within a factor of 1.5; `None` without requests.
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
}

/// Oldest first.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Samples {
    #[serde(rename = "figures")]
    seconds: VecDeque<Sample>,
    #[serde(rename = "minute_figures")]
    minutes: VecDeque<Sample>,
}

impl Samples {
    /// Drops the oldest samples beyond the limits.
    pub(crate) fn append(&mut self, new: &Samples) {
        append_bounded(&mut self.seconds, &new.seconds, SECONDS_MAX);
        append_bounded(&mut self.minutes, &new.minutes, MINUTES_MAX);
    }

    /// A minute ends with one of the seconds, so no sample of either kind is later.
    pub(crate) fn last_time_ms(&self) -> Option<u64> {
        self.seconds.back().map(|sample| sample.time_ms)
    }
}

pub(crate) fn append_bounded<T: Clone>(ring: &mut VecDeque<T>, new: &VecDeque<T>, max: usize) {
    ring.extend(new.iter().cloned());
    ring.drain(..ring.len().saturating_sub(max));
}

#[derive(Debug)]
pub(crate) struct TrafficHistory {
    /// Unix time. Identifies this run of the process.
    pub(crate) started_ms: u64,
    samples: Mutex<Samples>,
}

impl TrafficHistory {
    pub(crate) fn new() -> Self {
        Self { started_ms: unix_ms(), samples: Mutex::default() }
    }

    fn samples(&self) -> MutexGuard<'_, Samples> {
        // A panic between two changes leaves a valid list.
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Samples after that Unix time.
    pub(crate) fn since(&self, time_ms: u64) -> Samples {
        let after = |ring: &VecDeque<Sample>| {
            ring.iter().filter(|sample| sample.time_ms > time_ms).copied().collect()
        };
        let samples = self.samples();
        Samples { seconds: after(&samples.seconds), minutes: after(&samples.minutes) }
    }
}

/// Turns running totals into samples. Minutes follow the clock, so that those of different nodes can be added.
#[derive(Default)]
struct Sampler {
    at_last_second: KeyTraffic,
    at_last_minute: KeyTraffic,
    last_time_ms: Option<u64>,
}

impl Sampler {
    fn advance(&mut self, totals: KeyTraffic, elapsed: Duration, time_ms: u64) -> Samples {
        let mut new = Samples::default();
        new.seconds.push_back(sample(&self.at_last_second, &totals, elapsed.as_secs_f64(), time_ms));
        if self.last_time_ms.replace(time_ms).is_some_and(|last| last / MINUTE_MS != time_ms / MINUTE_MS) {
            new.minutes.push_back(sample(&self.at_last_minute, &totals, 1.0, time_ms));
            self.at_last_minute = totals.clone();
        }
        self.at_last_second = totals;
        new
    }
}

/// Runs until the server is dropped.
pub(crate) async fn record_traffic(history: Weak<TrafficHistory>, shared: Weak<Shared>) {
    let mut ticks = interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.tick().await;
    let (mut sampler, mut sampled) = (Sampler::default(), Instant::now());
    for number in 1_u128.. {
        ticks.tick().await;
        let (Some(history), Some(shared)) = (history.upgrade(), shared.upgrade()) else { return };
        let (now, traffic) = (Instant::now(), shared.counters.key_traffic());
        history.samples().append(&sampler.advance(traffic, now - sampled, unix_ms()));
        sampled = now;
        if number.is_multiple_of(REPORT_PERIOD.as_millis() / SAMPLE_INTERVAL.as_millis()) {
            shared.edge.callers.end_period();
            shared.edge.slow_log.end_period();
        }
    }
}

/// `intervals` is the number of seconds or minutes between the two totals.
fn sample(before: &KeyTraffic, now: &KeyTraffic, intervals: f64, time_ms: u64) -> Sample {
    let rate = |now: u64, before: u64| ((now - before) as f64 / intervals).round() as u64;
    let mut counts = now.latency_counts.clone();
    for (count, before) in counts.iter_mut().zip(&before.latency_counts) {
        *count -= before;
    }
    Sample {
        time_ms,
        requests: rate(now.requests, before.requests),
        writes: rate(now.writes, before.writes),
        errors: rate(now.errors, before.errors),
        p50_ms: quantile_ms(&counts, 0.5),
        p99_ms: quantile_ms(&counts, 0.99),
    }
}

/// Estimates a quantile, assuming that latencies are evenly distributed within a bucket.
fn quantile_ms(counts: &[u64], quantile: f64) -> Option<f64> {
    let rank = counts.iter().sum::<u64>() as f64 * quantile;
    let mut below = 0;
    for (index, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
        if (below + count) as f64 >= rank {
            let from = if index == 0 { 0 } else { LATENCY_BOUNDS_US[index - 1] } as f64;
            let to = LATENCY_BOUNDS_US.get(index).map_or(from, |bound| *bound as f64);
            let us = from + (to - from) * (rank - below as f64) / *count as f64;
            // More digits would suggest a precision that the buckets do not have.
            return Some((us / 10.0).round() / 100.0);
        }
        below += count;
    }
    None
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::Histogram;

    use super::*;

    fn traffic(requests: u64, in_first_bucket: u64, in_last_bucket: u64) -> KeyTraffic {
        let mut latency_counts = vec![0; LATENCY_BOUNDS_US.len() + 1];
        latency_counts[0] = in_first_bucket;
        latency_counts[LATENCY_BOUNDS_US.len()] = in_last_bucket;
        KeyTraffic { requests, writes: requests / 2, errors: 0, latency_counts }
    }

    /// A sample covers its own interval, as a rate.
    #[test]
    fn samples_cover_their_interval() {
        let (before, now) = (traffic(100, 100, 0), traffic(120, 118, 2));
        let busy = sample(&before, &now, 2.0, 3_000);
        assert_eq!((busy.requests, busy.writes), (10, 5));
        assert_eq!((busy.p50_ms, busy.p99_ms), (Some(0.03), Some(60_000.0)));
        let idle = sample(&now, &now, 1.0, 4_000);
        assert_eq!((idle.requests, idle.p50_ms), (0, None));
    }

    #[test]
    fn history_keeps_five_minutes_of_seconds_and_a_day_of_minutes() {
        let (history, mut sampler) = (TrafficHistory::new(), Sampler::default());
        let end_s = 25 * 3_600;
        for second in (10..=end_s).step_by(10) {
            let totals = traffic(2 * second, 2 * second, 0);
            history.samples().append(&sampler.advance(totals, Duration::from_secs(10), second * 1_000));
        }
        let Samples { seconds, minutes } = history.since(0);
        assert_eq!((seconds.len(), minutes.len()), (SECONDS_MAX, MINUTES_MAX));
        assert!(seconds.iter().all(|sample| sample.requests == 2));
        assert!(minutes.iter().all(|sample| sample.requests == 120 && sample.time_ms % MINUTE_MS == 0));
        let latest = history.since((end_s - 60) * 1_000);
        assert_eq!((latest.seconds.len(), latest.minutes.len()), (6, 1));
    }

    fn estimate_ms(latency_us: u64, quantile: f64) -> f64 {
        let histogram = Histogram::new(LATENCY_BOUNDS_US);
        histogram.record(Duration::from_micros(latency_us));
        quantile_ms(&histogram.snapshot().counts, quantile).expect("one request")
    }

    #[test]
    fn quantiles_are_interpolated() {
        assert_eq!(quantile_ms(&[0; LATENCY_BOUNDS_US.len() + 1], 0.5), None);
        assert_eq!((estimate_ms(1_200, 0.5), estimate_ms(1_200, 1.0)), (1.25, 1.5));
    }

    #[test]
    fn estimates_are_close_to_the_latency() {
        assert!(LATENCY_BOUNDS_US.windows(2).all(|pair| 2 * pair[1] <= 3 * pair[0]));
        let timed_out_us = 5_002_000;
        assert_eq!((estimate_ms(timed_out_us, 0.5), estimate_ms(timed_out_us, 0.99)), (5_050.0, 5_099.0));
    }
}
