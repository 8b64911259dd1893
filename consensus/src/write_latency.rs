//! Measures how long writes spend in each stage, for metrics and for the pace of bulk work.
//!
//! All stages but the queue are recorded once per batch, so no lock is taken for a single write. Batches that cannot be matched
//! (after a change of leader or a snapshot, or because they are too old) are not recorded.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaultdb_kv::histogram::IO_BOUNDS_US;
use vaultdb_kv::{Histogram, HistogramSnapshot};

use crate::bulk_pace::BulkPace;

/// Most appends that wait to be applied, and most applied batches that wait to be answered. Older ones are dropped.
const PENDING_MAX: usize = 1024;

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
    /// Not applied yet, ordered by index.
    appended: Mutex<VecDeque<Range>>,
    /// Not answered yet, ordered by index.
    applied: Mutex<VecDeque<Range>>,
}

/// Consecutive entries, and when they were appended or applied.
#[derive(Debug, Clone, Copy)]
struct Range {
    first: u64,
    last: u64,
    at: Instant,
}

fn push(ranges: &mut VecDeque<Range>, range: Range) {
    if ranges.len() >= PENDING_MAX {
        ranges.pop_front();
    }
    ranges.push_back(range);
}

impl Stages {
    pub fn new(wal_fsync: Option<Arc<Histogram>>) -> Self {
        Self {
            bulk: BulkPace::default(),
            histograms: std::array::from_fn(|_| Histogram::new(BOUNDS_US)),
            wal_fsync,
            round_trips: Arc::new(Histogram::new(IO_BOUNDS_US)),
            appended: Mutex::default(),
            applied: Mutex::default(),
        }
    }

    pub fn record(&self, stage: Stage, took: Duration) {
        self.histograms[stage as usize].record(took);
    }

    /// The entries `first..=last` are passed to the log. They replace all entries from `first` on.
    pub(crate) fn appended(&self, first: u64, last: u64, at: Instant) {
        let mut appended = self.appended.lock();
        while appended.back().is_some_and(|known| known.last >= first) {
            appended.pop_back();
        }
        push(&mut appended, Range { first, last, at });
    }

    /// The effect of the entries `first..=last`, which reached the state machine at `committed`, is readable now.
    pub(crate) fn applied(&self, first: u64, last: u64, committed: Instant) {
        let now = Instant::now();
        self.record(Stage::Apply, now.saturating_duration_since(committed));
        let mut appended = self.appended.lock();
        while let Some(known) = appended.front().copied().filter(|known| known.last <= last) {
            appended.pop_front();
            // Earlier entries were skipped by a snapshot.
            if known.last >= first {
                self.record(Stage::Quorum, committed.saturating_duration_since(known.at));
                self.bulk.record_writes(now.saturating_duration_since(known.at), now);
            }
        }
        drop(appended);
        push(&mut self.applied.lock(), Range { first, last, at: now });
    }

    /// The answers to a batch that ends with the entry `last` are ready.
    pub fn answered(&self, last: u64) {
        let at = {
            let applied = self.applied.lock();
            let position = applied.partition_point(|run| run.last < last);
            applied.get(position).filter(|run| run.first <= last).map(|run| run.at)
        };
        if let Some(at) = at {
            self.record(Stage::Answer, at.elapsed());
        }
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
        assert!(stages.appended.lock().is_empty());
        for (last, answers) in [(50, 0), (101, 1), (102, 1), (7, 2)] {
            stages.answered(last);
            assert_eq!(count(&stages, Stage::Answer), answers, "entry {last}");
        }
    }

    /// Also while nothing is committed.
    #[test]
    fn memory_is_bounded() {
        let stages = Stages::new(None);
        let now = Instant::now();
        for index in 0..2 * PENDING_MAX as u64 {
            stages.appended(index, index, now);
            stages.applied(index, index, now);
        }
        assert_eq!(stages.applied.lock().len(), PENDING_MAX);
        stages.answered(0);
        assert_eq!(count(&stages, Stage::Answer), 0, "dropped");
        for index in 0..2 * PENDING_MAX as u64 {
            stages.appended(index, index, now);
        }
        assert_eq!(stages.appended.lock().len(), PENDING_MAX);
    }
}
