//! Decides how long a crowd of watchers rests between two wakes.
//!
//! A message costs far more than one more event in it. So the events of a crowd gather for a multiple of what its last wake has cost.
//! A rest that gathers a single revision has only delayed it, as when the writer waits for the watchers. The next rests are then skipped.

use std::time::Duration;

use vaultdb_kv::DutyCycle;

const DUTY_CYCLE: DutyCycle = DutyCycle { pause_factor: 32, pause_max: Duration::from_millis(40) };
/// The number of rests that are skipped after a useless one. Only a rest shows whether the writer still waits, and one rest in this many
/// wakes costs such a writer about 5 % of its rate.
const SKIPPED_RESTS: u32 = 63;

#[derive(Default)]
pub(super) struct Rests {
    /// Whether the next wake directly follows a rest.
    follows_rest: bool,
    skips_left: u32,
}

impl Rests {
    /// Returns the rest after a wake that has delivered this many revisions, and has taken `cost`.
    pub(super) fn after_wake(&mut self, revisions: usize, cost: Duration) -> Duration {
        if revisions > 1 {
            self.skips_left = 0;
        } else if self.follows_rest {
            self.skips_left = SKIPPED_RESTS;
        }
        if self.skips_left > 0 {
            self.skips_left -= 1;
            self.follows_rest = false;
            return Duration::ZERO;
        }
        self.follows_rest = true;
        DUTY_CYCLE.pause_after(cost)
    }

    /// Notes that no event is waiting. If a rest has just ended, it has delayed nothing.
    pub(super) fn note_idle(&mut self) {
        self.follows_rest = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COST: Duration = Duration::from_millis(1);

    fn rests_among(rests: &mut Rests, wakes: u32, revisions: usize) -> usize {
        (0..wakes).filter(|_| !rests.after_wake(revisions, COST).is_zero()).count()
    }

    #[test]
    fn a_rest_follows_the_cost_of_the_wake_up_to_a_limit() {
        let rest_ms = |cost| Rests::default().after_wake(5, cost).as_millis();
        assert_eq!([COST / 8, COST, COST * 100].map(rest_ms), [4, 32, 40]);
    }

    #[test]
    fn rests_are_rare_while_they_gather_nothing() {
        let mut rests = Rests::default();
        assert_eq!(rests_among(&mut rests, 100, 2), 100);
        assert_eq!(rests_among(&mut rests, 3 * (SKIPPED_RESTS + 1) + 1, 1), 3);
        assert_eq!(rests_among(&mut rests, 100, 2), 100);
    }

    #[test]
    fn rare_writes_leave_the_crowd_ready_for_a_burst() {
        let mut rests = Rests::default();
        for _ in 0..3 {
            assert_eq!(rests_among(&mut rests, 1, 1), 1);
            rests.note_idle();
        }
    }
}
