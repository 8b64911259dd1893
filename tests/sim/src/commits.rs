//! Collects the committed log entries of the cluster, with the true times of their steps.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use vaultdb_consensus::LogPayload;
use vaultdb_storage::{LogId, Op};

pub struct Commit {
    pub id: LogId,
    pub op: Op,
    /// When the leader appended it.
    pub appended_ns: u64,
    /// When the first node considered it committed.
    pub committed_ns: u64,
}

struct Appended {
    before: Option<LogId>,
    op: Op,
    at_ns: u64,
}

#[derive(Default)]
struct Entries {
    /// In any log, and not committed.
    open: BTreeMap<LogId, Appended>,
    last: Option<LogId>,
    untaken: Vec<Commit>,
}

/// Shared by all nodes of a run.
#[derive(Default)]
pub struct Commits(Mutex<Entries>);

impl Commits {
    /// `before`: the previous entry in the log.
    pub fn appended(&self, before: Option<LogId>, id: LogId, payload: &LogPayload, at_ns: u64) {
        let op = match payload {
            LogPayload::Command(command) => Op::Command(command.inner.clone()),
            LogPayload::Blank | LogPayload::Membership(_) => Op::Blank,
        };
        let mut entries = self.0.lock();
        if entries.last.is_none_or(|last| last.index < id.index) {
            entries.open.entry(id).or_insert(Appended { before, op, at_ns });
        }
    }

    /// This entry is committed, and so are all before it.
    pub fn committed(&self, id: LogId, committed_ns: u64) {
        let entries = &mut *self.0.lock();
        let (first, mut next) = (entries.untaken.len(), Some(id));
        while let Some((id, Appended { before, op, at_ns })) =
            next.and_then(|id| entries.open.remove_entry(&id))
        {
            entries.untaken.push(Commit { id, op, appended_ns: at_ns, committed_ns });
            next = before;
        }
        entries.untaken[first..].reverse();
        entries.last = entries.last.max(Some(id));
    }

    /// The entries that were committed since the last call, in order.
    pub fn take(&self) -> Vec<Commit> {
        std::mem::take(&mut self.0.lock().untaken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_entries_that_lead_to_a_committed_one_are_taken_once() {
        let (commits, id) = (Commits::default(), |term, index| LogId { term, index });
        let append = |before, id| commits.appended(before, id, &LogPayload::Blank, 0);
        append(None, id(1, 0));
        append(Some(id(1, 0)), id(1, 1));
        append(Some(id(1, 0)), id(2, 1));
        commits.committed(id(2, 1), 5);
        assert_eq!(Vec::from_iter(commits.take().iter().map(|commit| commit.id)), [id(1, 0), id(2, 1)]);

        append(None, id(1, 0));
        commits.committed(id(1, 0), 6);
        assert!(commits.take().is_empty(), "a follower has caught up");
    }
}
