//! Decides whether the leader stays, and who succeeds it. It reads no clock and sends nothing.
//!
//! Invariant: a leader steps down only for a voter that is fit to lead. Only if it cannot store entries or its network fails, any voter
//! that works will do. So a fault that all nodes share causes no election, and leadership does not circle among nodes with different faults.

use std::cmp::Reverse;

use vaultdb_kv::NodeId;

use super::fitness::Fault;
use crate::site::Rank;
use crate::transport::message::Health;

/// Another voter with which the leader is in contact.
#[derive(Debug, Clone, Copy)]
pub struct Voter {
    pub id: NodeId,
    pub rank: Rank,
    /// The last index up to which it has the leader's log.
    pub matched: u64,
    /// This is `None` unless the voter has reported recently.
    pub health: Option<Health>,
}

/// What a leader knows of itself and its voters. The default describes a leader without a fault.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    pub is_transferring: bool,
    /// Leadership has moved often, and this term is young.
    pub is_backing_off: bool,
    /// The leader has a fault, or is outranked.
    pub seeks_successor: bool,
    /// The log hangs, or the node has been paused for a while.
    pub cannot_store: bool,
    pub is_commit_stalled: bool,
    /// A follower has not called since the previous check.
    pub has_silent_follower: bool,
    /// What a probe has just found, with the voter that has passed it.
    pub finding: Option<Transfer>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    Stay,
    Probe(Vec<Probe>),
    Transfer(Transfer),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Probe {
    /// Tests whether large messages reach a majority.
    LargeMessages,
    /// Asks the followers to call the leader.
    CallBack,
    /// Asks the voters whether they are fit to lead.
    Offer,
    /// Looks for any voter that works.
    Replacement,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transfer {
    pub reason: Reason,
    pub to: NodeId,
}

/// The reasons why a leader steps down, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Unfit(Fault),
    LargeMessagesLost,
    Uncallable,
    Outranked,
}

impl Reason {
    pub fn describe(self) -> &'static str {
        match self {
            Self::Unfit(fault) => fault.describe(),
            Self::LargeMessagesLost => "its large messages do not reach a majority",
            Self::Uncallable => "most of its followers cannot call it",
            Self::Outranked => "another voter is preferred as the leader",
        }
    }
}

pub fn decide(facts: &Facts) -> Decision {
    // A second request would make the successor start its election anew.
    if facts.is_transferring {
        return Decision::Stay;
    }
    if let Some(transfer) = facts.finding.filter(|_| !facts.is_backing_off) {
        return Decision::Transfer(transfer);
    }

    let suspicions = [
        (Probe::LargeMessages, facts.is_commit_stalled),
        (Probe::CallBack, facts.has_silent_follower),
        (Probe::Offer, facts.seeks_successor),
        (Probe::Replacement, facts.cannot_store),
    ];
    let probes: Vec<Probe> =
        suspicions.into_iter().filter_map(|(probe, is_due)| is_due.then_some(probe)).collect();
    if probes.is_empty() {
        return Decision::Stay;
    }
    Decision::Probe(probes)
}

/// Returns the voters that have all committed entries, the most promising first. This order counts if none says that it is fit.
pub fn successors(voters: &[Voter], committed: u64) -> Vec<Voter> {
    // If no voter has all committed entries, those with the longest log count as up to date.
    let needed = voters.iter().map(|voter| voter.matched).max().unwrap_or(0).min(committed);
    let mut successors = voters.to_vec();
    successors.retain(|voter| voter.matched >= needed);
    successors.sort_unstable_by_key(|voter| {
        let has_alarm = voter.health.is_some_and(|health| health.alarms.is_full || health.alarms.is_corrupt);
        let applied = voter.health.map(|health| health.applied);
        (has_alarm, Reverse((voter.rank, applied, voter.matched, voter.id)))
    });
    successors
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Alarms;

    fn health(is_full: bool, applied: u64) -> Health {
        Health { alarms: Alarms { is_full, is_corrupt: false }, applied }
    }

    fn voter(id: NodeId) -> Voter {
        Voter { id, rank: Rank::Priority(0), matched: 10, health: Some(health(false, 10)) }
    }

    #[test]
    fn a_suspicion_is_probed_and_only_a_finding_moves_leadership() {
        assert_eq!(decide(&Facts::default()), Decision::Stay);
        let suspect = Facts {
            is_commit_stalled: true,
            has_silent_follower: true,
            seeks_successor: true,
            ..Facts::default()
        };
        let probes = Decision::Probe(vec![Probe::LargeMessages, Probe::CallBack, Probe::Offer]);
        assert_eq!(decide(&suspect), probes);
        let transfer = Transfer { reason: Reason::Outranked, to: 1 };
        let found = Facts { finding: Some(transfer), ..suspect };
        assert_eq!(decide(&found), Decision::Transfer(transfer));
        assert_eq!(decide(&Facts { is_backing_off: true, ..found.clone() }), probes);
        assert_eq!(decide(&Facts { is_transferring: true, ..found }), Decision::Stay);
    }

    #[test]
    fn rank_decides_among_the_voters_that_are_up_to_date() {
        let ordered = |voters: &[(Rank, u64)]| {
            let described = |(id, &(rank, matched))| Voter { rank, matched, ..voter(id) };
            let voters: Vec<Voter> = (1..).zip(voters).map(described).collect();
            Vec::from_iter(successors(&voters, 2_000).iter().map(|voter| voter.id))
        };
        let (tiebreaker, low, high) = (Rank::Tiebreaker, Rank::Priority(0), Rank::Priority(1));
        assert_eq!(ordered(&[(tiebreaker, 2_009), (low, 2_005), (high, 2_000)]), [3, 2, 1]);
        assert_eq!(ordered(&[(tiebreaker, 2_000), (low, 1_999), (high, 900)]), [1]);
        assert_eq!(ordered(&[(low, 2_000), (low, 2_001)]), [2, 1]);
        assert_eq!(ordered(&[(low, 7), (high, 6)]), [1]);
    }

    #[test]
    fn a_tiebreaker_with_space_goes_before_a_full_voter() {
        let voters = [
            Voter { health: Some(health(true, 10)), ..voter(1) },
            Voter { rank: Rank::Tiebreaker, ..voter(2) },
        ];
        assert_eq!(successors(&voters, 10)[0].id, 2);
    }
}
