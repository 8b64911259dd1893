//! The events that were received and not proposed yet, and how they are cut into log entries.
//!
//! Invariant: an entry has whole revisions, or a part of one that is too large for an entry.

use std::collections::VecDeque;

use vaultdb_kv::follow::KeyChange;
use vaultdb_kv::limits::FOLLOW_CHANGES_MAX;
use vaultdb_kv::Revision;

use super::standby::{ENTRY_BYTES_MAX, ENTRY_CHANGES_MAX};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Entry {
    /// All events of the revisions up to `until`.
    Whole {
        until: Revision,
        changes: Vec<KeyChange>,
    },
    Part {
        revision: Revision,
        changes: Vec<KeyChange>,
        is_last: bool,
    },
}

pub(super) struct Backlog {
    changes: VecDeque<KeyChange>,
    bytes: usize,
    /// All events up to this revision were received.
    complete: Revision,
    /// All events up to this revision were taken.
    taken: Revision,
    /// Whether parts of the first revision were taken.
    is_split: bool,
}

impl Backlog {
    pub fn new(position: Revision) -> Self {
        Self { changes: VecDeque::new(), bytes: 0, complete: position, taken: position, is_split: false }
    }

    pub fn complete(&self) -> Revision {
        self.complete
    }

    /// The latest revision of which any event was received.
    pub fn received(&self) -> Revision {
        self.changes.back().map_or(0, |last| last.revision).max(self.complete)
    }

    /// Then [`Backlog::take`] has an entry.
    pub fn is_full(&self) -> bool {
        self.changes.len() > self.changes_max() || (self.bytes > ENTRY_BYTES_MAX && self.changes.len() > 1)
    }

    /// Its revision must be the one after [`Backlog::complete`].
    pub fn push(&mut self, change: KeyChange) {
        self.bytes += change.bytes();
        self.changes.push_back(change);
    }

    pub fn complete_to(&mut self, revision: Revision) {
        self.complete = self.complete.max(revision);
    }

    /// `None` if more has to be received first.
    pub fn take(&mut self) -> Option<Entry> {
        let mut bytes = 0;
        let fits = |(index, change): &(usize, &KeyChange)| {
            bytes += change.bytes();
            *index == 0 || bytes <= ENTRY_BYTES_MAX
        };
        let fitting = self.changes.iter().take(self.changes_max()).enumerate().take_while(fits).count();
        let first_left = self.changes.get(fitting).map(|change| change.revision);
        let until = first_left.map_or(self.complete, |left| self.complete.min(left - 1));
        if let Some(revision) = self.changes.front().map(|first| first.revision) {
            let is_cut = first_left == Some(revision);
            if is_cut || (self.is_split && revision <= until) {
                let changes = self.drain(if is_cut { fitting } else { self.count_to(revision) });
                self.is_split = is_cut;
                self.taken = if is_cut { self.taken } else { revision };
                return Some(Entry::Part { revision, changes, is_last: !is_cut });
            }
        }
        if self.is_split || until <= self.taken {
            return None;
        }
        self.taken = until;
        Some(Entry::Whole { until, changes: self.drain(self.count_to(until)) })
    }

    /// Parts are applied on the blocking pool, where no heartbeat waits for them, and each costs two writes to the disk.
    fn changes_max(&self) -> usize {
        if self.is_split {
            FOLLOW_CHANGES_MAX
        } else {
            ENTRY_CHANGES_MAX
        }
    }

    fn count_to(&self, revision: Revision) -> usize {
        self.changes.partition_point(|change| change.revision <= revision)
    }

    fn drain(&mut self, count: usize) -> Vec<KeyChange> {
        let changes: Vec<_> = self.changes.drain(..count).collect();
        self.bytes -= changes.iter().map(KeyChange::bytes).sum::<usize>();
        changes
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::{Key, Versioned};

    use super::*;

    /// `value_bytes` is 0 for a delete.
    fn push(backlog: &mut Backlog, revision: Revision, count: usize, value_bytes: usize) {
        let key = Key::new("k").expect("short");
        let change = match value_bytes {
            0 => KeyChange::delete(key, revision),
            _ => KeyChange::put(key, Versioned::new(vec![0; value_bytes].into(), revision)),
        };
        backlog.complete_to(revision - 1);
        (0..count).for_each(|_| backlog.push(change.clone()));
    }

    fn entries(backlog: &mut Backlog) -> Vec<(&'static str, Revision, usize)> {
        let summary = |entry| match entry {
            Entry::Whole { until, changes } => ("whole", until, changes.len()),
            Entry::Part { revision, changes, is_last } => {
                (if is_last { "last" } else { "part" }, revision, changes.len())
            }
        };
        let entries = std::iter::from_fn(|| backlog.take()).map(summary).collect();
        assert!(!backlog.is_full(), "nothing would be received or proposed");
        entries
    }

    #[test]
    fn a_revision_waits_until_it_is_complete() {
        let mut backlog = Backlog::new(1);
        push(&mut backlog, 2, 1, 0);
        assert_eq!(entries(&mut backlog), []);
        push(&mut backlog, 3, 2, 0);
        push(&mut backlog, 4, 1, 0);
        assert_eq!(entries(&mut backlog), [("whole", 3, 3)]);
        backlog.complete_to(4);
        assert_eq!(entries(&mut backlog), [("whole", 4, 1)]);
        backlog.complete_to(9);
        assert_eq!(entries(&mut backlog), [("whole", 9, 0)]);
    }

    #[test]
    fn only_a_revision_that_exceeds_an_entry_is_split() {
        let mut backlog = Backlog::new(1);
        push(&mut backlog, 2, 1, 0);
        push(&mut backlog, 3, ENTRY_CHANGES_MAX, 0);
        push(&mut backlog, 4, ENTRY_CHANGES_MAX + 1, 0);
        let full = ENTRY_CHANGES_MAX;
        assert_eq!(entries(&mut backlog), [("whole", 2, 1), ("whole", 3, full), ("part", 4, full)]);
        push(&mut backlog, 4, FOLLOW_CHANGES_MAX + 1, 0);
        assert_eq!(entries(&mut backlog), [("part", 4, FOLLOW_CHANGES_MAX)]);
        push(&mut backlog, 5, 1, 2 * ENTRY_BYTES_MAX);
        assert_eq!(entries(&mut backlog), [("last", 4, 2)]);
        push(&mut backlog, 6, 2, ENTRY_BYTES_MAX / 2);
        backlog.complete_to(6);
        assert_eq!(entries(&mut backlog), [("whole", 5, 1), ("part", 6, 1), ("last", 6, 1)]);
    }
}
