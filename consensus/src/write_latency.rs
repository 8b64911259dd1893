//! Measures how long writes spend in each stage, for metrics, the log of slow requests and the pace of bulk work.
//!
//! All stages but the queue are recorded once per batch, so no lock is taken for a single write. Batches that cannot be matched
//! (after a change of leader or a snapshot, or because they are too old) are not recorded.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaultdb_kv::histogram::IO_BOUNDS_US;
use vaultdb_kv::{Histogram, HistogramSnapshot};

use crate::bulk_pace::BulkPace;

/// Most appends whose times are kept. Older ones are dropped.
const APPENDS_MAX: usize = 1024;
/// After a shorter pause between two batches, the state machine counts as busy throughout.
const IDLE_FROM: Duration = Duration::from_micros(200);

/// Upper bounds of the buckets, in microseconds: from a switch between two threads to the longest timeout of a write.
const BOUNDS_US: &[u64] = &[
    10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000, 60_000_000,
];

/// In the order in which a write passes them. A leader syncs and replicates at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// From the arrival of a write until its batch is submitted. The only stage with a record per write.
    Queue,
    /// From there until the append. On a leader that got the batch from another node: from its arrival.
    Propose,
    /// From an append until it is durable here.
    Fsync,
    /// From an append until its committed entries reach the state machine.
    Quorum,
    /// From there until their effect is readable.
    Apply,
    /// From there until the answers of the batch are ready.
    Answer,
}

impl Stage {
    pub const ALL: [Stage; 6] =
        [Stage::Queue, Stage::Propose, Stage::Fsync, Stage::Quorum, Stage::Apply, Stage::Answer];

    pub fn as_str(self) -> &'static str {
        match self {
            Stage::Queue => "queue",
            Stage::Propose => "propose",
            Stage::Fsync => "fsync",
            Stage::Quorum => "quorum",
            Stage::Apply => "apply",
            Stage::Answer => "answer",
        }
    }
}

/// A snapshot of [`Stages`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteTimes {
    /// Fsyncs of the log; `None` in memory.
    pub wal_fsync: Option<HistogramSnapshot>,
    /// Round-trip time of the leader's heartbeats.
    pub round_trips: HistogramSnapshot,
    /// In the order of [`Stage::ALL`].
    pub stages: Vec<(Stage, HistogramSnapshot)>,
}

#[derive(Debug)]
pub struct Stages {
    pub bulk: BulkPace,
    histograms: [Histogram; Stage::ALL.len()],
    wal_fsync: Option<Arc<Histogram>>,
    pub(crate) round_trips: Arc<Histogram>,
    timeline: Mutex<Timeline>,
}

#[derive(Debug, Default)]
struct Timeline {
    /// Ordered by index. Searches begin at the back, where they nearly always end.
    appends: VecDeque<Append>,
    /// The latest time in which the state machine was busy.
    applying: Option<Range<Instant>>,
}

/// Consecutive entries on their way through the log.
#[derive(Debug, Clone)]
struct Append {
    first: u64,
    last: u64,
    at: Instant,
    synced: Option<Instant>,
    /// It begins with the batches that these entries had to wait for.
    applying: Option<Range<Instant>>,
}

impl Timeline {
    fn find(&mut self, index: u64) -> Option<&mut Append> {
        self.appends.iter_mut().rfind(|append| append.first <= index).filter(|append| index <= append.last)
    }
}

impl Stages {
    pub fn new(wal_fsync: Option<Arc<Histogram>>) -> Self {
        Self {
            bulk: BulkPace::default(),
            histograms: std::array::from_fn(|_| Histogram::new(BOUNDS_US)),
            wal_fsync,
            round_trips: Arc::new(Histogram::new(IO_BOUNDS_US)),
            timeline: Mutex::default(),
        }
    }

    pub fn record(&self, stage: Stage, took: Duration) {
        self.histograms[stage as usize].record(took);
    }

    /// The entries `first..=last` are passed to the log. They replace all entries from `first` on.
    pub(crate) fn appended(&self, first: u64, last: u64, at: Instant) {
        let appends = &mut self.timeline.lock().appends;
        while appends.back().is_some_and(|known| known.last >= first) {
            appends.pop_back();
        }
        if appends.len() >= APPENDS_MAX {
            appends.pop_front();
        }
        appends.push_back(Append { first, last, at, synced: None, applying: None });
    }

    /// The append that began at `at` and ends with the entry `last` is durable.
    pub(crate) fn synced(&self, last: Option<u64>, at: Instant) {
        let now = Instant::now();
        self.record(Stage::Fsync, now - at);
        if let Some(append) =
            self.timeline.lock().find(last.unwrap_or(u64::MAX)).filter(|append| append.at == at)
        {
            append.synced = Some(now);
        }
    }

    /// The effect of the entries `first..=last`, which reached the state machine at `committed`, is readable now.
    pub(crate) fn applied(&self, first: u64, last: u64, committed: Instant) {
        let now = Instant::now();
        self.record(Stage::Apply, now.saturating_duration_since(committed));
        let Timeline { appends, applying } = &mut *self.timeline.lock();
        let busy = applying.take().filter(|before| committed < before.end + IDLE_FROM);
        *applying = Some(busy.map_or(committed, |before| before.start)..now);
        let begun = appends.iter_mut().rev().skip_while(|append| append.first > last);
        for append in begun.take_while(|append| append.last >= first) {
            append.applying = applying.clone();
            if append.last <= last {
                self.record(Stage::Quorum, committed.saturating_duration_since(append.at));
                self.bulk.record_writes(now.saturating_duration_since(append.at), now);
            }
        }
    }

    /// The answers to a batch that ends with the entry `last` are ready.
    pub fn answered(&self, last: u64) {
        if let Some(applying) = self.timeline.lock().find(last).and_then(|append| append.applying.clone()) {
            self.record(Stage::Answer, applying.end.elapsed());
        }
    }

    /// How long a write has waited for this leader's fsync, then for the followers, and then for the state machine. Without its
    /// index, the first append since it was `sent` stands in for it.
    pub fn explain(&self, sent: Instant, index: Option<u64>) -> [Duration; 3] {
        let (mut timeline, now) = (self.timeline.lock(), Instant::now());
        let found = match index {
            Some(index) => timeline.find(index),
            None => timeline.appends.iter_mut().find(|append| append.at >= sent),
        };
        let Some(Append { at, synced, applying, .. }) = found.cloned() else { return Default::default() };
        let Range { start, end } = applying.clone().unwrap_or(now..now);
        // Followers can form a majority without the leader. The write has then not waited for its fsync.
        let synced = match synced {
            Some(synced) if synced <= end => synced,
            _ if applying.is_some() => at,
            _ => now,
        };
        let committed = start.max(synced);
        [synced - at, committed - synced, end - committed]
    }

    pub fn snapshot(&self) -> WriteTimes {
        let of = |stage: Stage| (stage, self.histograms[stage as usize].snapshot());
        WriteTimes {
            wal_fsync: self.wal_fsync.as_ref().map(|histogram| histogram.snapshot()),
            round_trips: self.round_trips.snapshot(),
            stages: Stage::ALL.into_iter().map(of).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(stages: &Stages, stage: Stage) -> u64 {
        stages.histograms[stage as usize].snapshot().count()
    }

    /// An append counts once, when the last of its entries is applied, whatever batches they are applied in.
    #[test]
    fn appends_are_matched_with_commits() {
        let stages = Stages::new(None);
        let now = Instant::now();
        stages.appended(1, 3, now);
        stages.appended(4, 4, now);
        stages.appended(5, 9, now);
        stages.applied(1, 2, now);
        assert_eq!(count(&stages, Stage::Quorum), 0);
        stages.applied(3, 6, now);
        assert_eq!(count(&stages, Stage::Quorum), 2);
        stages.applied(7, 9, now);
        assert_eq!((count(&stages, Stage::Quorum), count(&stages, Stage::Apply)), (3, 3));
        stages.applied(10, 10, now);
        assert_eq!(count(&stages, Stage::Quorum), 3, "an append of an earlier process is unknown");
    }

    #[test]
    fn overwritten_and_skipped_entries_do_not_count() {
        let stages = Stages::new(None);
        let now = Instant::now();
        stages.appended(1, 2, now);
        stages.appended(3, 6, now);
        stages.appended(5, 7, now);
        stages.applied(1, 7, now);
        assert_eq!(count(&stages, Stage::Quorum), 2, "the entries 3 to 6 were overwritten in part");
        stages.appended(8, 8, now);
        stages.applied(101, 101, now);
        assert_eq!(count(&stages, Stage::Quorum), 2);
        for (last, answers) in [(50, 0), (8, 0), (2, 1), (4, 1), (7, 2)] {
            stages.answered(last);
            assert_eq!(count(&stages, Stage::Answer), answers, "entry {last}");
        }
    }

    #[test]
    fn memory_is_bounded() {
        let stages = Stages::new(None);
        (0..2 * APPENDS_MAX as u64).for_each(|index| stages.appended(index, index, Instant::now()));
        assert_eq!(stages.timeline.lock().appends.len(), APPENDS_MAX);
    }

    #[test]
    fn a_wait_belongs_to_the_stage_that_held_the_write_up() {
        let at = Instant::now();
        let ms = |ms| at + Duration::from_millis(ms);
        for (synced, applying, expected) in [
            (500, 501..502, [500, 1, 1]),
            (1, 500..502, [1, 499, 2]),
            (2, 1..500, [2, 0, 498]),
            (900, 500..502, [0, 500, 2]),
        ] {
            let (stages, applying) = (Stages::new(None), Some(ms(applying.start)..ms(applying.end)));
            stages.timeline.lock().appends.push_back(Append {
                first: 1,
                last: 2,
                at,
                synced: Some(ms(synced)),
                applying,
            });
            for index in [Some(2), None] {
                assert_eq!(stages.explain(at, index).map(|took| took.as_millis()), expected);
            }
        }
    }
}
