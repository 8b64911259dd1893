//! Keeps the leases on the leader: responds to keepalives, and proposes what the timers have decided.
//!
//! Invariant: a keepalive gets its response after a majority has confirmed the leader. Any later leader starts its timers after that.

use std::iter::once;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use vaultdb_kv::limits::LEASE_UPDATES_MAX;
use vaultdb_kv::{failpoint, unix_ms, Command, DutyCycle, LeaseStamp, LeaseTime, LeaseUpdate};

use super::clock::LeaseClock;
use super::expiries::Expiries;
use super::timers::Timers;
use crate::context::Context;
use crate::log_entry::SharedCommand;
use crate::read_index::confirmation::ReadIndex;
use crate::transport::message::{KeepAliveRequest, KeepAliveResponse, ReadOnlyOption};
use crate::write::propose::Proposer;

/// While there are leases, the leader is confirmed at this interval, which advances the lease clock.
const TICK: Duration = Duration::from_millis(100);
/// The longest wait for entries that may grant a lease which is not known yet. The other requests of the message wait as well.
const APPLY_WAIT_MAX: Duration = Duration::from_millis(100);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// With a backlog, the keeper pauses this many times as long as it has worked, which leaves the rest to clients.
const DUTY_CYCLE: DutyCycle = DutyCycle { pause_factor: 12, pause_max: Duration::from_millis(250) };

pub struct LeaseKeeper {
    context: Arc<Context>,
    read_index: Arc<ReadIndex>,
    /// This is `None` unless this node leads.
    state: Mutex<Option<TermState>>,
    ticked: Notify,
}

struct TermState {
    term: u64,
    /// See [`FollowState::epoch`](vaultdb_kv::follow::FollowState::epoch).
    epoch: u64,
    /// The leases are those of another cluster, so they have no timers.
    is_following: bool,
    clock: LeaseClock,
    timers: Timers,
    expiries: Expiries,
    /// All leases up to this one have a timer.
    started: Option<LeaseStamp>,
}

#[derive(Default)]
struct Work {
    term: u64,
    /// The updates of each log entry.
    entries: Vec<Vec<(LeaseStamp, LeaseUpdate)>>,
    has_more: bool,
    /// The number of timers that were started for new leases.
    started: usize,
}

impl LeaseKeeper {
    pub fn new(context: Arc<Context>, read_index: Arc<ReadIndex>) -> Self {
        Self { context, read_index, state: Mutex::default(), ticked: Notify::new() }
    }

    /// Returns one response for each request, if this node leads. Only the response that a lease has ended depends on applied entries.
    pub async fn respond(&self, requests: &[KeepAliveRequest]) -> Option<Vec<KeepAliveResponse>> {
        let waits_for_apply = failpoint::is_on("keepalive-waits-for-apply");
        // A later deadline is always safe. So a keepalive counts even if its confirmation fails or comes late.
        let arrived = if waits_for_apply { None } else { self.look_up(requests, false) };
        let index = self.read_index.get_as_leader(ReadOnlyOption::Quorum).await.ok()?;
        let mut applied = self.context.applied.clone();
        if arrived.is_none_or(|responses| responses.contains(&KeepAliveResponse::AskAgain)) {
            let _ = timeout(APPLY_WAIT_MAX, applied.wait_for(|applied| *applied >= index)).await;
        }
        let is_current = *applied.borrow() >= index;
        if waits_for_apply && !is_current {
            return None;
        }
        self.look_up(requests, is_current)
    }

    /// Looks up the leases, and renews those that ask for it. `is_current` says that all entries are applied that were committed when the
    /// requests arrived.
    fn look_up(&self, requests: &[KeepAliveRequest], is_current: bool) -> Option<Vec<KeepAliveResponse>> {
        let mut state = self.state()?;
        let leases = self.context.store.leases();
        let now = state.clock.at(Instant::now());
        let respond = |&KeepAliveRequest { id, renew }| match leases.get(id) {
            _ if state.is_following && renew => KeepAliveResponse::AskAgain,
            Some(lease) if state.is_following && lease.is_ending() => KeepAliveResponse::Ended,
            Some(lease) if state.is_following => KeepAliveResponse::Alive(LeaseTime {
                ttl: lease.terms.ttl,
                remaining: lease.terms.ttl.duration(),
            }),
            Some(lease) => state.timers.respond(lease, renew, now),
            None if is_current => KeepAliveResponse::Ended,
            None => KeepAliveResponse::AskAgain,
        };
        Some(requests.iter().map(respond).collect())
    }

    /// Drives the lease clock and proposes updates, for as long as consensus runs.
    pub async fn run(self: Arc<Self>, proposer: Arc<Proposer>) {
        tokio::join!(self.drive_clock(), self.propose_updates(&proposer));
    }

    /// Asks the voters as a keepalive would, so that the clock runs exactly while keepalives can succeed.
    async fn drive_clock(&self) {
        loop {
            let next = self.context.tick(TICK);
            let is_needed = self.context.is_leader() && self.context.store.leases().count() > 0;
            if (!is_needed || self.read_index.get_as_leader(ReadOnlyOption::Quorum).await.is_ok())
                && let Some(mut state) = self.state()
            {
                state.clock.confirm(Instant::now());
                self.ticked.notify_one();
            }
            next.await;
        }
    }

    /// Only this task proposes updates, so the log has them in the order of their decision.
    async fn propose_updates(&self, proposer: &Proposer) {
        loop {
            let begun = Instant::now();
            let Work { term, entries, has_more, started } = self.find_work().unwrap_or_default();
            if !entries.is_empty() {
                let commands = entries.iter().map(|updates| {
                    let command = Command::UpdateLeases { term, updates: updates.clone() }.into();
                    SharedCommand::new(Command::Timed { unix_ms: unix_ms(), command }.into())
                });
                let outcomes = proposer.propose(commands, begun + PROPOSE_TIMEOUT).await;
                if let Some(mut state) = self.state().filter(|state| state.term == term) {
                    for (updates, outcome) in entries.iter().zip(outcomes) {
                        if outcome.is_ok_and(|done| done.log_id.term == term) {
                            state.timers.committed(updates);
                        }
                    }
                }
            }
            match has_more {
                true => sleep(pause(begun.elapsed(), started)).await,
                false => self.ticked.notified().await,
            }
        }
    }

    fn find_work(&self) -> Option<Work> {
        let mut state = self.state().filter(|state| !state.is_following)?;
        let leases = self.context.store.leases();
        let TermState { term, clock, timers, expiries, started: last_started, .. } = &mut *state;
        // The clock is read after the leases, so that no timer starts before its grant.
        let now = clock.at(Instant::now()).time;
        let mut new = leases.stamped_after(*last_started);
        let mut started = 0;
        for lease in new.by_ref().take(LEASE_UPDATES_MAX) {
            timers.start(lease, now);
            *last_started = Some(lease.stamp());
            started += 1;
        }
        let find = |stamp: LeaseStamp| leases.get(stamp.id).filter(|lease| lease.stamp() == stamp);
        timers.drop_revoked(leases.count(), |stamp| find(stamp).is_some());
        let due = timers.take_due(clock.confirmed(), |stamp| find(stamp).map(|lease| lease.terms.ttl));
        let (expired, saves): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|(_, update)| *update == LeaseUpdate::Expire);
        for (stamp, _) in expired {
            expiries.push(stamp, leases.key_count(stamp.id));
        }
        let ending = expiries.next(|stamp| {
            let exists = find(stamp).is_some();
            if !exists {
                timers.ended(stamp);
            }
            exists
        });
        let expire = |stamps: Vec<_>| stamps.into_iter().map(|stamp| (stamp, LeaseUpdate::Expire)).collect();
        let entries = once(saves).filter(|saves| !saves.is_empty()).chain(ending.into_iter().map(expire));
        let has_more = new.next().is_some() || timers.has_due(clock.confirmed().time) || !expiries.is_empty();
        Some(Work { term: *term, entries: entries.collect(), has_more, started })
    }

    /// Locks the state of this term. Returns `None` unless this node leads and has applied all entries of earlier leaders. Each term begins
    /// without timers, and so does the time after a promotion.
    fn state(&self) -> Option<MappedMutexGuard<'_, TermState>> {
        let leadership = self.context.leadership();
        let applied = self.context.store.applied().log_id;
        let term = applied.map(|id| id.term).filter(|term| leadership.is_local && leadership.term == *term);
        let mut state = self.state.lock();
        let follow = self.context.store.follow();
        let epoch = follow.epoch;
        let is_outdated =
            state.as_ref().map(|state| (state.term, state.epoch)) != term.map(|term| (term, epoch));
        if is_outdated {
            *state = term.map(|term| TermState {
                term,
                epoch,
                is_following: follow.following.is_some(),
                clock: LeaseClock::new(Instant::now()),
                timers: Timers::default(),
                expiries: Expiries::default(),
                started: None,
            });
        }
        MutexGuard::try_map(state, Option::as_mut).ok()
    }
}

/// The more leases were granted during the last round, the shorter the pause. Otherwise a steady flow of short leases would outrun
/// their expiry.
fn pause(worked: Duration, started: usize) -> Duration {
    let spare = 1.0 - started as f64 / LEASE_UPDATES_MAX as f64;
    DUTY_CYCLE.pause_after(worked).mul_f64(spare)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_keeps_up_with_grants() {
        let worked = Duration::from_millis(10);
        for grants_per_second in [1_000.0, 10_000.0, 50_000.0] {
            let (mut unstarted, mut backlog) = (0, 100_000);
            for _ in 0..10_000 {
                let started = unstarted.min(LEASE_UPDATES_MAX);
                let granted = ((worked + pause(worked, started)).as_secs_f64() * grants_per_second) as usize;
                unstarted = unstarted - started + granted;
                backlog = (backlog + granted).saturating_sub(LEASE_UPDATES_MAX);
            }
            assert!(backlog < 10 * LEASE_UPDATES_MAX, "{backlog} leases at {grants_per_second} per second");
        }
    }
}
