//! The log of slow requests: a line for each, and the latest ones for operators.
//!
//! Invariant: it gets the names of keys, but nothing else from a query or a body. A request that is fast allocates nothing here.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaultdb_actors::fairness::stopwatch::{self, Phase, Trace};
use vaultdb_actors::fairness::Flow;
use vaultdb_kv::text::without_tokens;
use vaultdb_kv::{unix_ms, KeyBounds, KeySet, SlowRequest, StageTime};

/// In each period of the report of callers, which is five seconds.
const LINES_MAX: usize = 10;
const LATEST_MAX: usize = 20;
const SHOWN_KEY_BYTES_MAX: usize = 200;

#[derive(Debug)]
pub struct SlowLog {
    node: String,
    threshold: Duration,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    latest: VecDeque<SlowRequest>,
    /// These three are about the current period.
    lines: usize,
    skipped: u64,
    longest_skipped: Duration,
}

/// A request whose answer is ready, or that was cancelled. It is logged when this is dropped, if it has been slow by then.
pub struct TimedRequest {
    log: Arc<SlowLog>,
    started: Instant,
    flow: Flow,
    operation: [&'static str; 2],
    status: Option<u16>,
    trace: Trace,
    sent_bytes: usize,
    /// When the answer was ready, and how much time had been noted by then.
    answered: (Instant, Duration),
}

impl SlowLog {
    pub(crate) fn new(node: &str, threshold: Duration) -> Self {
        Self { node: node.to_owned(), threshold, state: Mutex::default() }
    }

    pub fn is_slow(&self, started: Instant) -> bool {
        started.elapsed() >= self.threshold
    }

    /// Takes what the stopwatch of this task has noted.
    pub fn take_request(
        self: &Arc<Self>,
        started: Instant,
        operation: [&'static str; 2],
        status: Option<u16>,
    ) -> Box<TimedRequest> {
        let (log, flow, trace) = (self.clone(), Flow::current(), stopwatch::take());
        let answered = (Instant::now(), trace.spent.total());
        Box::new(TimedRequest { log, started, flow, operation, status, trace, sent_bytes: 0, answered })
    }

    /// The oldest comes first.
    pub fn latest(&self) -> Vec<SlowRequest> {
        self.state.lock().latest.clone().into()
    }

    /// Allows further lines, and reports what was skipped.
    pub fn end_period(&self) {
        let mut state = self.state.lock();
        let (skipped, longest_ms) = (state.skipped, state.longest_skipped.as_millis());
        (state.lines, state.skipped, state.longest_skipped) = Default::default();
        drop(state);
        if skipped > 0 {
            log::warn!("slow requests that were not logged: {skipped}; the slowest took {longest_ms} ms");
        }
    }

    fn record(&self, request: &TimedRequest, took: Duration) {
        let mut state = self.state.lock();
        if state.lines == LINES_MAX {
            state.skipped += 1;
            state.longest_skipped = state.longest_skipped.max(took);
            return;
        }
        let entry = request.describe(took);
        if state.latest.len() == LATEST_MAX {
            state.latest.pop_front();
        }
        state.latest.push_back(entry.clone());
        state.lines += 1;
        drop(state);
        log::warn!("slow request: {entry}");
    }
}

impl TimedRequest {
    /// Counts a piece of the answer, and the time that this task has spent on reading it.
    pub fn count_piece(&mut self, bytes: usize) {
        self.sent_bytes += bytes;
        self.trace.spent.merge(stopwatch::take().spent);
    }

    fn describe(&self, took: Duration) -> SlowRequest {
        let ((answered, noted_before), mut spent) = (self.answered, self.trace.spent);
        let noted_since = spent.total() - noted_before;
        spent.add(Phase::Sending, answered.elapsed().saturating_sub(noted_since));
        let other = ("other", took.saturating_sub(spent.total()).as_micros() as u64);
        let stages = Phase::NAMES.into_iter().zip(spent.0).chain([other]);
        let mut stages =
            Vec::from_iter(stages.map(|(stage, us)| StageTime { stage: stage.into(), ms: us / 1_000 }));
        stages.retain(|stage| stage.ms > 0);
        stages.sort_by_key(|stage| Reverse(stage.ms));
        SlowRequest {
            node: self.log.node.clone(),
            time_ms: unix_ms(),
            caller: self.flow.caller_name().unwrap_or("unknown").to_owned(),
            operation: self.operation.join(" "),
            keys: self.trace.keys.as_ref().map(show_keys).unwrap_or_default(),
            status: self.status,
            received_bytes: self.trace.received_bytes as u64,
            sent_bytes: self.sent_bytes as u64,
            took_ms: took.as_millis() as u64,
            stages,
        }
    }
}

impl Drop for TimedRequest {
    fn drop(&mut self) {
        if self.log.is_slow(self.started) {
            self.log.record(self, self.started.elapsed());
        }
    }
}

fn show_keys(keys: &KeySet) -> String {
    match keys {
        KeySet::One(key) => quoted(key.as_bytes()),
        KeySet::Range(bounds) if *bounds == KeyBounds::prefix(&bounds.lower) => {
            format!("{}*", quoted(&bounds.lower))
        }
        KeySet::Range(KeyBounds { lower, upper }) => {
            format!("{} to {}", quoted(lower), upper.as_deref().map_or("the end".into(), quoted))
        }
    }
}

/// Text stays as it is. Other bytes, and characters that could break the line, become escapes.
fn quoted(key: &[u8]) -> String {
    let chunks = key[..key.len().min(SHOWN_KEY_BYTES_MAX)].utf8_chunks();
    let text = String::from_iter(
        chunks.map(|chunk| format!("{}{}", chunk.valid().escape_debug(), chunk.invalid().escape_ascii())),
    );
    format!("\"{}\"{}", without_tokens(&text), if key.len() > SHOWN_KEY_BYTES_MAX { "…" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_stay_text_on_one_short_line() {
        let prefix = |bytes: &[u8]| show_keys(&KeySet::Range(KeyBounds::prefix(bytes)));
        assert_eq!(prefix("größe/\n\"".as_bytes()), r#""größe/\n\""*"#);
        assert_eq!(prefix(b"a\xffb\x1b"), r#""a\xffb\u{1b}"*"#);
        assert_eq!(prefix(&[b'a'; 4_000]).chars().count(), SHOWN_KEY_BYTES_MAX + 4);
        assert_eq!(
            show_keys(&KeySet::Range(KeyBounds { lower: b"a".into(), upper: None })),
            r#""a" to the end"#
        );
    }

    #[test]
    fn lines_and_entries_are_limited_and_the_rest_is_counted() {
        let log = Arc::new(SlowLog::new("node0", Duration::ZERO));
        for period in 1..=3 {
            (0..LINES_MAX + 7).for_each(|_| drop(log.take_request(Instant::now(), ["GET", "/"], None)));
            assert_eq!(
                (log.latest().len(), log.state.lock().skipped),
                (LATEST_MAX.min(period * LINES_MAX), 7)
            );
            log.end_period();
        }
    }
}
