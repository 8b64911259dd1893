//! The recent state hashes of this node, which other nodes compare with theirs.

use std::collections::{BTreeMap, VecDeque};

use super::state_hash::{Checkpoint, StateHash};
use crate::types::{AppliedState, LogId};

/// Checkpoints are taken at the multiples of this log index, so that nodes at different indexes have some in common.
const CHECKPOINT_INTERVAL: u64 = 1024;
/// With the interval above this bounds how far apart nodes may be and still be compared.
const CHECKPOINTS_MAX: usize = 64;

/// The checkpoints that other nodes may ask for. In memory: after a restart only the current hash is known.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    periodic: VecDeque<Checkpoint>,
    /// Those that were sent to other nodes, so that their findings can be checked after this node has moved on.
    shared: VecDeque<Checkpoint>,
    current: Option<Checkpoint>,
}

impl Checkpoints {
    /// Whether a checkpoint is taken after the entry at `index`.
    pub(crate) fn is_due(index: u64) -> bool {
        index.is_multiple_of(CHECKPOINT_INTERVAL)
    }

    /// For a state that was loaded, not reached by applying entries.
    pub(crate) fn new(applied: &AppliedState, hash: StateHash) -> Self {
        let version = applied.version;
        let current = applied.log_id.map(|LogId { index, .. }| Checkpoint { index, version, hash });
        Self { current, ..Self::default() }
    }

    pub(crate) fn advance(&mut self, periodic: &[Checkpoint], current: Checkpoint) {
        self.periodic.extend(periodic);
        drop_oldest(&mut self.periodic);
        self.current = Some(current);
    }

    /// Like [`Checkpoints::list`], but remembers the current checkpoint.
    pub(crate) fn share(&mut self) -> Vec<Checkpoint> {
        if let Some(current) = self.current {
            self.shared.retain(|checkpoint| checkpoint.index != current.index);
            self.shared.push_back(current);
            drop_oldest(&mut self.shared);
        }
        self.list()
    }

    /// In the order of their indexes, one for each.
    pub(crate) fn list(&self) -> Vec<Checkpoint> {
        let all = self.periodic.iter().chain(&self.shared).copied().chain(self.current);
        let by_index: BTreeMap<_, _> = all.map(|checkpoint| (checkpoint.index, checkpoint)).collect();
        by_index.into_values().collect()
    }
}

fn drop_oldest(checkpoints: &mut VecDeque<Checkpoint>) {
    let surplus = checkpoints.len().saturating_sub(CHECKPOINTS_MAX);
    checkpoints.drain(..surplus);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64, hash: u64) -> Checkpoint {
        Checkpoint { index, version: 1, hash: StateHash(hash) }
    }

    /// The latest checkpoints are kept, and the current state replaces a checkpoint at its index.
    #[test]
    fn periodic_checkpoints_are_bounded() {
        let mut checkpoints = Checkpoints::default();
        assert_eq!(checkpoints.list(), []);
        for i in 1..200 {
            checkpoints.advance(&[at(i * 1024, i)], at(i * 1024 + 7, 0));
        }
        let list = checkpoints.list();
        assert_eq!(list.len(), CHECKPOINTS_MAX + 1);
        assert_eq!((list[0], list[CHECKPOINTS_MAX]), (at(136 * 1024, 136), at(199 * 1024 + 7, 0)));
        checkpoints.advance(&[at(200 * 1024, 1)], at(200 * 1024, 2));
        let last_two = checkpoints.list()[CHECKPOINTS_MAX - 2..].to_vec();
        assert_eq!(last_two, [at(199 * 1024, 199), at(200 * 1024, 2)]);
    }

    /// A later checkpoint at the same index replaces a shared one.
    #[test]
    fn shared_checkpoints_are_remembered() {
        let mut checkpoints = Checkpoints::default();
        assert_eq!(checkpoints.share(), []);
        checkpoints.advance(&[], at(3, 3));
        assert_eq!(checkpoints.share(), [at(3, 3)]);
        checkpoints.advance(&[], at(3, 4));
        assert_eq!(checkpoints.share(), [at(3, 4)]);
        checkpoints.advance(&[], at(4, 5));
        checkpoints.advance(&[at(1024, 6)], at(1025, 7));
        assert_eq!(checkpoints.list(), [at(3, 4), at(1024, 6), at(1025, 7)]);
        for i in 1026..2000 {
            checkpoints.advance(&[], at(i, i));
            checkpoints.share();
        }
        assert_eq!(checkpoints.list().len(), 1 + CHECKPOINTS_MAX);
        assert_eq!(checkpoints.list()[0], at(1024, 6));
    }
}
