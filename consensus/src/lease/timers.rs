//! The deadlines of leases during one term of this leader. Reads no clock and does no I/O.
//!
//! Invariant: a keepalive succeeds only while no entry of the log can shorten its lease.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use vaultdb_kv::limits::LEASE_UPDATES_MAX;
use vaultdb_kv::{failpoint, Lease, LeaseStamp, LeaseTime, LeaseUpdate, Ttl};

use crate::transport::message::LeaseAnswer;

/// The remaining time of a long lease is saved this often while nobody renews it. Otherwise regular elections would keep it alive.
const SAVE_INTERVAL: Duration = Duration::from_secs(300);
const SAVED_TTL_MIN: Duration = Duration::from_secs(600);
/// The timer of a revoked lease is dropped after this time at the latest.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Timers {
    timers: BTreeMap<LeaseStamp, Timer>,
    /// One for each timer. A keepalive does not move it: a check that comes too early only schedules the next one.
    checks: BTreeSet<(Instant, LeaseStamp)>,
}

struct Timer {
    deadline: Instant,
    save_at: Instant,
    check_at: Instant,
    phase: Phase,
}

/// What the log may contain about a lease.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    Saved,
    /// It was renewed, but its saved remaining time is not known to be cleared.
    Clearing,
    Expired,
}

impl Timers {
    /// Starts the timer of a lease, unless it has one.
    pub fn start(&mut self, lease: &Lease, now: Instant) {
        self.timers.entry(lease.stamp()).or_insert_with(|| {
            let (phase, remaining) = match lease.saved_remaining {
                _ if lease.is_ending => (Phase::Expired, Duration::ZERO),
                Some(saved) => (Phase::Saved, saved.duration()),
                None => (Phase::Running, lease.terms.ttl.duration()),
            };
            let check_at = now + remaining.min(CHECK_INTERVAL_MAX);
            self.checks.insert((check_at, lease.stamp()));
            Timer { deadline: now + remaining, save_at: now + SAVE_INTERVAL, check_at, phase }
        });
    }

    pub fn answer(&mut self, lease: &Lease, renew: bool, now: Instant) -> LeaseAnswer {
        self.start(lease, now);
        let (stamp, ttl) = (lease.stamp(), lease.terms.ttl);
        let timer = self.timers.get_mut(&stamp).expect("just started");
        if renew && timer.phase != Phase::Expired && !failpoint::is_on("lease-unrenewed") {
            (timer.deadline, timer.save_at) = (now + ttl.duration(), now + SAVE_INTERVAL);
        }
        if renew && timer.phase == Phase::Saved {
            self.checks.remove(&(timer.check_at, stamp));
            self.checks.insert((now, stamp));
            (timer.phase, timer.check_at) = (Phase::Clearing, now);
        }
        match timer.phase {
            _ if lease.is_ending => LeaseAnswer::Ended,
            Phase::Expired | Phase::Clearing if renew => LeaseAnswer::AskAgain,
            _ => LeaseAnswer::Alive(LeaseTime {
                ttl,
                remaining: timer.deadline.saturating_duration_since(now),
            }),
        }
    }

    pub fn has_due(&self, now: Instant) -> bool {
        self.checks.first().is_some_and(|(at, _)| *at <= now)
    }

    /// The next updates to propose. An expiry is repeated until `ttl_of` no longer finds its lease, a clearing until it is
    /// [`Timers::committed`].
    pub fn take_due(
        &mut self,
        now: Instant,
        ttl_of: impl Fn(LeaseStamp) -> Option<Ttl>,
    ) -> Vec<(LeaseStamp, LeaseUpdate)> {
        let due: Vec<_> =
            self.checks.iter().take_while(|(at, _)| *at <= now).take(LEASE_UPDATES_MAX).copied().collect();
        let mut updates = Vec::new();
        for check @ (_, stamp) in due {
            self.checks.remove(&check);
            let Some(ttl) = ttl_of(stamp) else {
                self.timers.remove(&stamp);
                continue;
            };
            let timer = self.timers.get_mut(&stamp).expect("each check has its timer");
            updates.extend(timer.check(ttl, now).map(|update| (stamp, update)));
            self.checks.insert((timer.check_at, stamp));
        }
        updates
    }

    pub fn committed(&mut self, updates: &[(LeaseStamp, LeaseUpdate)]) {
        for (stamp, _) in updates.iter().filter(|(_, update)| *update == LeaseUpdate::SaveRemaining(None)) {
            if let Some(timer) = self.timers.get_mut(stamp).filter(|timer| timer.phase == Phase::Clearing) {
                timer.phase = Phase::Running;
            }
        }
    }
}

impl Timer {
    fn check(&mut self, ttl: Ttl, now: Instant) -> Option<LeaseUpdate> {
        if now >= self.deadline {
            self.phase = Phase::Expired;
            return Some(LeaseUpdate::Expire);
        }
        if self.phase == Phase::Clearing {
            return Some(LeaseUpdate::SaveRemaining(None));
        }
        self.check_at = self.deadline.min(now + CHECK_INTERVAL_MAX);
        if now < self.save_at || ttl.duration() < SAVED_TTL_MIN {
            return None;
        }
        (self.phase, self.save_at) = (Phase::Saved, now + SAVE_INTERVAL);
        Some(LeaseUpdate::SaveRemaining(Some(Ttl::covering(self.deadline - now))))
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::{LeaseId, LeaseTerms};

    use super::*;

    /// One lease, with times in seconds.
    struct Scene(Timers, Lease, Instant);

    fn ttl(seconds: u64) -> Ttl {
        seconds.try_into().expect("within the limits")
    }

    impl Scene {
        fn new(seconds: u64, saved: Option<u64>) -> Self {
            let lease =
                Lease::new(LeaseTerms { id: LeaseId::random(), ttl: ttl(seconds), owner: None }, 0, 1);
            let mut scene =
                Self(Timers::default(), Lease { saved_remaining: saved.map(ttl), ..lease }, Instant::now());
            scene.0.start(&scene.1, scene.2);
            scene
        }

        fn due(&mut self, at: u64) -> Option<LeaseUpdate> {
            let mut due = self.0.take_due(self.2 + Duration::from_secs(at), |_| Some(self.1.terms.ttl));
            due.pop().map(|(_, update)| update)
        }

        fn renews(&mut self, at: u64) -> bool {
            self.0.answer(&self.1, true, self.2 + Duration::from_secs(at)) != LeaseAnswer::AskAgain
        }
    }

    #[test]
    fn a_lease_expires_one_ttl_after_its_last_keepalive_and_stays_expired() {
        let mut scene = Scene::new(10, None);
        assert!(scene.renews(9));
        assert_eq!([10, 18, 19].map(|at| scene.due(at)), [None, None, Some(LeaseUpdate::Expire)]);
        assert!(!scene.renews(19));
        assert_eq!(scene.due(20), Some(LeaseUpdate::Expire));
    }

    #[test]
    fn a_keepalive_waits_until_the_saved_time_is_cleared() {
        let [save, clear] = [Some(ttl(600)), None].map(LeaseUpdate::SaveRemaining);
        let mut scene = Scene::new(900, None);
        assert_eq!([270, 300, 330].map(|at| scene.due(at)), [None, Some(save), None]);
        assert!(!scene.renews(331));
        scene.0.committed(&[(scene.1.stamp(), save)]);
        assert_eq!([331, 332].map(|at| scene.due(at)), [Some(clear); 2]);
        assert!(!scene.renews(332));
        scene.0.committed(&[(scene.1.stamp(), clear)]);
        assert!(scene.renews(333));
        assert_eq!(scene.due(632), None);
    }

    #[test]
    fn a_new_leader_continues_with_the_saved_time() {
        let mut scene = Scene::new(900, Some(20));
        assert_eq!([19, 20].map(|at| scene.due(at)), [None, Some(LeaseUpdate::Expire)]);
        assert!(!Scene::new(900, Some(20)).renews(1));
    }

    #[test]
    fn the_timer_of_a_revoked_lease_is_dropped() {
        let Scene(mut timers, _, start) = Scene::new(9_000_000_000, None);
        assert_eq!(timers.take_due(start + CHECK_INTERVAL_MAX, |_| None), []);
        assert!(timers.timers.is_empty() && timers.checks.is_empty());
    }
}
