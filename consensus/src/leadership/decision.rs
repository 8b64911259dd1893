//! Decides whether the leader stays, and who succeeds it. It reads no clock and sends nothing.
//!
//! Invariant: leadership moves only to a voter that is free of the leader's fault. So a fault that all nodes share causes no
//! election, and leadership does not move back and forth.

use std::cmp::Reverse;
use std::time::Duration;

use vaultdb_kv::{majority, NodeId};

use crate::site::Rank;
use crate::transport::message::Health;

/// A voter that is receiving entries and lacks no more than these catches up during a transfer.
const LAG_ENTRIES_MAX: u64 = 1_024;
/// How much faster the disk of a successor must be than one that has stalled.
const SPEEDUP_MIN: u32 = 2;

/// Another voter with which the leader is in contact.
#[derive(Debug, Clone, Copy)]
pub struct Voter {
    pub id: NodeId,
    pub rank: Rank,
    /// The last index up to which it has the leader's log.
    pub matched: u64,
    /// It has stored entries within the last heartbeat interval.
    pub is_receiving: bool,
    /// How long ago it last stored entries, and how long that took.
    pub last_append: Option<(Duration, Duration)>,
    /// `None` unless it has reported recently.
    pub health: Option<Health>,
}

/// What a leader knows of itself and its voters. The default describes a leader without a fault.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    pub voters: Vec<Voter>,
    pub committed: u64,
    pub is_transferring: bool,
    /// For how long the log has made nothing durable, if that is too long.
    pub log_stalled_for: Option<Duration>,
    /// If applying has stalled, the commit index when that began.
    pub apply_stalled_at: Option<u64>,
    /// If the disk takes no new values, the applied index of a moment ago.
    pub disk_full_at: Option<u64>,
    pub is_commit_stalled: bool,
    /// A follower has not called since the previous check.
    pub has_silent_follower: bool,
    /// A voter has a higher rank, and no operator has chosen this leader.
    pub is_outranked: bool,
    pub is_health_due: bool,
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
    /// Asks the voters for their status.
    Health,
    /// Tests whether large messages reach a majority.
    LargeMessages,
    /// Asks the followers to call the leader.
    CallBack,
    /// Asks the voters of higher rank whether they could lead.
    Offer,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transfer {
    pub reason: Reason,
    pub to: NodeId,
}

/// Why a leader steps down, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    LogStalled,
    LargeMessagesLost,
    Uncallable,
    ApplyStalled,
    DiskFull,
    Outranked,
}

impl Reason {
    pub fn describe(self) -> &'static str {
        match self {
            Self::LogStalled => "the disk of its Raft log has stalled",
            Self::LargeMessagesLost => "its large messages do not reach a majority",
            Self::Uncallable => "most of its followers cannot call it",
            Self::ApplyStalled => "applying entries has stalled",
            Self::DiskFull => "its disk is nearly full",
            Self::Outranked => "another voter is preferred as the leader",
        }
    }
}

pub fn decide(facts: &Facts) -> Decision {
    // A second request would make the successor start its election anew.
    if facts.is_transferring {
        return Decision::Stay;
    }

    // The most urgent reason wins. Of several voters that remedy it, the first is the best.
    let successors = successors(&facts.voters, facts.committed);
    let remedies = successors
        .iter()
        .filter_map(|voter| Some(Transfer { reason: remedied_fault(facts, voter)?, to: voter.id }));
    if let Some(transfer) = remedies.chain(facts.finding).min_by_key(|transfer| transfer.reason) {
        return Decision::Transfer(transfer);
    }

    let seeks_healthy_voter = facts.apply_stalled_at.is_some() || facts.disk_full_at.is_some();
    let suspicions = [
        (Probe::Health, facts.is_health_due || seeks_healthy_voter),
        (Probe::LargeMessages, facts.is_commit_stalled),
        (Probe::CallBack, facts.has_silent_follower),
        (Probe::Offer, facts.is_outranked),
    ];
    let probes: Vec<Probe> =
        suspicions.into_iter().filter_map(|(probe, is_due)| is_due.then_some(probe)).collect();
    if probes.is_empty() {
        return Decision::Stay;
    }
    Decision::Probe(probes)
}

/// The most urgent fault of the leader's storage that this voter does not share.
fn remedied_fault(facts: &Facts, voter: &Voter) -> Option<Reason> {
    // Its disk has worked while the leader's stood still, and needed much less time.
    if let (Some(stalled), Some((ago, took))) = (facts.log_stalled_for, voter.last_append) {
        if ago < stalled && took * SPEEDUP_MIN < stalled {
            return Some(Reason::LogStalled);
        }
    }
    let Health { alarms, applied } = voter.health.filter(|health| !health.alarms.is_corrupt)?;
    // A voter that has applied less may be busy with the same slow entry.
    if facts.apply_stalled_at.is_some_and(|index| applied >= index) {
        return Some(Reason::ApplyStalled);
    }
    facts.disk_full_at.is_some_and(|index| applied >= index && !alarms.is_full).then_some(Reason::DiskFull)
}

/// The voters that are up to date, the best first: those without an alarm, then by rank, then by the length of their logs.
pub fn successors(voters: &[Voter], committed: u64) -> Vec<Voter> {
    // If no voter has all committed entries, those with the longest log count as up to date.
    let needed = voters.iter().map(|voter| voter.matched).max().unwrap_or(0).min(committed);
    let mut successors = voters.to_vec();
    successors.retain(|voter| voter.matched + if voter.is_receiving { LAG_ENTRIES_MAX } else { 0 } >= needed);
    successors.sort_unstable_by_key(|voter| {
        let has_alarm = voter.health.is_some_and(|health| health.alarms.is_full || health.alarms.is_corrupt);
        (has_alarm, Reverse((voter.rank, voter.matched, voter.id)))
    });
    successors
}

/// A voter without space, if the leader and those that have space are no majority. The leader then refuses new values. They would
/// stay in its log, and no delete after them could be committed.
pub fn blocking_full_voter(voter_count: usize, others: &[(NodeId, Health)]) -> Option<NodeId> {
    let with_space = 1 + others.iter().filter(|(_, health)| !health.alarms.is_full).count();
    if with_space >= majority(voter_count) {
        return None;
    }
    others.iter().find(|(_, health)| health.alarms.is_full).map(|(id, _)| *id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Alarms;

    const SECOND: Duration = Duration::from_secs(1);

    fn health(is_full: bool, applied: u64) -> Health {
        Health { alarms: Alarms { is_full, is_corrupt: false }, applied }
    }

    fn voter(id: NodeId) -> Voter {
        let (last_append, health) = (Some((SECOND, SECOND)), Some(health(false, 10)));
        Voter { id, rank: Rank::Priority(0), matched: 10, is_receiving: false, last_append, health }
    }

    fn transfer(facts: &Facts) -> Option<Transfer> {
        let Decision::Transfer(transfer) = decide(facts) else { return None };
        Some(transfer)
    }

    /// Each of the three lowest bits stands for a fault of the storage.
    fn leader_with(faults: u8, voters: Vec<Voter>) -> Facts {
        Facts {
            log_stalled_for: (faults & 1 != 0).then_some(10 * SECOND),
            apply_stalled_at: (faults & 2 != 0).then_some(10),
            disk_full_at: (faults & 4 != 0).then_some(9),
            voters,
            ..Facts::default()
        }
    }

    fn voter_with(id: NodeId, faults: u8) -> Voter {
        let took = if faults & 1 != 0 { 9 * SECOND } else { SECOND };
        let health = health(faults & 4 != 0, if faults & 2 != 0 { 9 } else { 10 });
        Voter { last_append: Some((SECOND, took)), health: Some(health), ..voter(id) }
    }

    #[test]
    fn the_most_urgent_fault_that_a_voter_does_not_share_moves_leadership_to_it() {
        let reasons = [Reason::LogStalled, Reason::ApplyStalled, Reason::DiskFull];
        for case in 0..512_u16 {
            let faults = [0, 3, 6].map(|shift| u8::try_from((case >> shift) & 7).expect("three bits"));
            let facts = leader_with(faults[0], vec![voter_with(1, faults[1]), voter_with(2, faults[2])]);
            let urgent = (faults[0] & !(faults[1] & faults[2])).trailing_zeros() as usize;
            let found = transfer(&facts);
            assert_eq!(found.map(|found| found.reason), reasons.get(urgent).copied(), "{faults:?}");
            assert!(found.is_none_or(|found| faults[found.to as usize] & (1 << urgent) == 0), "{faults:?}");
            assert_eq!(decide(&Facts { is_transferring: true, ..facts }), Decision::Stay);
        }
    }

    #[test]
    fn a_voter_that_is_silent_or_behind_remedies_nothing() {
        let silent = Voter { last_append: Some((11 * SECOND, SECOND)), health: None, ..voter(1) };
        let behind = Voter { last_append: None, health: Some(health(false, 8)), ..voter(2) };
        assert_eq!(decide(&leader_with(7, vec![silent, behind])), Decision::Probe(vec![Probe::Health]));
    }

    #[test]
    fn a_suspicion_is_probed_and_only_a_finding_moves_leadership() {
        let sound = leader_with(0, vec![voter(1), voter(2)]);
        assert_eq!(decide(&sound), Decision::Stay);
        let suspect =
            Facts { is_commit_stalled: true, has_silent_follower: true, is_outranked: true, ..sound };
        assert_eq!(
            decide(&suspect),
            Decision::Probe(vec![Probe::LargeMessages, Probe::CallBack, Probe::Offer])
        );
        let finding = Some(Transfer { reason: Reason::Outranked, to: 1 });
        let outranked = Facts { finding, ..suspect };
        assert_eq!(transfer(&outranked), finding);
        let full = Facts { disk_full_at: Some(9), ..outranked };
        assert_eq!(transfer(&full), Some(Transfer { reason: Reason::DiskFull, to: 2 }));
    }

    #[test]
    fn rank_decides_among_the_voters_that_are_up_to_date() {
        let ordered = |voters: &[(Rank, u64, bool)]| {
            let described =
                |(id, &(rank, matched, is_receiving))| Voter { rank, matched, is_receiving, ..voter(id) };
            let voters: Vec<Voter> = (1..).zip(voters).map(described).collect();
            Vec::from_iter(successors(&voters, 2_000).iter().map(|voter| voter.id))
        };
        let (tiebreaker, low, high) = (Rank::Tiebreaker, Rank::Priority(0), Rank::Priority(1));
        assert_eq!(
            ordered(&[(tiebreaker, 2_009, true), (low, 2_005, false), (high, 1_990, true)]),
            [3, 2, 1]
        );
        assert_eq!(ordered(&[(tiebreaker, 2_000, false), (low, 1_999, false), (high, 900, true)]), [1]);
        assert_eq!(ordered(&[(low, 2_000, false), (low, 2_001, false)]), [2, 1]);
        assert_eq!(ordered(&[(low, 7, false), (high, 6, false)]), [1]);
    }

    #[test]
    fn a_tiebreaker_with_space_goes_before_a_full_voter() {
        let voters = [voter_with(1, 4), Voter { rank: Rank::Tiebreaker, ..voter(2) }];
        assert_eq!(successors(&voters, 10)[0].id, 2);
    }

    #[test]
    fn a_full_voter_counts_only_if_the_majority_needs_it() {
        let (full, free) = (health(true, 0), health(false, 0));
        assert_eq!(blocking_full_voter(3, &[(1, full), (2, free)]), None);
        assert_eq!(blocking_full_voter(3, &[(1, full), (2, full)]), Some(1));
        assert_eq!(blocking_full_voter(3, &[(2, full)]), Some(2), "the other one is down");
        assert_eq!(blocking_full_voter(3, &[]), None, "space is not what is missing");
        assert_eq!(blocking_full_voter(4, &[(1, free), (2, full), (3, full)]), Some(2));
    }
}
