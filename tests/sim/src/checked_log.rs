//! The real log of a node. Checks the [`Invariants`] at every change, and contains bugs that can be planted.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use vaultdb_consensus::LogPayload;
use vaultdb_kv::{failpoint, Histogram, NodeId};
use vaultdb_storage::log::{LogBounds, LogStore, OnDurable, Payload};
use vaultdb_storage::{DiskLog, LogId, Vote};

use crate::commits::Commits;
use crate::invariants::Invariants;
use crate::{events, machine};

pub struct CheckedLog {
    node: NodeId,
    log: DiskLog<LogPayload>,
    invariants: Arc<Invariants>,
    commits: Option<Arc<Commits>>,
    /// With the planted bug `vote-unsaved`: the vote, which is only in memory.
    unsaved: Mutex<Option<Vote>>,
}

impl CheckedLog {
    pub fn new(
        node: NodeId,
        log: DiskLog<LogPayload>,
        invariants: Arc<Invariants>,
        commits: Option<Arc<Commits>>,
    ) -> Self {
        events::check(invariants.restarted(node, log.vote()));
        Self { node, log, invariants, commits, unsaved: Mutex::default() }
    }
}

/// Calls `done` immediately, like a log that does not wait for its disk.
fn call_now(done: OnDurable) -> OnDurable {
    done(Ok(()));
    Box::new(|_| {})
}

impl LogStore<LogPayload> for CheckedLog {
    fn bounds(&self) -> LogBounds {
        self.log.bounds()
    }

    fn vote(&self) -> Option<Vote> {
        self.unsaved.lock().or_else(|| self.log.vote())
    }

    fn committed(&self) -> Option<LogId> {
        self.log.committed()
    }

    fn save_vote(&self, vote: Vote, done: OnDurable) -> io::Result<()> {
        if failpoint::is_on("vote-unsaved") {
            *self.unsaved.lock() = Some(vote);
            done(Ok(()));
            return Ok(());
        }
        let last_term = self.invariants.last_term();
        events::check(self.invariants.voting(self.node, vote));
        if self.invariants.last_term() > last_term {
            events::record(&format!("node {} leads term {}", vote.node_id, vote.term));
        }
        let (invariants, node) = (self.invariants.clone(), self.node);
        let saved = move |result: io::Result<()>| {
            if result.is_ok() {
                invariants.voted(node, vote);
            }
            done(result);
        };
        self.log.save_vote(vote, Box::new(saved))
    }

    fn save_committed(&self, committed: Option<LogId>) -> io::Result<()> {
        if let Some(committed) = committed {
            events::check(self.invariants.committed(self.node, committed));
            self.commits.iter().for_each(|commits| commits.committed(committed, machine::now_ns()));
        }
        self.log.save_committed(committed)
    }

    fn append(&self, entries: Vec<(LogId, LogPayload)>, done: OnDurable) -> io::Result<()> {
        let mut before = self.log.bounds().last;
        let mut bytes = Vec::new();
        for (id, payload) in &entries {
            bytes.clear();
            payload.encode(&mut bytes);
            events::check(self.invariants.appended(self.node, before, *id, crate::random::hash(&bytes)));
            self.commits.iter().for_each(|commits| commits.appended(before, *id, payload, machine::now_ns()));
            before = Some(*id);
        }
        let done = if failpoint::is_on("ack-before-fsync") { call_now(done) } else { done };
        self.log.append(entries, done)
    }

    fn truncate_after(&self, last: Option<LogId>) -> io::Result<()> {
        events::check(self.invariants.truncated(self.node, last, self.log.committed()));
        self.log.truncate_after(last)
    }

    fn purge(&self, upto: LogId) -> io::Result<()> {
        let committed = self.log.committed().filter(|_| failpoint::is_on("purge-before-snapshot"));
        self.log.purge(committed.unwrap_or(upto))
    }

    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(LogId, LogPayload)>> {
        self.log.read(range, bytes_max)
    }

    fn is_cached(&self, range: &Range<u64>) -> bool {
        self.log.is_cached(range)
    }

    fn bytes_after(&self, index: u64) -> u64 {
        self.log.bytes_after(index)
    }

    fn first_index_within(&self, bytes_max: u64) -> u64 {
        self.log.first_index_within(bytes_max)
    }

    fn fsync_histogram(&self) -> Option<Arc<Histogram>> {
        self.log.fsync_histogram()
    }
}
