//! The invariants of Raft over the logs of all nodes (Ongaro and Ousterhout 2014, figure 3), checked at every change of a log.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use vaultdb_kv::NodeId;
use vaultdb_storage::{Checkpoint, LogId, StateHash, Vote};

/// A hash of the content, and the previous entry.
type Entry = (u64, Option<LogId>);

#[derive(Default)]
struct Facts {
    /// By term.
    leaders: BTreeMap<u64, NodeId>,
    /// The last durable vote of each node.
    votes: BTreeMap<NodeId, Vote>,
    entries: BTreeMap<LogId, Entry>,
    /// The terms of committed entries, by index.
    committed: BTreeMap<u64, u64>,
    /// The hash over the state after an entry, by index.
    states: BTreeMap<u64, StateHash>,
}

/// Shared by all nodes of a run.
#[derive(Default)]
pub struct Invariants(Mutex<Facts>);

impl Invariants {
    /// Number of terms with a leader.
    pub fn terms(&self) -> usize {
        self.0.lock().leaders.len()
    }

    /// The last term with a leader.
    pub fn last_term(&self) -> u64 {
        self.0.lock().leaders.last_key_value().map_or(0, |(term, _)| *term)
    }

    /// The first leader of a later term.
    pub fn leader_after(&self, term: u64) -> Option<NodeId> {
        self.0.lock().leaders.range(term + 1..).next().map(|(_, leader)| *leader)
    }

    /// A node begins to save a vote.
    pub fn voting(&self, node: NodeId, vote: Vote) -> Result<(), String> {
        let mut facts = self.0.lock();
        if let Some(before) = facts.votes.get(&node).filter(|before| !may_follow(**before, vote)) {
            return Err(format!("node {node} changes its vote from {before:?} to {vote:?}"));
        }
        if vote.committed {
            let leader = *facts.leaders.entry(vote.term).or_insert(vote.node_id);
            if leader != vote.node_id {
                return Err(format!("term {} has two leaders, {leader} and {}", vote.term, vote.node_id));
            }
        }
        Ok(())
    }

    /// A vote is durable, so other nodes may rely on it.
    pub fn voted(&self, node: NodeId, vote: Vote) {
        self.0.lock().votes.insert(node, vote);
    }

    /// A node starts and reads this vote from its log.
    pub fn restarted(&self, node: NodeId, vote: Option<Vote>) -> Result<(), String> {
        let Some(durable) = self.0.lock().votes.get(&node).copied() else { return Ok(()) };
        ensure(vote.is_some_and(|vote| may_follow(durable, vote)), || {
            format!("node {node} restarts with the vote {vote:?}, but {durable:?} was durable")
        })
    }

    /// `before`: the previous entry in the log of the node.
    pub fn appended(
        &self,
        node: NodeId,
        before: Option<LogId>,
        id: LogId,
        content: u64,
    ) -> Result<(), String> {
        let mut facts = self.0.lock();
        let known = *facts.entries.entry(id).or_insert((content, before));
        if known != (content, before) {
            return Err(format!(
                "node {node} appends another entry {id:?} behind {before:?}: known is {known:?}"
            ));
        }
        match facts.committed.get(&id.index) {
            // A deposed leader may still append. A later one has all committed entries.
            Some(term) if *term < id.term => {
                Err(format!("node {node} appends {id:?}, but that index was committed in term {term}"))
            }
            _ => Ok(()),
        }
    }

    /// `last`: the last entry that the node keeps. `committed`: the last one that it knows to be committed.
    pub fn truncated(
        &self,
        node: NodeId,
        last: Option<LogId>,
        committed: Option<LogId>,
    ) -> Result<(), String> {
        ensure(last >= committed, || {
            format!("node {node} removes entries behind {last:?}, but {committed:?} is committed")
        })
    }

    /// A node considers this entry committed.
    pub fn committed(&self, node: NodeId, id: LogId) -> Result<(), String> {
        let term = *self.0.lock().committed.entry(id.index).or_insert(id.term);
        ensure(term == id.term, || {
            format!("node {node} commits {id:?}, but another node did so in term {term}")
        })
    }

    /// A node has applied all entries up to this one.
    pub fn applied(&self, node: NodeId, id: LogId) -> Result<(), String> {
        match self.0.lock().committed.last_key_value() {
            Some((last, _)) if id.index <= *last => Ok(()),
            last => Err(format!("node {node} has applied {id:?}, but the last committed entry is {last:?}")),
        }
    }

    /// What the state of a node was after an entry.
    pub fn state(&self, node: NodeId, Checkpoint { index, hash, .. }: Checkpoint) -> Result<(), String> {
        let known = *self.0.lock().states.entry(index).or_insert(hash);
        match known == hash {
            true => Ok(()),
            false => Err(format!("after entry {index} the state of node {node} differs from another node's")),
        }
    }
}

fn ensure(holds: bool, violation: impl FnOnce() -> String) -> Result<(), String> {
    holds.then_some(()).ok_or_else(violation)
}

/// A node votes once in a term. After that it may only learn who was elected.
fn may_follow(before: Vote, next: Vote) -> bool {
    next == before
        || next.term > before.term
        || next.term == before.term && next.committed && !before.committed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId { term, index }
    }

    #[test]
    fn violations_are_detected() {
        let invariants = Invariants::default();
        let vote = |term, node_id, committed| Vote { term, node_id, committed };
        assert!(invariants.voting(1, vote(2, 1, true)).is_ok());
        assert!(invariants.voting(2, vote(2, 1, true)).is_ok());
        assert!(invariants.voting(3, vote(2, 3, true)).is_err(), "two leaders");
        invariants.voted(1, vote(2, 1, true));
        assert!(invariants.voting(1, vote(1, 3, false)).is_err(), "a vote is taken back");
        assert!(
            invariants.restarted(1, None).is_err() && invariants.restarted(1, Some(vote(2, 1, true))).is_ok()
        );

        assert!(invariants.appended(1, None, id(2, 0), 7).is_ok());
        assert!(invariants.appended(2, None, id(2, 0), 8).is_err(), "another content");
        assert!(invariants.appended(2, Some(id(1, 0)), id(2, 0), 7).is_err(), "another place");
        assert!(invariants.committed(1, id(2, 0)).is_ok() && invariants.committed(2, id(3, 0)).is_err());
        assert!(invariants.appended(2, None, id(3, 0), 9).is_err(), "a committed entry is replaced");
        assert!(invariants.appended(2, None, id(1, 0), 9).is_ok(), "by a leader that was deposed");
        assert!(
            invariants.truncated(1, None, Some(id(2, 0))).is_err()
                && invariants.truncated(1, None, None).is_ok()
        );

        let (state, other) = (StateHash(1), StateHash(2));
        let after = |hash| Checkpoint { index: 0, version: 1, hash };
        assert!(invariants.state(1, after(state)).is_ok() && invariants.state(2, after(other)).is_err());
        assert!(invariants.applied(1, id(2, 0)).is_ok() && invariants.applied(1, id(2, 1)).is_err());
    }
}
