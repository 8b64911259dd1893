//! Notes where the request of this task spends its time, for the log of slow requests.
//!
//! Invariant: no time counts twice. A timer takes only what no timer within it has taken.

use std::time::{Duration, Instant};

use vaultdb_kv::{KeySet, Need};

use super::flow::with_trace;
pub use super::trace::{Phase, Spent, Trace};

/// Most waits are shorter. They are not worth a closer look, and count as other time.
const NOTED_FROM: Duration = Duration::from_micros(500);

/// Returns what was noted in this task, and begins anew.
pub fn take() -> Trace {
    with_trace(std::mem::take).unwrap_or_default()
}

pub fn note_keys(need: &Need<'_>) {
    with_trace(|trace| match need {
        _ if trace.keys.is_some() => {}
        Need::ReadKey(key) | Need::WriteKey(key) => trace.keys = Some(KeySet::One((*key).clone())),
        Need::ReadRange(bounds) | Need::WriteRange(bounds) => {
            trace.keys = Some(KeySet::Range((*bounds).clone()))
        }
        _ => {}
    });
}

pub fn note_received(bytes: usize) {
    with_trace(|trace| trace.received_bytes += bytes);
}

/// Adds time that was measured elsewhere.
pub(crate) fn add(spent: Spent) {
    with_trace(|trace| trace.spent.merge(spent));
}

/// Counts its lifetime, so also the time of a request that is cancelled.
#[must_use]
pub struct Timer<F: Fn() -> Phase> {
    began: Instant,
    noted_before: Duration,
    phase: F,
}

pub fn time(phase: Phase) -> Timer<impl Fn() -> Phase> {
    time_with(move || phase)
}

/// Calls `phase` only at the end of a long wait. That may [`add`] parts of the wait to other phases.
pub(crate) fn time_with<F: Fn() -> Phase>(phase: F) -> Timer<F> {
    Timer {
        began: Instant::now(),
        noted_before: with_trace(|trace| trace.spent.total()).unwrap_or_default(),
        phase,
    }
}

impl<F: Fn() -> Phase> Drop for Timer<F> {
    fn drop(&mut self) {
        let took = self.began.elapsed();
        if took >= NOTED_FROM {
            let phase = (self.phase)();
            with_trace(|Trace { spent, .. }| {
                let noted_within = spent.total().saturating_sub(self.noted_before);
                spent.add(phase, took.saturating_sub(noted_within));
            });
        }
    }
}
