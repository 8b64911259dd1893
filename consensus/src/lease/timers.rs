//! Keeps the deadlines of leases during one term of this leader. It does no I/O, and all times are those of the `clock`.
//!
//! Invariant: a keepalive succeeds only while no entry of the log can shorten its lease.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use vaultdb_kv::limits::LEASE_UPDATES_MAX;
use vaultdb_kv::{failpoint, Lease, LeaseStamp, LeaseTime, LeaseUpdate, Ttl};

use super::clock::Reading;
use crate::transport::message::KeepAliveResponse;

/// The remaining time of a long lease is saved this often while nobody renews it. Otherwise regular elections would keep it alive.
const SAVE_INTERVAL: Duration = Duration::from_secs(300);
const SAVED_TTL_MIN: Duration = Duration::from_secs(600);
/// The timer of a revoked lease is dropped after this time at the latest.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// After an outage, a client has its TTL to send the next keepalive, or this long if that is less.
const GRACE_MAX: Duration = Duration::from_secs(60);
/// The number of timers that one search for revoked leases looks at. It is several times as many as the keeper starts meanwhile.
const SWEEP_TIMERS_MAX: usize = 8 * LEASE_UPDATES_MAX;

#[derive(Default)]
pub struct Timers {
    /// The timers are boxed, since half of the slots of a tree that grows at its end are empty.
    timers: BTreeMap<LeaseStamp, Box<Timer>>,
    /// The search for revoked leases continues after this stamp.
    swept: Option<LeaseStamp>,
    /// Each timer that has not expired has one check. A keepalive does not move it: a check that comes too early only schedules the next.
    checks: BTreeSet<(Duration, LeaseStamp)>,
}

struct Timer {
    deadline: Duration,
    save_at: Duration,
    check_at: Duration,
    phase: Phase,
    /// The time at which the timer was started or renewed. It is `None` once an outage has extended the timer, because frequent outages
    /// would otherwise extend it forever.
    renewed: Option<Duration>,
}

/// What the log may contain about a lease.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    Saved,
    /// The lease was renewed, but the entry that clears its saved time and makes it explicit is not known to be applied.
    Clearing,
    Expired,
}

impl Timers {
    /// Starts the timer of a lease, unless it has one.
    pub fn start(&mut self, lease: &Lease, now: Duration) {
        self.timers.entry(lease.stamp()).or_insert_with(|| {
            let (phase, remaining) = match lease.saved_remaining {
                _ if lease.is_ending() => (Phase::Expired, Duration::ZERO),
                Some(saved) => (Phase::Saved, saved.duration()),
                None => (Phase::Running, lease.terms.ttl.duration()),
            };
            let check_at = now + remaining.min(CHECK_INTERVAL_MAX);
            self.checks.insert((check_at, lease.stamp()));
            Box::new(Timer {
                deadline: now + remaining,
                save_at: now + SAVE_INTERVAL,
                check_at,
                phase,
                renewed: Some(now),
            })
        });
    }

    /// Returns the remaining time of a lease, after renewing it if `renew` is set.
    pub fn respond(&mut self, lease: &Lease, renew: bool, reading: Reading) -> KeepAliveResponse {
        let now = reading.time;
        self.start(lease, now);
        let stamp = lease.stamp();
        let ttl = lease.terms.ttl;
        let timer = self.timers.get_mut(&stamp).expect("just started");
        if renew && timer.phase != Phase::Expired && !failpoint::is_on("lease-unrenewed") {
            timer.deadline = now + ttl.duration();
            timer.save_at = now + SAVE_INTERVAL;
            timer.renewed = Some(now);
        }
        timer.allow_for_outage(ttl, reading);
        // The log can shorten a lease that has a saved time, and an implicit one, which ends with its keys.
        let must_become_explicit = timer.phase == Phase::Running
            && lease.is_implicit()
            && !failpoint::is_on("renewed-lease-stays-implicit");
        if renew && (timer.phase == Phase::Saved || must_become_explicit) {
            self.checks.remove(&(timer.check_at, stamp));
            self.checks.insert((now, stamp));
            timer.phase = Phase::Clearing;
            timer.check_at = now;
        }
        match timer.phase {
            _ if lease.is_ending() => KeepAliveResponse::Ended,
            Phase::Expired | Phase::Clearing if renew => KeepAliveResponse::AskAgain,
            _ => KeepAliveResponse::Alive(LeaseTime { ttl, remaining: timer.deadline.saturating_sub(now) }),
        }
    }

    pub fn has_due(&self, now: Duration) -> bool {
        self.checks.first().is_some_and(|(at, _)| *at <= now)
    }

    /// Returns the next updates to propose. An expiry comes once, and its timer stays until it is [`Timers::ended`]. A clearing is repeated
    /// until it is [`Timers::committed`].
    pub fn take_due(
        &mut self,
        reading: Reading,
        ttl_of: impl Fn(LeaseStamp) -> Option<Ttl>,
    ) -> Vec<(LeaseStamp, LeaseUpdate)> {
        let now = reading.time;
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
            timer.allow_for_outage(ttl, reading);
            updates.extend(timer.check(ttl, now).map(|update| (stamp, update)));
            if timer.phase != Phase::Expired {
                self.checks.insert((timer.check_at, stamp));
            }
        }
        updates
    }

    /// Keeps the number of timers near that of the leases, also if clients grant and revoke many between two checks.
    pub fn drop_revoked(&mut self, leases: usize, exists: impl Fn(LeaseStamp) -> bool) {
        if self.timers.len() < leases + SWEEP_TIMERS_MAX {
            return;
        }
        let next = self.timers.range((self.swept.map_or(Unbounded, Excluded), Unbounded));
        let checks: Vec<_> =
            next.take(SWEEP_TIMERS_MAX).map(|(stamp, timer)| (timer.check_at, *stamp)).collect();
        self.swept = checks.get(SWEEP_TIMERS_MAX - 1).map(|(_, stamp)| *stamp);
        for check @ (_, stamp) in checks.iter().filter(|(_, stamp)| !exists(*stamp)) {
            self.checks.remove(check);
            self.timers.remove(stamp);
        }
    }

    /// Drops the timer of an expired lease that is gone from the state.
    pub fn ended(&mut self, stamp: LeaseStamp) {
        self.timers.remove(&stamp);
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
    /// Extends the deadline after an outage. Keepalives may have failed during it, and clients do not repeat them at once.
    fn allow_for_outage(&mut self, ttl: Ttl, reading: Reading) {
        let (Some(renewed), Some(resumed)) = (self.renewed, reading.resumed) else { return };
        let deadline = resumed + ttl.duration().min(GRACE_MAX);
        if self.phase != Phase::Expired && renewed <= resumed && deadline > self.deadline {
            self.deadline = deadline;
            self.renewed = None;
        }
    }

    fn check(&mut self, ttl: Ttl, now: Duration) -> Option<LeaseUpdate> {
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
        self.phase = Phase::Saved;
        self.save_at = now + SAVE_INTERVAL;
        Some(LeaseUpdate::SaveRemaining(Some(Ttl::covering(self.deadline - now))))
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::{LeaseId, LeaseState, LeaseTerms};

    use super::*;

    /// One lease, with times in seconds.
    struct Scene {
        timers: Timers,
        lease: Lease,
        resumed: Option<u64>,
    }

    fn ttl(seconds: u64) -> Ttl {
        seconds.try_into().expect("within the limits")
    }

    impl Scene {
        fn new(seconds: u64, saved: Option<u64>) -> Self {
            let terms = LeaseTerms { id: LeaseId::random(), ttl: ttl(seconds), owner: None };
            let lease = Lease { saved_remaining: saved.map(ttl), ..Lease::new(terms, 0, 1) };
            let mut timers = Timers::default();
            timers.start(&lease, Duration::ZERO);
            Self { timers, lease, resumed: None }
        }

        fn reading(&self, at: u64) -> Reading {
            Reading { time: Duration::from_secs(at), resumed: self.resumed.map(Duration::from_secs) }
        }

        fn due(&mut self, at: u64) -> Option<LeaseUpdate> {
            let mut due = self.timers.take_due(self.reading(at), |_| Some(self.lease.terms.ttl));
            due.pop().map(|(_, update)| update)
        }

        fn renews(&mut self, at: u64) -> bool {
            self.timers.respond(&self.lease, true, self.reading(at)) != KeepAliveResponse::AskAgain
        }
    }

    #[test]
    fn a_lease_expires_one_ttl_after_its_last_keepalive_and_stays_expired() {
        let mut scene = Scene::new(10, None);
        assert!(scene.renews(9));
        assert_eq!([10, 18, 19].map(|at| scene.due(at)), [None, None, Some(LeaseUpdate::Expire)]);
        scene.resumed = Some(19);
        assert!(!scene.renews(19));
    }

    #[test]
    fn timers_of_revoked_leases_do_not_pile_up() {
        let mut scene = Scene::new(10, None);
        for log_index in 2..3 * SWEEP_TIMERS_MAX as u64 {
            scene.timers.start(&Lease { log_index, ..scene.lease.clone() }, Duration::ZERO);
            scene.timers.drop_revoked(1, |stamp| stamp == scene.lease.stamp());
        }
        assert!(scene.timers.checks.len() <= SWEEP_TIMERS_MAX + 1);
        assert_eq!(scene.due(10), Some(LeaseUpdate::Expire));
        assert!(!scene.renews(10));
    }

    #[test]
    fn the_first_outage_after_a_keepalive_gives_a_lease_its_ttl_again() {
        let mut scene = Scene::new(10, None);
        scene.resumed = Some(8);
        assert_eq!([10, 17].map(|at| scene.due(at)), [None, None]);
        assert!(scene.renews(17));
        scene.resumed = Some(26);
        assert_eq!([27, 35].map(|at| scene.due(at)), [None, None]);
        scene.resumed = Some(35);
        assert_eq!(scene.due(36), Some(LeaseUpdate::Expire));
    }

    #[test]
    fn an_outage_adds_at_most_a_minute_to_a_long_lease() {
        let mut scene = Scene::new(500, None);
        scene.resumed = Some(100);
        assert_eq!(scene.due(100), None);
        scene.resumed = Some(490);
        assert_eq!([500, 549, 550].map(|at| scene.due(at)), [None, None, Some(LeaseUpdate::Expire)]);
    }

    #[test]
    fn a_keepalive_waits_until_the_saved_time_is_cleared() {
        let [save, clear] = [Some(ttl(600)), None].map(LeaseUpdate::SaveRemaining);
        let mut scene = Scene::new(900, None);
        assert_eq!([270, 300, 330].map(|at| scene.due(at)), [None, Some(save), None]);
        assert!(!scene.renews(331));
        scene.timers.committed(&[(scene.lease.stamp(), save)]);
        assert_eq!([331, 332].map(|at| scene.due(at)), [Some(clear); 2]);
        assert!(!scene.renews(332));
        scene.timers.committed(&[(scene.lease.stamp(), clear)]);
        assert!(scene.renews(333));
        assert_eq!(scene.due(632), None);
    }

    #[test]
    fn a_keepalive_waits_until_an_implicit_lease_is_explicit() {
        let clear = LeaseUpdate::SaveRemaining(None);
        let mut scene = Scene::new(10, None);
        scene.lease.state = LeaseState::Implicit;
        assert_eq!(scene.due(1), None);
        assert!(!scene.renews(9));
        assert_eq!(scene.due(11), Some(clear));
        scene.lease.state = LeaseState::Explicit;
        scene.timers.committed(&[(scene.lease.stamp(), clear)]);
        assert!(scene.renews(12));
    }

    #[test]
    fn a_new_leader_continues_with_the_saved_time() {
        let mut scene = Scene::new(900, Some(20));
        assert_eq!([19, 20].map(|at| scene.due(at)), [None, Some(LeaseUpdate::Expire)]);
        assert!(!Scene::new(900, Some(20)).renews(1));
    }

    #[test]
    fn the_timer_of_a_revoked_lease_is_dropped() {
        let mut timers = Scene::new(9_000_000_000, None).timers;
        assert_eq!(timers.take_due(Reading { time: CHECK_INTERVAL_MAX, resumed: None }, |_| None), []);
        assert!(timers.timers.is_empty() && timers.checks.is_empty());
    }
}
