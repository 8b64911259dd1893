//! Makes bulk work, which is listings and snapshot transfers, pause while it delays writes (ADR 29).
//!
//! The latency of writes beside bulk work is compared with their latency without it. Work pays afterwards, by delaying the next
//! piece. So a lone page is never delayed, and nothing is held during a pause.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Writes are applied in batches, so a shorter sample says little.
const SAMPLE: Duration = Duration::from_millis(100);
/// Writes suffer if their latency exceeds the usual one by this part of it, and by [`NOISE`].
const TOLERANCE_DIVISOR: u32 = 4;
const NOISE: Duration = Duration::from_micros(500);
/// The pause as a multiple of the work. Bulk work must end even if something else delays the writes.
const PAUSE_FACTOR_MAX: u32 = 15;
/// Work that does not wait is counted as well. It must not stop the rest for long.
const DELAY_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub struct BulkPace(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    sample: Option<Sample>,
    /// The moving average of the samples without bulk work.
    usual: Option<Duration>,
    pause_factor: u32,
    resumes_at: Option<Instant>,
}

#[derive(Debug)]
struct Sample {
    began: Instant,
    batches: u32,
    latency_sum: Duration,
    has_bulk_work: bool,
}

impl BulkPace {
    /// A batch of writes took this long from its append until it was applied.
    pub(crate) fn record_writes(&self, latency: Duration, now: Instant) {
        let mut state = self.0.lock();
        let sample = state.sample_at(now);
        sample.batches += 1;
        sample.latency_sum += latency;
    }

    /// Called after a piece of bulk work.
    pub fn record_work(&self, took: Duration, now: Instant) {
        let mut state = self.0.lock();
        state.sample_at(now).has_bulk_work = true;
        let delay = match state.pause_factor {
            0 => Duration::ZERO,
            factor => DELAY_MAX.min(state.delay(now) + took * factor),
        };
        state.resumes_at = Some(now + delay);
    }

    /// How long the next piece of bulk work should wait.
    pub fn delay(&self, now: Instant) -> Duration {
        self.0.lock().delay(now)
    }
}

impl State {
    fn delay(&self, now: Instant) -> Duration {
        self.resumes_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(now))
    }

    fn sample_at(&mut self, now: Instant) -> &mut Sample {
        if let Some(ended) = self.sample.take_if(|sample| now >= sample.began + SAMPLE) {
            self.adapt(&ended);
        }
        let empty = Sample { began: now, batches: 0, latency_sum: Duration::ZERO, has_bulk_work: false };
        self.sample.get_or_insert(empty)
    }

    fn adapt(&mut self, sample: &Sample) {
        let Some(latency) = sample.latency_sum.checked_div(sample.batches) else {
            self.pause_factor /= 2;
            return;
        };
        if !sample.has_bulk_work {
            self.usual = Some(self.usual.map_or(latency, |usual| (usual * 3 + latency) / 4));
            return;
        }
        let usual = self.usual.unwrap_or_default();
        self.pause_factor = match latency > usual + usual / TOLERANCE_DIVISOR + NOISE {
            true => PAUSE_FACTOR_MAX.min(self.pause_factor * 2 + 1),
            false => self.pause_factor / 2,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn bulk_work_pauses_only_while_writes_are_slower_than_without_it() {
        let (pace, mut now) = (BulkPace::default(), Instant::now());
        // Returns the pause after a millisecond of work, which follows from the samples before this one.
        let mut sample = |latency_ms: Option<u32>, works: bool| {
            now += SAMPLE;
            latency_ms.into_iter().for_each(|ms| pace.record_writes(MS * ms, now));
            works.then(|| pace.record_work(MS, now));
            pace.delay(now).as_millis()
        };
        assert_eq!([(); 3].map(|()| sample(None, true)), [0; 3], "nobody writes");
        assert_eq!([(); 3].map(|()| sample(Some(20), false)), [0; 3]);
        assert_eq!([(); 3].map(|()| sample(Some(25), true)), [0; 3], "writes are slow anyway");
        assert_eq!([(); 6].map(|()| sample(Some(26), true)), [0, 1, 3, 7, 15, 15]);
        assert_eq!([(); 3].map(|()| sample(Some(21), true)), [15, 7, 3]);
        assert_eq!([(); 2].map(|()| sample(None, true)), [1, 0]);
    }

    #[test]
    fn pauses_add_up_to_a_limit() {
        let (pace, start) = (BulkPace::default(), Instant::now());
        pace.record_writes(10 * MS, start);
        pace.record_work(MS, start);
        let delays = [MS, MS, 100 * DELAY_MAX].map(|took| {
            pace.record_work(took, start + SAMPLE);
            pace.delay(start + SAMPLE)
        });
        assert_eq!(delays, [MS, 2 * MS, DELAY_MAX]);
    }
}
