//! The term of the applied entry at any index, which tells whether a write that a leader accepted was committed.
//!
//! Part of the replicated state. Terms never decrease along the log, so the first applied index of each term is
//! enough.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::types::LogId;

/// Beyond this number the oldest terms are removed. Each term is an election, so this outlasts any write that a
/// client still asks about.
const TERMS_MAX: usize = 10_000;

/// What became of an entry that a leader had in its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitStatus {
    /// Not decided, as far as this node has applied.
    Pending,
    Committed,
    /// Replaced by an entry of another term: it never takes effect.
    Lost,
    /// Applied so long ago that its term is no longer known.
    Forgotten,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct TermHistory {
    first_index: BTreeMap<u64, u64>,
}

impl TermHistory {
    pub(crate) fn last_term(&self) -> Option<u64> {
        self.first_index.keys().next_back().copied()
    }

    pub(crate) fn insert(&mut self, term: u64, first_index: u64) {
        self.first_index.insert(term, first_index);
    }

    /// The terms to remove when `added` terms are inserted.
    pub(crate) fn surplus(&self, added: usize) -> impl Iterator<Item = u64> + '_ {
        let surplus = (self.first_index.len() + added).saturating_sub(TERMS_MAX);
        self.first_index.keys().take(surplus).copied()
    }

    pub(crate) fn remove(&mut self, term: u64) {
        self.first_index.remove(&term);
    }

    /// The commit status of `entry` once everything up to `applied` is applied.
    pub(crate) fn commit_status(&self, entry: LogId, applied: Option<LogId>) -> CommitStatus {
        let is_applied = applied.is_some_and(|applied| entry.index <= applied.index);
        // The latest term that began at or before the index.
        let term_at_index = self.first_index.iter().rev().find(|(_, first)| **first <= entry.index);
        match term_at_index {
            // Terms never decrease, so no entry of a lower one can follow.
            Some((term, _)) if *term > entry.term => CommitStatus::Lost,
            Some((term, _)) if is_applied && *term == entry.term => CommitStatus::Committed,
            Some(_) if is_applied => CommitStatus::Lost,
            None if is_applied => CommitStatus::Forgotten,
            Some(_) | None => CommitStatus::Pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares with the definition for every short log of non-decreasing terms.
    #[test]
    fn commit_status_follows_the_definition() {
        for code in 0..4u32.pow(6) {
            let mut terms: Vec<u64> = (0..6).map(|i| u64::from(code / 4u32.pow(i) % 4)).collect();
            terms.sort_unstable();
            let mut history = TermHistory::default();
            for (index, term) in (10..).zip(&terms) {
                if history.last_term().is_none_or(|last| last < *term) {
                    history.insert(*term, index);
                }
            }
            let applied = LogId { term: terms[5], index: 15 };
            for term in 0..5 {
                for index in 10..20 {
                    let at = |index: u64| terms.get(index as usize - 10).copied();
                    let expected = match at(index) {
                        Some(committed) if committed == term => CommitStatus::Committed,
                        Some(_) => CommitStatus::Lost,
                        None if terms.iter().any(|later| *later > term) => CommitStatus::Lost,
                        None => CommitStatus::Pending,
                    };
                    let status = history.commit_status(LogId { term, index }, Some(applied));
                    assert_eq!(status, expected, "{terms:?} {term}-{index}");
                }
                assert_eq!(
                    history.commit_status(LogId { term, index: 9 }, Some(applied)),
                    CommitStatus::Forgotten
                );
            }
        }
        assert_eq!(
            TermHistory::default().commit_status(LogId { term: 1, index: 1 }, None),
            CommitStatus::Pending
        );
    }
}
