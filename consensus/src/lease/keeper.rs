//! The leader's part: answers keepalives, and proposes what the timers have decided.
//!
//! Invariant: a keepalive is answered after a majority has confirmed the leader. Any later leader starts its timers after that.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::{sleep, timeout};
use vaultdb_kv::limits::LEASE_UPDATES_MAX;
use vaultdb_kv::{unix_ms, Command, LeaseStamp, LeaseUpdate};

use super::timers::Timers;
use crate::context::Context;
use crate::log_entry::SharedCommand;
use crate::read_index::confirmation::ReadIndex;
use crate::transport::message::{LeaseAnswer, LeaseQuestion, Proof};
use crate::write::propose::Proposer;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// With a backlog, the keeper pauses this many times as long as it has worked, which leaves the rest to clients.
const PAUSE_FACTOR: u32 = 12;
const PAUSE_MAX: Duration = Duration::from_millis(250);

pub struct LeaseKeeper {
    context: Arc<Context>,
    read_index: Arc<ReadIndex>,
    state: Mutex<TermState>,
}

#[derive(Default)]
struct TermState {
    /// `None` unless this node leads.
    term: Option<u64>,
    timers: Timers,
    /// All leases up to this one have a timer.
    started: Option<LeaseStamp>,
}

#[derive(Default)]
struct Work {
    term: u64,
    updates: Vec<(LeaseStamp, LeaseUpdate)>,
    has_more: bool,
    /// Timers that were started for new leases.
    started: usize,
}

impl LeaseKeeper {
    pub fn new(context: Arc<Context>, read_index: Arc<ReadIndex>) -> Self {
        Self { context, read_index, state: Mutex::default() }
    }

    /// One answer for each question, if this node leads.
    pub async fn answer(&self, questions: &[LeaseQuestion]) -> Option<Vec<LeaseAnswer>> {
        let index = self.read_index.get_as_leader(Proof::Quorum).await.ok()?;
        let mut applied = self.context.applied.clone();
        let caught_up = applied.wait_for(|applied| *applied >= index);
        timeout(self.context.timing.election_timeout_max(), caught_up).await.ok()?.ok()?;
        let (mut state, leases, now) = (self.state()?, self.context.store.leases(), Instant::now());
        let answer = |&LeaseQuestion { id, renew }| match leases.get(id) {
            Some(lease) => state.timers.answer(lease, renew, now),
            None => LeaseAnswer::Ended,
        };
        Some(questions.iter().map(answer).collect())
    }

    /// Runs for as long as consensus does. Only this task proposes updates, so the log has them in the order of their decision.
    pub async fn run(self: Arc<Self>, proposer: Arc<Proposer>) {
        loop {
            let begun = Instant::now();
            let Work { term, updates, has_more, started } = self.find_work().unwrap_or_default();
            if !updates.is_empty() {
                let command = Command::UpdateLeases { term, updates: updates.clone() }.into();
                let command = SharedCommand::new(Command::Timed { unix_ms: unix_ms(), command }.into());
                let outcome = proposer.propose(std::iter::once(command), begun + PROPOSE_TIMEOUT).await;
                if let ([Ok(done)], Some(mut state)) = (&outcome[..], self.state()) {
                    if done.log_id.term == term && state.term == Some(term) {
                        state.timers.committed(&updates);
                    }
                }
            }
            sleep(if has_more { pause(begun.elapsed(), started) } else { CHECK_INTERVAL }).await;
        }
    }

    fn find_work(&self) -> Option<Work> {
        let (mut state, leases) = (self.state()?, self.context.store.leases());
        // Read after the leases, so that no timer starts before its grant.
        let now = Instant::now();
        let (mut new, mut started) = (leases.stamped_after(state.started), 0);
        for lease in new.by_ref().take(LEASE_UPDATES_MAX) {
            state.timers.start(lease, now);
            state.started = Some(lease.stamp());
            started += 1;
        }
        let find = |stamp: LeaseStamp| leases.get(stamp.id).filter(|lease| lease.stamp() == stamp);
        let updates = state.timers.take_due(now, |stamp| find(stamp).map(|lease| lease.terms.ttl));
        let has_more = new.next().is_some() || state.timers.has_due(now);
        Some(Work { term: state.term?, updates, has_more, started })
    }

    /// `None` unless this node leads and has applied all entries of earlier leaders. Each term begins without timers.
    fn state(&self) -> Option<MutexGuard<'_, TermState>> {
        let (leadership, applied) = (self.context.leadership(), self.context.store.applied().log_id);
        let term = applied.map(|id| id.term).filter(|term| leadership.is_local && leadership.term == *term);
        let mut state = self.state.lock();
        if state.term != term {
            *state = TermState { term, ..TermState::default() };
        }
        term.map(|_| state)
    }
}

/// The more leases were granted during the last round, the shorter the pause. Otherwise a steady flow of short leases would outrun
/// their expiry.
fn pause(worked: Duration, started: usize) -> Duration {
    let spare = 1.0 - started as f64 / LEASE_UPDATES_MAX as f64;
    PAUSE_MAX.min(worked * PAUSE_FACTOR).mul_f64(spare)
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
