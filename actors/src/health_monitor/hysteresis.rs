//! Reports a component as worse at once, and as better only after several better checks in a row.

use crate::runtime::component::{HealthState, STARTING};

#[derive(Debug, Default)]
pub(crate) struct Hysteresis {
    better_checks: u32,
}

impl Hysteresis {
    /// Whether to report `found` in place of `current`, which may come from an earlier monitor or from the supervisor.
    pub fn accepts(&mut self, current: &HealthState, found: &HealthState, better_checks_min: u32) -> bool {
        let was_checked = current.reason.as_deref() != Some(STARTING);
        if found.health < current.health && was_checked {
            self.better_checks += 1;
            if self.better_checks < better_checks_min {
                return false;
            }
        }
        self.better_checks = 0;
        found != current
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHECKS_MIN: u32 = 3;

    #[test]
    fn better_takes_longer_than_worse() {
        let (healthy, slow, gone) =
            (&HealthState::healthy(), &HealthState::degraded("slow"), &HealthState::failed("gone"));
        let (mut hysteresis, mut current) = (Hysteresis::default(), healthy);
        for (found, reported) in [
            (slow, slow),
            (healthy, slow),
            (healthy, slow),
            // A bad check in between starts the count anew.
            (slow, slow),
            (healthy, slow),
            (healthy, slow),
            (healthy, healthy),
            (gone, gone),
            // Degraded is better than failed.
            (slow, gone),
            (slow, gone),
            (slow, slow),
        ] {
            if hysteresis.accepts(current, found, CHECKS_MIN) {
                current = found;
            }
            assert_eq!(current, reported);
        }
    }

    #[test]
    fn the_first_check_is_reported_at_once() {
        let (healthy, starting) = (HealthState::healthy(), HealthState::failed(STARTING));
        assert!(Hysteresis::default().accepts(&starting, &healthy, CHECKS_MIN));
        assert!(!Hysteresis::default().accepts(&HealthState::failed("gone"), &healthy, CHECKS_MIN));
        assert!(!Hysteresis::default().accepts(&healthy, &healthy, CHECKS_MIN), "nothing changed");
    }
}
