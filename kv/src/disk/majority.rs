//! Decides from the plans of the voters what the cluster can afford. It reads no clock and sends nothing.
//!
//! Invariants: an admitted write fits on a majority, so it never blocks the deletes after it. A minority that is short of space neither
//! stops a write nor shortens the history.

use serde::{Deserialize, Serialize};

use super::plan::DiskPlan;
use crate::majority;

/// The part of its plan that a voter tells the leader. [`DiskPlan`] describes the fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceReport {
    pub free_bytes: u64,
    pub open_at_bytes: u64,
    pub value_bytes: u64,
    pub delete_bytes: u64,
    pub history_bytes: u64,
}

impl From<DiskPlan> for SpaceReport {
    fn from(plan: DiskPlan) -> Self {
        let DiskPlan { free_bytes, open_at_bytes, value_bytes, delete_bytes, history_bytes, .. } = plan;
        Self { free_bytes, open_at_bytes, value_bytes, delete_bytes, history_bytes }
    }
}

/// A voter that has reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Voter {
    pub report: SpaceReport,
    /// The cost of the admitted writes that the report may not include. It is `u64::MAX` if that is unknown.
    pub in_flight_bytes: u64,
}

/// What a leader knows of the space of its voters.
#[derive(Debug, Clone, Copy)]
pub struct Voters<'a> {
    /// The voters that have reported, including the leader.
    pub reported: &'a [Voter],
    /// The number of all voters, including those that do not respond.
    pub count: usize,
}

/// A voter without which a write has no majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Obstacle {
    /// Its position in [`Voters::reported`].
    pub voter: usize,
    /// The free space at which it would take the write.
    pub needed_bytes: u64,
}

impl Voters<'_> {
    /// Returns whether a majority has reported. Until then, a write can be neither admitted nor refused.
    pub fn have_majority(&self) -> bool {
        self.reported.len() >= majority(self.count)
    }

    /// Returns whether even the smallest value must be refused.
    pub fn refuse_all_values(&self) -> bool {
        self.refuse_values(1).is_some()
    }

    /// Returns why values of this cost must be refused.
    pub fn refuse_values(&self, cost_bytes: u64) -> Option<Obstacle> {
        let obstacle = self.obstacle(|voter| cost_bytes.saturating_sub(voter.report.value_bytes))?;
        let open_at_bytes = self.reported[obstacle.voter].report.open_at_bytes;
        Some(Obstacle { needed_bytes: obstacle.needed_bytes.max(open_at_bytes), ..obstacle })
    }

    /// Returns whether values of this cost fit beside those in flight. If they only fit alone, they wait for newer reports.
    pub fn fit_beside_those_in_flight(&self, cost_bytes: u64) -> bool {
        self.fit_into(cost_bytes, |report| report.value_bytes)
    }

    /// Like [`Voters::fit_beside_those_in_flight`], for entries that may take all the space that deletes may.
    pub fn store_beside_those_in_flight(&self, cost_bytes: u64) -> bool {
        self.fit_into(cost_bytes, |report| report.delete_bytes)
    }

    fn fit_into(&self, cost_bytes: u64, share: fn(&SpaceReport) -> u64) -> bool {
        let missing = |voter: &Voter| {
            cost_bytes.saturating_add(voter.in_flight_bytes).saturating_sub(share(&voter.report))
        };
        self.obstacle(missing).is_none()
    }

    /// Returns why deletes of this cost must be refused.
    pub fn refuse_deletes(&self, cost_bytes: u64) -> Option<Obstacle> {
        self.obstacle(|voter| cost_bytes.saturating_sub(voter.report.delete_bytes))
    }

    /// Returns the size of the history. It is only as small as a whole majority needs, so a silent voter counts as one with space.
    pub fn history_bytes(&self) -> u64 {
        let mut shares = Vec::from_iter(self.reported.iter().map(|voter| voter.report.history_bytes));
        shares.sort_unstable();
        shares.get(majority(self.count) - 1).copied().unwrap_or(u64::MAX)
    }

    /// Returns the first voter that misses space, unless enough others miss none.
    fn obstacle(&self, missing_bytes: impl Fn(&Voter) -> u64) -> Option<Obstacle> {
        if self.reported.iter().filter(|voter| missing_bytes(voter) == 0).count() >= majority(self.count) {
            return None;
        }
        let (position, voter) =
            self.reported.iter().enumerate().find(|(_, voter)| missing_bytes(voter) > 0)?;
        let needed_bytes = voter.report.free_bytes.saturating_add(missing_bytes(voter));
        Some(Obstacle { voter: position, needed_bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each share of this voter has the given size.
    fn voter(bytes: u64) -> Voter {
        let report = SpaceReport {
            free_bytes: 50,
            open_at_bytes: 100,
            value_bytes: bytes,
            delete_bytes: bytes,
            history_bytes: bytes,
        };
        Voter { report, in_flight_bytes: 0 }
    }

    #[test]
    fn a_voter_without_space_counts_only_if_the_majority_needs_it() {
        let obstacle = |count, shares: &[u64]| {
            let reported = Vec::from_iter(shares.iter().copied().map(voter));
            Voters { reported: &reported, count }.refuse_values(10).map(|obstacle| obstacle.voter)
        };
        assert_eq!(obstacle(3, &[10, 0, 10]), None);
        assert_eq!(obstacle(3, &[0, 10, 10]), None, "the leader is only one of the voters");
        assert_eq!(obstacle(3, &[10, 9, 0]), Some(1));
        assert_eq!(obstacle(3, &[10, 0]), Some(1), "the third one is down");
        assert!(!Voters { reported: &[voter(10)], count: 3 }.have_majority());
        assert_eq!(obstacle(4, &[10, 10, 0, 0]), Some(2));
        assert_eq!(obstacle(1, &[0]), Some(0));
    }

    #[test]
    fn a_refusal_names_the_free_space_that_would_end_it() {
        let voters = Voters { reported: &[voter(5)], count: 1 };
        let needed = |obstacle: Option<Obstacle>| obstacle.map(|obstacle| obstacle.needed_bytes);
        assert_eq!([6, 205].map(|cost| needed(voters.refuse_values(cost))), [Some(100), Some(250)]);
        assert_eq!([5, 6].map(|cost| needed(voters.refuse_deletes(cost))), [None, Some(51)]);
    }

    #[test]
    fn writes_in_flight_delay_a_value_but_do_not_refuse_it() {
        let behind = Voter { in_flight_bytes: 7, ..voter(10) };
        let voters = Voters { reported: &[voter(1_000), behind, behind], count: 3 };
        assert!(voters.fit_beside_those_in_flight(3) && !voters.fit_beside_those_in_flight(4));
        assert_eq!(voters.refuse_values(4), None);
    }

    #[test]
    fn the_history_shrinks_only_for_a_whole_majority() {
        let history = |count, shares: &[u64]| {
            let reported = Vec::from_iter(shares.iter().copied().map(voter));
            Voters { reported: &reported, count }.history_bytes()
        };
        assert_eq!(history(3, &[2, 90, 80]), 80);
        assert_eq!(history(3, &[90, 2, 3]), 3);
        assert_eq!(history(3, &[2, 90]), 90);
        assert_eq!(history(3, &[2]), u64::MAX);
        assert_eq!(history(4, &[2, 2, 80, 90]), 80);
    }
}
