//! Decides which replicas differ, by the hashes over what they have applied.
//!
//! Replicas at the same log index have applied the same committed entries. If their hashes differ there, the memory, disk or
//! program of one of them is wrong. A majority of the voters decides which, and each node decides only about itself.
//! Invariant: a majority of the voters always stays, and its members agreed at some index.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use vaultdb_kv::version::UNSET;
use vaultdb_kv::{majority, NodeId};
use vaultdb_storage::{Checkpoint, StateHash};

use crate::api::{AgreementStatus, Divergence};

/// Checkpoints of one peer that are compared and kept: more than any node has.
const CHECKPOINTS_MAX: usize = 1_024;

/// The result of a comparison. All indexes are log indexes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Findings {
    /// The last index at which this node is one of a majority that agrees.
    pub agreed: Option<u64>,
    /// The first index at which a majority agrees on another state than this node's.
    pub minority: Option<u64>,
    /// Nodes that differ from the majority, this node included, and the first index at which they do.
    diverged: BTreeMap<NodeId, u64>,
    /// Nodes that differ from this node where no majority agrees, and the first index at which they do.
    undecided: BTreeMap<NodeId, u64>,
    /// Nodes that agree with this node, and the last index at which they do.
    equal: BTreeMap<NodeId, u64>,
}

/// Compares this node's checkpoints with those of `others`. Only nodes that have `answered` now count for a majority, and
/// each set of `voters` needs one.
pub fn compare(
    me: NodeId,
    own: &[Checkpoint],
    others: &BTreeMap<NodeId, Vec<Checkpoint>>,
    answered: &BTreeSet<NodeId>,
    voters: &[BTreeSet<NodeId>],
) -> Findings {
    let mut findings = Findings::default();
    let others: Vec<(NodeId, BTreeMap<u64, Checkpoint>)> = others
        .iter()
        .map(|(id, list)| (*id, list.iter().take(CHECKPOINTS_MAX).map(|c| (c.index, *c)).collect()))
        .collect();
    // Until a cluster of release 0.1.0 has a version, equal replicas can have different hashes.
    let mut own: Vec<&Checkpoint> = own.iter().filter(|checkpoint| checkpoint.version != UNSET).collect();
    own.sort_by_key(|checkpoint| checkpoint.index);
    let is_with_most = |ids: &BTreeSet<NodeId>| {
        let count = |id: &&NodeId| **id == me || answered.contains(id);
        is_majority(&ids.iter().filter(count).copied().collect(), voters)
    };
    for Checkpoint { index, version, hash } in own {
        let mut holders: BTreeMap<StateHash, BTreeSet<NodeId>> = BTreeMap::new();
        for (id, checkpoints) in &others {
            // Hashes of different versions say nothing about each other.
            if let Some(found) = checkpoints.get(index).filter(|found| found.version == *version) {
                holders.entry(found.hash).or_default().insert(*id);
            }
        }
        let same = holders.remove(hash).unwrap_or_default();
        findings.equal.extend(same.iter().map(|id| (*id, *index)));
        let with_me: BTreeSet<NodeId> = same.into_iter().chain([me]).collect();
        let differing = holders.values().flatten();
        if is_with_most(&with_me) {
            findings.agreed = Some(*index);
            first_seen(&mut findings.diverged, differing, *index);
        } else if holders.values().any(is_with_most) {
            findings.minority.get_or_insert(*index);
        } else {
            first_seen(&mut findings.undecided, differing, *index);
        }
    }
    findings
}

fn first_seen<'a>(seen: &mut BTreeMap<NodeId, u64>, ids: impl Iterator<Item = &'a NodeId>, index: u64) {
    for id in ids {
        seen.entry(*id).or_insert(index);
    }
}

fn is_majority(ids: &BTreeSet<NodeId>, voters: &[BTreeSet<NodeId>]) -> bool {
    !voters.is_empty()
        && voters.iter().all(|voters| ids.intersection(voters).count() >= majority(voters.len()))
}

/// The results of all comparisons so far.
#[derive(Debug, Default)]
pub struct ConsistencyCheck(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    compared_index: u64,
    /// By node: the index, and whether a majority disagrees with it.
    differing: BTreeMap<NodeId, (u64, bool)>,
    /// The last checkpoints that each member sent, even if it is gone. They count as long as this node has a checkpoint at
    /// the same index.
    received: BTreeMap<NodeId, Vec<Checkpoint>>,
}

impl ConsistencyCheck {
    /// Whether another node has a different state, and no majority confirms this one.
    pub fn is_in_doubt(&self) -> bool {
        self.0.lock().differing.values().any(|(_, is_minority)| !is_minority)
    }

    pub fn receive(&self, from: NodeId, mut checkpoints: Vec<Checkpoint>) {
        checkpoints.truncate(CHECKPOINTS_MAX);
        self.0.lock().received.insert(from, checkpoints);
    }

    pub fn take_received(&self) -> BTreeMap<NodeId, Vec<Checkpoint>> {
        std::mem::take(&mut self.0.lock().received)
    }

    /// Whatever was received since they were taken is newer and stays.
    pub fn put_back(&self, mut received: BTreeMap<NodeId, Vec<Checkpoint>>) {
        received.values_mut().for_each(|checkpoints| checkpoints.truncate(CHECKPOINTS_MAX));
        let known = &mut *self.0.lock();
        received.append(&mut known.received);
        known.received = received;
    }

    /// Adds findings and returns the new differences. Those of members that could not be compared now are kept.
    pub fn add(&self, findings: &Findings, is_member: impl Fn(NodeId) -> bool) -> Vec<(NodeId, u64, bool)> {
        let mut known = self.0.lock();
        known.compared_index = known.compared_index.max(findings.agreed.unwrap_or(0));
        let seen = [(&findings.undecided, false), (&findings.diverged, true)];
        let now: BTreeMap<NodeId, (u64, bool)> = seen
            .into_iter()
            .flat_map(|(found, decided)| found.iter().map(move |(id, index)| (*id, (*index, decided))))
            .collect();
        known.differing.retain(|id, (index, _)| {
            is_member(*id) && findings.equal.get(id).is_none_or(|equal| *equal < *index)
        });
        let mut new = Vec::new();
        for (id, (index, decided)) in now {
            let earlier = known.differing.get(&id);
            // The decision of a majority stays when that majority cannot be asked again.
            if earlier.is_none_or(|(_, before)| decided && !before) {
                known.differing.insert(id, (index, decided));
                new.push((id, index, decided));
            }
        }
        new
    }

    pub fn status(&self, name: impl Fn(NodeId) -> String) -> AgreementStatus {
        let known = self.0.lock();
        let differing = known.differing.iter();
        let diverged = differing.map(|(id, (index, decided))| Divergence {
            peer: name(*id),
            index: *index,
            is_minority: *decided,
        });
        AgreementStatus { compared_index: known.compared_index, diverged: diverged.collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = 1;

    fn at(index: u64, value: u64) -> Checkpoint {
        Checkpoint { index, version: 1, hash: StateHash(value) }
    }

    fn compared(own: &[Checkpoint], others: &[(NodeId, &[Checkpoint])], voters: &[&[NodeId]]) -> Findings {
        let answered: Vec<NodeId> = others.iter().map(|(id, _)| *id).collect();
        compared_with(&answered, own, others, voters)
    }

    fn compared_with(
        answered: &[NodeId],
        own: &[Checkpoint],
        others: &[(NodeId, &[Checkpoint])],
        voters: &[&[NodeId]],
    ) -> Findings {
        let others = others.iter().map(|(id, list)| (*id, list.to_vec())).collect();
        let voters: Vec<BTreeSet<NodeId>> = voters.iter().map(|set| set.iter().copied().collect()).collect();
        compare(ME, own, &others, &answered.iter().copied().collect(), &voters)
    }

    /// For all possible states of five voters: a node stops only if a majority disagrees with it, and never do so many stop
    /// that no majority is left. Absent voters agree with nobody.
    #[test]
    fn only_a_minority_stops() {
        let all: BTreeSet<NodeId> = (1..=5).collect();
        for code in 0..4u64.pow(5) {
            // The value 3 stands for a voter that does not answer.
            let value = |id: NodeId| code / 4u64.pow(id as u32 - 1) % 4;
            let votes = |wanted| all.iter().filter(|id| value(**id) == wanted).count();
            let mut stopping = 0;
            for me in all.iter().copied().filter(|id| value(*id) != 3) {
                let others = all.iter().copied().filter(|id| *id != me && value(*id) != 3);
                let others = others.map(|id| (id, vec![at(7, value(id))])).collect();
                let findings = compare(me, &[at(7, value(me))], &others, &all, std::slice::from_ref(&all));
                let majority = (0..3).find(|wanted| votes(*wanted) >= 3);
                assert_eq!(findings.minority.is_some(), majority.is_some_and(|wanted| wanted != value(me)));
                assert_eq!(findings.agreed.is_some(), majority == Some(value(me)));
                stopping += usize::from(findings.minority.is_some());
            }
            assert!(stopping <= 2, "{stopping} of five stop");
        }
    }

    /// Two voters can never decide which of them is wrong.
    #[test]
    fn small_clusters() {
        let pair = compared(&[at(7, 1)], &[(2, &[at(7, 2)])], &[&[1, 2]]);
        assert_eq!((pair.minority, pair.agreed, pair.undecided), (None, None, BTreeMap::from([(2, 7)])));
        let learner = compared(&[at(7, 1)], &[(2, &[at(7, 2)]), (3, &[at(7, 2)])], &[&[2, 3, 4]]);
        assert_eq!(learner.minority, Some(7), "a learner is compared as well");
    }

    /// During a change of the voters, majorities of the old and the new ones have to agree.
    #[test]
    fn joint_majorities() {
        let others: [(NodeId, &[Checkpoint]); 2] = [(2, &[at(7, 2)]), (3, &[at(7, 2)])];
        assert_eq!(compared(&[at(7, 1)], &others, &[&[1, 2, 3], &[1, 4, 5]]).minority, None);
        assert_eq!(compared(&[at(7, 1)], &others, &[&[1, 2, 3], &[2, 3, 4]]).minority, Some(7));
        assert_eq!(compared(&[at(7, 1)], &others, &[]).minority, None, "no membership is known yet");
    }

    #[test]
    fn hashes_of_different_versions_are_not_compared() {
        let other = [Checkpoint { version: 2, ..at(7, 2) }];
        let findings = compared(&[at(7, 1)], &[(2, &other), (3, &other)], &[&[1, 2, 3]]);
        assert_eq!(findings, Findings::default());
    }

    #[test]
    fn hashes_without_a_version_are_not_compared() {
        let [own, other] = [1, 2].map(|hash| [Checkpoint { version: UNSET, ..at(7, hash) }]);
        assert_eq!(compared(&own, &[(2, &other), (3, &other)], &[&[1, 2, 3]]), Findings::default());
    }

    /// Different indexes are not compared; of several indexes the first difference and
    /// the last agreement are reported.
    #[test]
    fn only_equal_indexes_are_compared() {
        let none = compared(&[at(7, 1)], &[(2, &[at(6, 2)]), (3, &[at(8, 9)])], &[&[1, 2, 3]]);
        assert_eq!(none, Findings::default());
        let own = [at(1, 1), at(2, 2), at(3, 3), at(4, 4)];
        let findings = compared(&own, &[(2, &own), (3, &[at(2, 2), at(3, 9), at(4, 9)])], &[&[1, 2, 3]]);
        assert_eq!((findings.agreed, findings.minority), (Some(4), None));
        assert_eq!(findings.diverged, BTreeMap::from([(3, 3)]));
    }

    /// The checkpoints of a member that is gone are still compared, but count for no majority.
    #[test]
    fn absent_members_are_compared_and_decide_nothing() {
        let (good, bad): (&[Checkpoint], &[Checkpoint]) = (&[at(7, 1)], &[at(7, 2)]);
        let gone = compared_with(&[2], good, &[(2, good), (3, bad)], &[&[1, 2, 3]]);
        assert_eq!((gone.agreed, gone.diverged), (Some(7), BTreeMap::from([(3, 7)])));
        let wrong = compared_with(&[2], bad, &[(2, good), (3, good)], &[&[1, 2, 3]]);
        assert_eq!((wrong.minority, wrong.undecided), (None, BTreeMap::from([(2, 7), (3, 7)])));
        let two = compared_with(&[3], good, &[(2, good), (3, bad)], &[&[1, 2, 3]]);
        assert_eq!((two.agreed, two.undecided), (None, BTreeMap::from([(3, 7)])));
    }

    /// Checkpoints that arrive during a comparison are not overwritten by older ones.
    #[test]
    fn the_latest_checkpoints_are_kept() {
        let agreement = ConsistencyCheck::default();
        agreement.receive(2, vec![at(7, 1)]);
        agreement.receive(3, vec![at(7, 1)]);
        let mut taken = agreement.take_received();
        assert_eq!(taken, BTreeMap::from([(2, vec![at(7, 1)]), (3, vec![at(7, 1)])]));
        agreement.receive(3, vec![at(7, 2)]);
        taken.insert(2, vec![at(8, 1); 2 * CHECKPOINTS_MAX]);
        agreement.put_back(taken);
        let expected = BTreeMap::from([(2, vec![at(8, 1); CHECKPOINTS_MAX]), (3, vec![at(7, 2)])]);
        assert_eq!(agreement.take_received(), expected);
    }

    /// Neither a majority that cannot be asked again nor agreement at an earlier index revokes a decision.
    #[test]
    fn a_decision_is_kept() {
        let agreement = ConsistencyCheck::default();
        let index_and_is_minority =
            || agreement.status(|id| format!("n{id}")).diverged.first().map(|d| (d.index, d.is_minority));
        let (own, other) = ([at(5, 1), at(7, 1)], [at(5, 1), at(7, 2)]);
        let open = compared(&own, &[(3, &other)], &[&[1, 2, 3]]);
        assert_eq!(agreement.add(&open, |_| true), [(3, 7, false)]);
        let decided = compared(&own, &[(2, &own), (3, &other)], &[&[1, 2, 3]]);
        assert_eq!(agreement.add(&decided, |_| true), [(3, 7, true)]);
        assert_eq!(agreement.add(&open, |_| true), []);
        assert_eq!(index_and_is_minority(), Some((7, true)));
        let beyond = compared(&[at(5, 1), at(8, 1)], &[(3, &other)], &[&[1, 2, 3]]);
        agreement.add(&beyond, |_| true);
        assert_eq!(index_and_is_minority(), Some((7, true)));
        let again = compared(&own, &[(3, &own)], &[&[1, 2, 3]]);
        agreement.add(&again, |_| true);
        assert_eq!(index_and_is_minority(), None);
    }

    /// A difference is reported once, and kept until the member agrees again or is removed.
    #[test]
    fn differences_are_kept_until_they_end() {
        let agreement = ConsistencyCheck::default();
        let status = || agreement.status(|id| format!("n{id}"));
        let differs = compared(&[at(7, 1)], &[(2, &[at(7, 1)]), (3, &[at(7, 2)])], &[&[1, 2, 3]]);
        assert_eq!(agreement.add(&differs, |_| true), [(3, 7, true)]);
        assert_eq!(agreement.add(&differs, |_| true), []);
        let expected = Divergence { peer: "n3".into(), index: 7, is_minority: true };
        let silent = compared(&[at(8, 1)], &[(2, &[at(8, 1)])], &[&[1, 2, 3]]);
        assert_eq!(agreement.add(&silent, |_| true), []);
        assert_eq!(status(), AgreementStatus { compared_index: 8, diverged: vec![expected] });
        let same = compared(&[at(9, 1)], &[(2, &[at(9, 1)]), (3, &[at(9, 1)])], &[&[1, 2, 3]]);
        agreement.add(&same, |_| true);
        assert_eq!(status().diverged, []);
        agreement.add(&differs, |_| true);
        agreement.add(&silent, |id| id != 3);
        assert_eq!(status().diverged, []);
    }
}
