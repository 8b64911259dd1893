//! Slows leadership down if it keeps moving. The caller passes in the time and what it has observed.
//!
//! Invariant: the more setbacks there were, the longer leadership stays where it is.

use std::time::{Duration, Instant};

use vaultdb_kv::failpoint;

use crate::site::Rank;

/// The wait doubles at most this often.
const DOUBLINGS_MAX: u32 = 6;
/// Setbacks are forgotten after this many steps without one: twice the longest wait.
const MEMORY_STEPS: u32 = 2 << DOUBLINGS_MAX;
/// The step of the shortest term. It is small, because a leader with a fault may serve nobody.
const TERM_STEP: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub struct Backoff {
    own: Rank,
    /// The wait after at most one setback.
    first_wait: Duration,
    /// What the second setback adds to it.
    step: Duration,
    /// The number of setbacks, and the time of the last one.
    setbacks: Option<(u32, Instant)>,
}

impl Backoff {
    /// A tiebreaker steps down at once, and backs off in steps of an election timeout.
    pub fn new(own: Rank, delay: Duration, election_timeout: Duration) -> Self {
        let (first_wait, step) = match own {
            Rank::Tiebreaker => (Duration::ZERO, election_timeout),
            Rank::Priority(_) if failpoint::is_on("priority-without-delay") => (Duration::ZERO, delay),
            Rank::Priority(_) => (delay, delay),
        };
        Self { own, first_wait, step, setbacks: None }
    }

    /// A setback is a resignation of this node because of a fault, or a fall of leadership to a lower rank. Every node counts the
    /// falls, because any node may lead after the next one. A tiebreaker counts only those that leave a tiebreaker in the lead.
    pub fn note_move(&mut self, from: Rank, to: Rank, has_resigned: bool, now: Instant) {
        let has_fallen = from > to && (self.own != Rank::Tiebreaker || to == Rank::Tiebreaker);
        if has_resigned || has_fallen {
            self.setbacks = Some((self.recent_setbacks(now).saturating_add(1), now));
        }
    }

    /// How long a voter of higher rank must have been fit to lead.
    pub fn priority_delay(&self, now: Instant) -> Duration {
        self.first_wait + self.step * self.steps(now)
    }

    /// How long this node leads before it steps down by itself.
    pub fn shortest_term(&self, now: Instant) -> Duration {
        TERM_STEP * self.steps(now)
    }

    fn steps(&self, now: Instant) -> u32 {
        if failpoint::is_on("priority-without-backoff") {
            return 0;
        }
        let doublings = self.recent_setbacks(now).saturating_sub(1).min(DOUBLINGS_MAX);
        (1 << doublings) - 1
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

    fn backoff(own: Rank) -> Backoff {
        Backoff::new(own, 10 * SECOND, SECOND)
    }

    /// The waits in seconds, after each of eight falls of leadership from the highest rank to this one.
    fn waits(backoff: &mut Backoff, to: Rank, now: Instant) -> [u64; 8] {
        [(); 8].map(|()| {
            for (from, to) in [(HIGH, HIGH), (HIGH, to), (to, HIGH)] {
                backoff.note_move(from, to, false, now);
            }
            backoff.priority_delay(now).as_secs()
        })
    }

    #[test]
    fn repeated_resignations_lengthen_the_shortest_term() {
        let (mut backoff, now) = (backoff(LOW), Instant::now());
        let terms = [(); 8].map(|()| {
            backoff.note_move(LOW, LOW, true, now);
            backoff.shortest_term(now).as_millis()
        });
        assert_eq!(terms, [0, 100, 300, 700, 1_500, 3_100, 6_300, 6_300]);
    }

    #[test]
    fn the_wait_doubles_with_each_setback_until_they_are_forgotten() {
        let (mut backoff, now) = (backoff(LOW), Instant::now());
        assert_eq!(waits(&mut backoff, MIDDLE, now), [10, 20, 40, 80, 160, 320, 640, 640]);
        assert_eq!(
            [1_279, 1_280].map(|later| backoff.priority_delay(now + later * SECOND).as_secs()),
            [640, 10]
        );
    }

    #[test]
    fn a_tiebreaker_waits_only_if_leadership_keeps_falling_to_it() {
        let (mut backoff, now) = (backoff(Rank::Tiebreaker), Instant::now());
        assert_eq!(waits(&mut backoff, LOW, now), [0; 8]);
        assert_eq!(waits(&mut backoff, Rank::Tiebreaker, now), [0, 1, 3, 7, 15, 31, 63, 63]);
    }
}
