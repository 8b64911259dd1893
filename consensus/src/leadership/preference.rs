//! Decides when leadership moves to a voter of higher rank. The caller passes in the time and what it has observed.
//!
//! Invariant: the more often leadership has fallen back to a lower rank, the longer it stays there.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use vaultdb_kv::{failpoint, NodeId};

use crate::site::Rank;

/// The wait doubles at most this often.
const DOUBLINGS_MAX: u32 = 6;
/// Setbacks are forgotten after this many steps without one: twice the longest wait.
const MEMORY_STEPS: u32 = 2 << DOUBLINGS_MAX;

#[derive(Debug)]
pub struct Preference {
    own: Rank,
    /// The wait after at most one setback.
    first_wait: Duration,
    /// What the second setback adds to it.
    step: Duration,
    /// Their number, and the time of the last one.
    setbacks: Option<(u32, Instant)>,
    fit_since: BTreeMap<NodeId, Instant>,
}

impl Preference {
    /// A tiebreaker steps down at once, and backs off in steps of an election timeout.
    pub fn new(own: Rank, delay: Duration, election_timeout: Duration) -> Self {
        let (first_wait, step) = match own {
            Rank::Tiebreaker => (Duration::ZERO, election_timeout),
            Rank::Priority(_) if failpoint::is_on("priority-without-delay") => (Duration::ZERO, delay),
            Rank::Priority(_) => (delay, delay),
        };
        Self { own, first_wait, step, setbacks: None, fit_since: BTreeMap::new() }
    }

    /// A setback is a fall of leadership to a lower rank. Every node counts them, because any node may lead after the next one.
    /// A tiebreaker counts only those that leave a tiebreaker in the lead.
    pub fn note_move(&mut self, from: Rank, to: Rank, now: Instant) {
        if from > to && (self.own != Rank::Tiebreaker || to == Rank::Tiebreaker) {
            self.setbacks = Some((self.recent_setbacks(now).saturating_add(1), now));
        }
    }

    /// All voters begin to wait anew.
    pub fn forget_voters(&mut self) {
        self.fit_since.clear();
    }

    /// `fit`: the voters of higher rank that could lead now. The best of them is chosen once it has been so for the whole wait. The
    /// others are not, even if they have waited longer: leadership would move twice.
    pub fn choose(&mut self, fit: &[(NodeId, Rank)], now: Instant) -> Option<NodeId> {
        self.fit_since.retain(|known, _| fit.iter().any(|(id, _)| id == known));
        let fit =
            fit.iter().map(|(id, rank)| (*rank, Reverse(*self.fit_since.entry(*id).or_insert(now)), *id));
        let (_, Reverse(since), best) = fit.max()?;
        (now - since >= self.wait(now)).then_some(best)
    }

    fn wait(&self, now: Instant) -> Duration {
        let doublings = match failpoint::is_on("priority-without-backoff") {
            true => 0,
            false => self.recent_setbacks(now).saturating_sub(1).min(DOUBLINGS_MAX),
        };
        self.first_wait + self.step * ((1 << doublings) - 1)
    }

    fn recent_setbacks(&self, now: Instant) -> u32 {
        self.setbacks.filter(|(_, last)| now - *last < self.step * MEMORY_STEPS).map_or(0, |(count, _)| count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const LOW: Rank = Rank::Priority(0);
    const MIDDLE: Rank = Rank::Priority(1);
    const HIGH: Rank = Rank::Priority(2);

    fn preference(own: Rank) -> Preference {
        Preference::new(own, 10 * SECOND, SECOND)
    }

    /// The waits in seconds, after each of eight falls of leadership from the highest rank to this one.
    fn waits(preference: &mut Preference, to: Rank, now: Instant) -> [u64; 8] {
        [(); 8].map(|()| {
            for (from, to) in [(HIGH, HIGH), (HIGH, to), (to, HIGH)] {
                preference.note_move(from, to, now);
            }
            preference.wait(now).as_secs()
        })
    }

    #[test]
    fn the_best_voter_is_chosen_after_it_was_fit_without_interruption() {
        let (mut preference, start) = (preference(LOW), Instant::now());
        let (both, lesser) = (&[(1, HIGH), (2, MIDDLE)][..], &[(2, MIDDLE)][..]);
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
            assert_eq!(preference.choose(fit, start + second * SECOND), chosen, "second {second}");
        }
    }

    #[test]
    fn the_wait_doubles_with_each_setback_until_they_are_forgotten() {
        let (mut preference, now) = (preference(LOW), Instant::now());
        assert_eq!(waits(&mut preference, MIDDLE, now), [10, 20, 40, 80, 160, 320, 640, 640]);
        assert_eq!([1_279, 1_280].map(|later| preference.wait(now + later * SECOND).as_secs()), [640, 10]);
    }

    #[test]
    fn a_tiebreaker_waits_only_if_leadership_keeps_falling_to_it() {
        let (mut preference, now) = (preference(Rank::Tiebreaker), Instant::now());
        assert_eq!(waits(&mut preference, LOW, now), [0; 8]);
        assert_eq!(preference.choose(&[(1, LOW)], now), Some(1));
        assert_eq!(waits(&mut preference, Rank::Tiebreaker, now), [0, 1, 3, 7, 15, 31, 63, 63]);
    }
}
