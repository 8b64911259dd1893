//! Warns in the log when the election timeouts are too short for this network.
//!
//! What counts is the 95th percentile of an interval, so that single outliers cause no warning. A round trip is that of a
//! heartbeat.

use std::sync::Arc;
use std::time::{Duration, Instant};

use vaultdb_kv::HistogramSnapshot;

use crate::context::Context;
use crate::write_latency::Stages;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// An interval with fewer records is ignored.
const RECORDS_MIN: u64 = 20;
/// A round trip may take this part of the shortest election timeout.
const TIMEOUT_DIVISOR: u32 = 4;
const WARN_EVERY: Duration = Duration::from_secs(300);

pub async fn check_timeouts(context: Arc<Context>, stages: Arc<Stages>) {
    let timeout = Duration::from_millis(context.timing.election_timeout_ms_min);
    let mut last = stages.snapshot().round_trips;
    let mut warned: Option<Instant> = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let now = stages.snapshot().round_trips;
        let due = warned.is_none_or(|warned| warned.elapsed() >= WARN_EVERY);
        if let Some(took) = p95(&last, &now).filter(|took| due && *took > timeout / TIMEOUT_DIVISOR) {
            log::warn!(
                "heartbeats are slow (p95 {took:?}): to avoid needless elections, set election_timeout_ms_min \
                 to {} or more on all nodes (currently {}) and scale the other timeouts with it",
                (took * TIMEOUT_DIVISOR).as_millis(),
                timeout.as_millis()
            );
            warned = Some(Instant::now());
        }
        last = now;
    }
}

/// The 95th percentile of the records between two snapshots: the lower bound of its bucket.
fn p95(before: &HistogramSnapshot, after: &HistogramSnapshot) -> Option<Duration> {
    let counts: Vec<u64> = after
        .counts
        .iter()
        .zip(&before.counts)
        .map(|(after, before)| after.saturating_sub(*before))
        .collect();
    let all: u64 = counts.iter().sum();
    if all < RECORDS_MIN {
        return None;
    }
    let mut slower = 0;
    let bucket = (0..counts.len()).rev().find(|bucket| {
        slower += counts[*bucket];
        slower * 20 >= all
    })?;
    let us = bucket.checked_sub(1).map_or(0, |below| after.bounds_us[below]);
    Some(Duration::from_micros(us))
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::Histogram;

    use super::*;

    /// Records from before the interval do not count.
    #[test]
    fn one_in_twenty_counts_and_an_outlier_does_not() {
        let histogram = Histogram::new(&[1_000, 10_000, 100_000]);
        let record = |count, ms| (0..count).for_each(|_| histogram.record(Duration::from_millis(ms)));
        record(100, 50);
        let before = histogram.snapshot();
        assert_eq!(p95(&before, &before), None, "nothing was recorded");
        record(98, 1);
        record(2, 50);
        assert_eq!(p95(&before, &histogram.snapshot()), Some(Duration::ZERO));
        record(4, 50);
        assert_eq!(p95(&before, &histogram.snapshot()), Some(Duration::from_millis(10)));
    }
}
