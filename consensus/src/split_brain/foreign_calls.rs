//! Remembers that nodes of another cluster call this one as their member. Anyone can make such a call, so it is only a sign.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A cluster calls a silent member twice a second. After a pause this long it has stopped.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Fewer calls, or all within a shorter time, are stray ones.
const CALLS_MIN: u32 = 3;
const SPAN_MIN: Duration = Duration::from_secs(1);
/// Clusters that are remembered. While they call, further ones are not.
const CLUSTERS_MAX: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignCaller {
    /// `None` if it has another cluster secret, so that it says nothing.
    pub cluster_id: Option<String>,
}

#[derive(Debug)]
struct Calls {
    caller: ForeignCaller,
    first: Instant,
    last: Instant,
    count: u32,
}

#[derive(Debug, Default)]
pub struct ForeignCalls(Mutex<Vec<Calls>>);

impl ForeignCalls {
    pub fn record(&self, caller: ForeignCaller, now: Instant) {
        let mut all = self.0.lock();
        all.retain(|calls| now.saturating_duration_since(calls.last) < PAUSE_MAX);
        if let Some(calls) = all.iter_mut().find(|calls| calls.caller.cluster_id == caller.cluster_id) {
            (calls.last, calls.count) = (now, calls.count.saturating_add(1));
        } else if all.len() < CLUSTERS_MAX {
            all.push(Calls { caller, first: now, last: now, count: 1 });
        }
    }

    /// Returns the nodes that have called lately, even if only once.
    pub fn recent(&self, now: Instant) -> Vec<ForeignCaller> {
        let is_recent = |calls: &&Calls| now.saturating_duration_since(calls.last) < PAUSE_MAX;
        self.0.lock().iter().filter(is_recent).map(|calls| calls.caller.clone()).collect()
    }

    /// Returns the nodes that keep calling.
    pub fn lasting(&self, now: Instant) -> Vec<ForeignCaller> {
        let lasts = |calls: &&Calls| {
            calls.count >= CALLS_MIN
                && calls.last.saturating_duration_since(calls.first) >= SPAN_MIN
                && now.saturating_duration_since(calls.last) < PAUSE_MAX
        };
        self.0.lock().iter().filter(lasts).map(|calls| calls.caller.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_that_go_on_count() {
        let caller = ForeignCaller { cluster_id: Some("c".into()) };
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        for (calls_ms, now_ms, lasts) in [
            (&[0, 500, 1_000][..], 1_000, true),
            (&[0, 500, 1_000], 6_000, false),
            (&[0, 1, 2, 3], 2_000, false),
            (&[0, 2_000], 2_000, false),
            (&[0, 500, 6_000], 6_000, false),
        ] {
            let calls = ForeignCalls::default();
            for ms in calls_ms {
                calls.record(caller.clone(), at(*ms));
            }
            let expected = Vec::from_iter(lasts.then(|| caller.clone()));
            assert_eq!(calls.lasting(at(now_ms)), expected, "{calls_ms:?}");
        }
    }
}
