//! Chooses a successor from the responses to a leader's offers. All times count from the start of the term.
//!
//! Invariant: a voter is chosen only after it has been fit for a while during which the leader had a reason to leave. A fault that
//! all nodes share begins and ends at slightly different times on each, so one response proves nothing.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use vaultdb_kv::NodeId;

use super::decision::{Reason, Transfer};
use crate::site::Rank;

#[derive(Debug, Default)]
pub struct Probation {
    reason_since: BTreeMap<Reason, Duration>,
    fit_since: BTreeMap<NodeId, Duration>,
}

impl Probation {
    /// Records all reasons for which the leader now seeks a successor, and since when each has lasted.
    pub fn note_reasons(&mut self, reasons: &[Reason], now: Duration) {
        let since = |reason: &Reason| (*reason, *self.reason_since.get(reason).unwrap_or(&now));
        self.reason_since = reasons.iter().map(since).collect();
    }

    /// Chooses a successor from `fit`, the voters that have accepted the offer made at `asked`.
    ///
    /// The best of them is chosen once it has been fit for the `length` that a reason needs. The others are never chosen, even if they have
    /// waited longer, because leadership would then move twice.
    pub fn choose(
        &mut self,
        own: Rank,
        fit: &[(NodeId, Rank)],
        asked: Duration,
        length: impl Fn(Reason) -> Duration,
    ) -> Option<Transfer> {
        let since = |id: NodeId| *self.fit_since.get(&id).unwrap_or(&asked);
        self.fit_since = fit.iter().map(|(id, _)| (*id, since(*id))).collect();
        let (to, rank) = *fit.iter().max_by_key(|(id, rank)| (*rank, Reverse(self.fit_since[id])))?;

        let mut remedied =
            self.reason_since.iter().filter(|(reason, _)| **reason != Reason::Outranked || rank > own);
        let (reason, _) =
            remedied.find(|(reason, since)| asked >= self.fit_since[&to].max(**since) + length(**reason))?;
        Some(Transfer { reason: *reason, to })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leadership::decision::{decide, Decision, Facts};
    use crate::leadership::fitness::Fault;

    const SECOND: Duration = Duration::from_secs(1);
    const LOW: Rank = Rank::Priority(0);
    const STALLED: Reason = Reason::Unfit(Fault::LogStalled);
    const FULL: Reason = Reason::Unfit(Fault::DiskTight);

    fn offer(
        probation: &mut Probation,
        second: u32,
        reasons: &[Reason],
        fit: &[(NodeId, Rank)],
    ) -> Option<Transfer> {
        probation.note_reasons(reasons, second * SECOND);
        probation.choose(LOW, fit, second * SECOND, |_| 10 * SECOND)
    }

    #[test]
    fn the_best_voter_is_chosen_after_it_was_fit_without_interruption() {
        let mut probation = Probation::default();
        let both = &[(1, Rank::Priority(2)), (2, Rank::Priority(1))][..];
        let lesser = &both[1..];
        for (second, fit, chosen) in [
            (0, both, None),
            (9, lesser, None),
            (10, both, None),
            (19, both, None),
            (20, both, Some(1)),
            (21, lesser, Some(2)),
            (22, &[], None),
            (23, lesser, None),
        ] {
            let transfer = offer(&mut probation, second, &[Reason::Outranked], fit);
            assert_eq!(transfer.map(|transfer| transfer.to), chosen, "second {second}");
        }
    }

    #[test]
    fn each_reason_must_last_by_itself() {
        let mut probation = Probation::default();
        for (second, reasons, found) in [
            (0, &[STALLED, Reason::Outranked][..], None),
            (5, &[FULL, Reason::Outranked], None),
            (10, &[STALLED, FULL, Reason::Outranked], None),
            (15, &[STALLED, FULL], Some(FULL)),
            (20, &[STALLED, FULL], Some(STALLED)),
        ] {
            let transfer = offer(&mut probation, second, reasons, &[(1, LOW)]);
            assert_eq!(transfer.map(|transfer| transfer.reason), found, "second {second}");
        }
    }

    /// To its leader, a voter is fit or not, whatever its faults are. So one bit stands for each voter, and one for its rank.
    #[test]
    fn leadership_reaches_a_fit_voter_if_there_is_one_and_otherwise_stays() {
        let faults = [
            Fault::Stopping,
            Fault::LogStalled,
            Fault::NetworkImpaired,
            Fault::ApplyStalled,
            Fault::DiskTight,
        ];
        for (voters, case) in
            [2, 4].into_iter().flat_map(|voters| (0..32 << (2 * voters)).map(move |case: u64| (voters, case)))
        {
            let has = |bit: u64| case & (1 << bit) != 0;
            let mut reasons = Vec::from_iter(
                (0..).zip(faults).filter(|(bit, _)| has(*bit)).map(|(_, fault)| Reason::Unfit(fault)),
            );
            let is_leader_fit = reasons.is_empty();
            let rank = |id| Rank::Priority(has(5 + voters + id).into());
            reasons.extend((0..voters).any(|id| rank(id) > LOW).then_some(Reason::Outranked));
            let fit = Vec::from_iter((0..voters).filter(|id| has(5 + id)).map(|id| (id, rank(id))));

            let mut probation = Probation::default();
            assert_eq!(offer(&mut probation, 0, &reasons, &fit), None);
            let finding = offer(&mut probation, 10, &reasons, &fit);
            let better = fit.iter().map(|(_, rank)| *rank).max().filter(|best| !is_leader_fit || *best > LOW);
            match decide(&Facts { finding, ..Facts::default() }) {
                Decision::Transfer(transfer) => {
                    assert!(better.is_some_and(|best| fit.contains(&(transfer.to, best))), "{case:b}")
                }
                _ => assert_eq!(better, None, "{case:b}"),
            }
        }
    }
}
