//! Plans one read of the history for all watchers that lag at nearby revisions, and the pause that protects writes from such reads.

use std::ops::Range;
use std::time::Duration;

use vaultdb_kv::{DutyCycle, Interest, KeyEvents, Revision};

use super::key_index::KeyIndex;
use super::large_revision::Spans;
use super::watcher::{WatchRequest, Watcher, WatcherId};

/// Watchers within this many revisions share a read, which covers about as many.
pub(super) const CATCH_UP_REVISIONS: u64 = 1_000;
/// The limit for watchers that share one read. It bounds the time for which the read occupies the worker.
pub(super) const READERS_MAX: usize = 4_096;
/// A read ends with the revision at which all its watchers together get this much.
const OUTPUT_BYTES_MAX: usize = 4 << 20;
/// Waking a watcher and writing to its connection costs about as much as sending this many bytes.
const WAKE_COST_BYTES: usize = 4 << 10;
/// The pauses between the reads of a backlog while there are writes. A read that reaches the longest pause has waited rather than worked.
const DUTY_CYCLE: DutyCycle = DutyCycle { pause_factor: 24, pause_max: Duration::from_millis(250) };
/// The pause after sending [`OUTPUT_BYTES_MAX`], which limits the output to 16 MiB per second.
const OUTPUT_PAUSE_MAX: Duration = Duration::from_millis(250);

pub(super) struct CatchUp {
    pub from: Revision,
    /// The watchers that share the read, each with its cursor.
    pub readers: Vec<(Revision, WatcherId)>,
    index: KeyIndex<Readers>,
    /// Whether all readers are at revisions from before their watches began.
    is_backlog: bool,
    output_bytes: usize,
}

/// The readers that watch the same keys.
#[derive(Default)]
struct Readers {
    ids: Vec<WatcherId>,
    with_before: bool,
    has_events: bool,
    /// Where their events are within the first revision, if that is too large.
    spans: Spans,
}

impl CatchUp {
    pub fn new(from: Revision) -> Self {
        Self { from, readers: Vec::new(), index: KeyIndex::default(), is_backlog: true, output_bytes: 0 }
    }

    pub fn add(&mut self, id: WatcherId, watcher: &Watcher) {
        self.readers.push((watcher.next, id));
        self.is_backlog &= watcher.next < watcher.joined;
        let readers = self.index.entry(&watcher.request.keys);
        readers.ids.push(id);
        readers.with_before |= watcher.request.with_before;
    }

    pub fn interest(&mut self, key: &[u8]) -> Interest {
        interest(self.index.containing(key).map(|readers| readers.with_before))
    }

    /// Notes one event of the first revision, if that is too large.
    pub fn note_large_event(&mut self, index: u32, key: &[u8], is_set: bool) {
        for readers in self.index.containing(key) {
            readers.spans.add(index, is_set);
        }
    }

    /// Returns the range of indexes within the large revision that has the events of a reader.
    pub fn span(&mut self, request: &WatchRequest) -> Option<Range<u32>> {
        self.index.entry(&request.keys).spans.of(request.sets, request.deletes)
    }

    /// Shortens `read` to the limit of its output. Returns the readers that have events in it, sorted.
    pub fn distribute(&mut self, read: &mut KeyEvents) -> Vec<WatcherId> {
        let mut receivers = Vec::new();
        for event in &read.events {
            if event.revision >= read.next {
                break;
            }
            for readers in self.index.containing(event.key.as_bytes()) {
                self.output_bytes += readers.ids.len() * event.bytes();
                if !readers.has_events {
                    readers.has_events = true;
                    receivers.extend_from_slice(&readers.ids);
                }
            }
            if self.output_bytes >= OUTPUT_BYTES_MAX {
                read.next = event.revision + 1;
            }
        }
        read.events.retain(|event| event.revision < read.next);
        self.output_bytes += receivers.len() * WAKE_COST_BYTES;
        receivers.sort_unstable();
        receivers
    }

    /// Returns how long to leave the worker to writes. Only a backlog is paced, because it has an end. A watcher that got later revisions
    /// more slowly than they are written would never catch up.
    pub fn pause(&self, read_time: Duration) -> Duration {
        if !self.is_backlog {
            return Duration::ZERO;
        }
        let output_share = (self.output_bytes as f64 / OUTPUT_BYTES_MAX as f64).min(1.0);
        DUTY_CYCLE.pause_after(read_time) + OUTPUT_PAUSE_MAX.mul_f64(output_share)
    }
}

/// Returns the interest in a key, given whether each group of its watchers wants previous values.
pub(super) fn interest(with_before: impl Iterator<Item = bool>) -> Interest {
    match with_before.max() {
        None => Interest::None,
        Some(false) => Interest::Event,
        Some(true) => Interest::EventAndBefore,
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::{Key, KeyEvent, KeySet};

    use super::*;

    #[test]
    fn a_backlog_is_paced_by_read_time_wakes_and_output() {
        let (key, millisecond) = (Key::new("k").expect("a key"), Duration::from_millis(1));
        let watcher = |joined| Watcher::new(WatchRequest::new(KeySet::One(key.clone()), Some(1)), joined);
        let thousand_readers = || {
            let mut catch_up = CatchUp::new(1);
            (0..1_000).for_each(|id| catch_up.add(id, &watcher(500)));
            catch_up
        };
        let mut catch_up = thousand_readers();
        assert_eq!(catch_up.pause(millisecond), millisecond * DUTY_CYCLE.pause_factor);

        let event = |revision| KeyEvent {
            author: None,
            note: None,
            key: key.clone(),
            revision,
            time_ms: 0,
            before: None,
            after: None,
            new_lease: None,
        };
        catch_up.distribute(&mut KeyEvents { events: vec![event(1)], next: 2 });
        assert_eq!(catch_up.pause(Duration::ZERO), OUTPUT_PAUSE_MAX);

        let mut catch_up = thousand_readers();
        let mut read = KeyEvents { events: (1..500).map(event).collect(), next: 500 };
        assert_eq!(catch_up.distribute(&mut read).len(), 1_000);
        assert_eq!((read.events.len(), read.next), (17, 18));
        assert_eq!(catch_up.pause(Duration::from_secs(1)), DUTY_CYCLE.pause_max + OUTPUT_PAUSE_MAX);

        catch_up.add(1_000, &watcher(1));
        assert_eq!(catch_up.pause(millisecond), Duration::ZERO);
    }
}
