//! Answers to requests with an idempotency key, so that a repeated request gets the first answer and is not applied
//! again.
//!
//! Part of the replicated state: every node keeps the same records and expires the same ones at the same entry.
//! Therefore time is measured by the entries. Each carries the monotonic clock of the leader that proposed it, and
//! the differences within a term, which has one leader, add up to the age of the state. The time between two terms
//! is not counted, so a record may live longer than the retention, never shorter. Wall clocks are not used.
//!
//! The number of records is limited. Beyond the limit, the oldest are discarded, and [`DiscardedKeys`] remembers their keys.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vaultdb_kv::{version, Applied, Attempt, Fingerprint, IdempotencyKey};

use super::discarded_keys::{hash_of, lifetime_ms_max, Block, DiscardedKeys};

/// This part of the records is discarded at once, so that most writes store no block.
const BLOCK_DIVISOR: usize = 100;

/// How long answers are kept. Must be the same on all nodes of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdempotencyLimits {
    /// Beyond this number the oldest records are discarded.
    pub records_max: usize,
    pub retention_ms: u64,
}

impl Default for IdempotencyLimits {
    fn default() -> Self {
        Self { records_max: 100_000, retention_ms: 10 * 60 * 1_000 }
    }
}

impl IdempotencyLimits {
    /// Returns the time for which the key of a discarded record is remembered at most.
    pub fn key_lifetime(&self) -> Duration {
        Duration::from_millis(lifetime_ms_max(self.retention_ms))
    }
}

/// The age of the state, as counted by entries with an idempotency key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Clock {
    pub(crate) elapsed_ms: u64,
    /// The last reading, and the term of the leader that took it.
    term: u64,
    leader_ms: u64,
}

impl Clock {
    /// The clock after an entry of `term` that carries the reading `leader_ms`.
    pub(crate) fn advanced(self, term: u64, leader_ms: u64) -> Self {
        if term != self.term {
            return Self { term, leader_ms, ..self };
        }
        // Entries may be proposed a few microseconds out of order; time never runs backwards.
        let since_ms = leader_ms.saturating_sub(self.leader_ms);
        Self {
            elapsed_ms: self.elapsed_ms.saturating_add(since_ms),
            term,
            leader_ms: self.leader_ms.max(leader_ms),
        }
    }
}

/// The first answer to a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) key: Arc<str>,
    pub(crate) fingerprint: Fingerprint,
    /// [`Clock::elapsed_ms`] at the time of the answer.
    pub(crate) at_ms: u64,
    pub(crate) answer: Applied,
}

/// The valid records, oldest first, each with the index of its entry.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(from = "SerializedRecords", into = "SerializedRecords")]
pub(crate) struct IdempotencyRecords {
    pub(crate) clock: Clock,
    records: VecDeque<(u64, Record)>,
    /// Number of records that were removed before the first of `records`.
    removed: u64,
    /// Sequence number of the latest record of each key: its position in `records` plus `removed`.
    by_key: HashMap<Arc<str>, u64>,
    /// A snapshot of the in-memory engine has these keys in a section of their own.
    pub(crate) discarded: DiscardedKeys,
}

/// For snapshots of the in-memory engine.
type SerializedRecords = (Clock, Vec<(u64, Record)>);

impl From<SerializedRecords> for IdempotencyRecords {
    fn from((clock, serialized): SerializedRecords) -> Self {
        let mut records = Self { clock, ..Self::default() };
        serialized.into_iter().for_each(|(index, record)| records.push(index, record));
        records
    }
}

impl From<IdempotencyRecords> for SerializedRecords {
    fn from(records: IdempotencyRecords) -> Self {
        (records.clock, records.records.into())
    }
}

impl IdempotencyRecords {
    /// Adds the record of the entry at `index`, which follows all others.
    pub(crate) fn push(&mut self, index: u64, record: Record) {
        self.by_key.insert(record.key.clone(), self.removed + self.records.len() as u64);
        self.records.push_back((index, record));
    }

    pub(crate) fn answer_to(&self, key: &IdempotencyKey) -> Option<&Applied> {
        let position = usize::try_from(self.by_key.get(key.as_str())? - self.removed).ok()?;
        self.records.get(position).map(|(_, record)| &record.answer)
    }

    pub(crate) fn has_discarded(&self, key: &IdempotencyKey) -> bool {
        self.discarded.contains(hash_of(key.as_str()), self.clock.elapsed_ms)
    }

    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    pub(crate) fn apply(&mut self, changes: &IdempotencyChanges) {
        self.clock = changes.clock;
        for (index, record) in &changes.added {
            self.push(*index, record.clone());
        }
        for (_, record) in self.records.drain(..changes.removed) {
            // Unless a later record has the same key.
            if self.by_key.get(&record.key) == Some(&self.removed) {
                self.by_key.remove(&record.key);
            }
            self.removed += 1;
        }
        for (index, block) in &changes.blocks {
            self.discarded.push(*index, block);
        }
        self.discarded.expire(self.clock.elapsed_ms);
    }
}

/// How a batch of entries changes the records. Positions count the records before the batch, then `added`.
#[derive(Debug, Default)]
pub(crate) struct IdempotencyChanges {
    pub(crate) clock: Clock,
    added: Vec<(u64, Record)>,
    /// Position in `added` of the latest record of a key.
    by_key: HashMap<Arc<str>, usize>,
    /// Number of the oldest records that are removed.
    removed: usize,
    /// The keys of the discarded records. Each block has the index of the entry that has discarded them.
    blocks: Vec<(u64, Block)>,
}

impl IdempotencyChanges {
    pub(crate) fn new(before: &IdempotencyRecords) -> Self {
        Self { clock: before.clock, ..Self::default() }
    }

    pub(crate) fn is_empty(&self, before: &IdempotencyRecords) -> bool {
        self.clock == before.clock && self.added.is_empty() && self.removed == 0
    }

    pub(crate) fn changed_clock(&self, before: &IdempotencyRecords) -> Option<Clock> {
        (self.clock != before.clock).then_some(self.clock)
    }

    /// Advances the clock by the reading of an entry and removes expired records.
    pub(crate) fn tick(
        &mut self,
        before: &IdempotencyRecords,
        limits: &IdempotencyLimits,
        term: u64,
        leader_ms: u64,
    ) {
        self.clock = self.clock.advanced(term, leader_ms);
        while let Some(oldest) = self.get(before, self.removed) {
            if self.clock.elapsed_ms.saturating_sub(oldest.at_ms) < limits.retention_ms {
                break;
            }
            self.removed += 1;
        }
    }

    pub(crate) fn find<'c>(
        &'c self,
        before: &'c IdempotencyRecords,
        attempt: &Attempt,
    ) -> Option<&'c Record> {
        let key = attempt.key.as_str();
        let position = match self.by_key.get(key) {
            Some(added) => before.records.len() + added,
            None => usize::try_from(before.by_key.get(key)? - before.removed).ok()?,
        };
        self.get(before, position).filter(|_| position >= self.removed)
    }

    pub(crate) fn has_discarded(&self, before: &IdempotencyRecords, attempt: &Attempt) -> bool {
        let hash = hash_of(attempt.key.as_str());
        before.discarded.contains(hash, self.clock.elapsed_ms)
            || self.inserted_blocks().any(|(_, block)| block.hashes.contains(&hash))
    }

    /// Adds the answer to the entry at `index`.
    pub(crate) fn add(&mut self, index: u64, attempt: &Attempt, answer: &Applied) {
        let key: Arc<str> = attempt.key.as_str().into();
        let record = Record {
            key: key.clone(),
            fingerprint: attempt.fingerprint,
            at_ms: self.clock.elapsed_ms,
            answer: answer.clone(),
        };
        self.by_key.insert(key, self.added.len());
        self.added.push((index, record));
    }

    /// Discards the oldest records beyond the limit, after the entry at `index` has added one.
    pub(crate) fn trim(
        &mut self,
        before: &IdempotencyRecords,
        limits: &IdempotencyLimits,
        index: u64,
        cluster_version: u32,
    ) {
        let kept = before.records.len() + self.added.len() - self.removed;
        let excess = kept.saturating_sub(limits.records_max);
        if cluster_version < version::DISCARDED_KEYS {
            self.removed += excess;
            return;
        }
        if excess < limits.records_max.div_ceil(BLOCK_DIVISOR) {
            return;
        }
        let mut hashes = Vec::with_capacity(excess);
        let mut newest_ms = 0;
        for record in (self.removed..self.removed + excess).filter_map(|position| self.get(before, position))
        {
            hashes.push(hash_of(&record.key));
            newest_ms = record.at_ms;
        }
        self.blocks.push((index, Block::new(hashes, newest_ms, limits.retention_ms)));
        self.removed += excess;
    }

    /// New blocks to store: those that are still valid at the end of the batch.
    pub(crate) fn inserted_blocks(&self) -> impl Iterator<Item = &(u64, Block)> {
        self.blocks.iter().filter(|(_, block)| self.clock.elapsed_ms < block.expiry_ms)
    }

    /// Indexes of the stored records to delete.
    pub(crate) fn deleted<'c>(&self, before: &'c IdempotencyRecords) -> impl Iterator<Item = u64> + 'c {
        before.records.iter().take(self.removed).map(|(index, _)| *index)
    }

    /// New records to store: those that are still valid at the end of the batch.
    pub(crate) fn inserted(&self, before: &IdempotencyRecords) -> &[(u64, Record)] {
        &self.added[self.removed.saturating_sub(before.records.len())..]
    }

    fn get<'c>(&'c self, before: &'c IdempotencyRecords, position: usize) -> Option<&'c Record> {
        let record = match position.checked_sub(before.records.len()) {
            None => before.records.get(position),
            Some(added) => self.added.get(added),
        };
        record.map(|(_, record)| record)
    }
}
