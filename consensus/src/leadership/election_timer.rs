//! Starts an election when no leader was heard for a random election timeout.
//!
//! openraft's own timer waits for the end of the leader's lease and then for a whole election timeout. Only the lease is
//! needed for safety, so openraft's timer is off and this one starts an election soon after the lease. It cannot shorten
//! a lease: until its end openraft refuses the pre-vote.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::sleep_until;
use vaultdb_kv::failpoint;

use crate::context::Context;
use crate::options::Timing;
use crate::raft::pacing::PAUSE;
use crate::site::Rank;
use crate::transport::message::VoteCall;

/// Pause between the elections of a node that founds a cluster and waits for the others to listen.
const FOUNDING_RETRY: Duration = Duration::from_millis(50);
const ABSTAINED_TIMEOUTS_MAX: u32 = 8;

/// When this node last heard from a leader or gave a vote.
#[derive(Debug)]
pub struct ElectionClock {
    since: Mutex<Instant>,
    /// When the last entries arrived, and whether some were committed without this node.
    entries: Mutex<Option<(Instant, bool)>>,
    /// When this node asked for pre-votes, unless it has had to repeat that.
    first_asked: Mutex<Option<Instant>>,
}

impl ElectionClock {
    pub fn new(since: Instant) -> Self {
        Self { since: Mutex::new(since), entries: Mutex::default(), first_asked: Mutex::default() }
    }

    /// Restarts the timer at `at`, unless it was restarted later.
    pub fn reset(&self, at: Instant) {
        let mut since = self.since.lock();
        *since = at.max(*since);
    }

    pub fn note_entries(&self, at: Instant, trails: bool) {
        *self.entries.lock() = Some((at, trails));
    }

    /// Whether to refuse a pre-vote that has crossed this node's own. If both were granted, each node would vote for itself, which is
    /// likely on a slow network. Of two equal logs, the lower id goes first, but only in its first attempt: it may be unable to win.
    pub fn goes_before(&self, rival: &VoteCall, context: &Context) -> bool {
        self.first_asked.lock().is_some_and(|at| at.elapsed() < context.timing.vote_pause() / 2)
            && context.me.id < rival.vote.node_id
            && context.raft.metrics().borrow_watched().last_log_index == rival.last.map(|last| last.index)
    }

    /// If the leader fails during writes, only the followers of its quorum can win (see [`crate::raft::pacing`]). They take the
    /// first half of the range of timeouts, so that the first of them is as early as the first of all would be.
    fn adjust(&self, timeout: Duration, timing: &Timing) -> Duration {
        let is_recent = |at| self.since().saturating_duration_since(at) <= 2 * PAUSE;
        match *self.entries.lock() {
            Some((at, true)) if is_recent(at) => (timeout + timing.election_timeout_max()) / 2,
            Some((at, false)) if is_recent(at) => (timeout + timing.vote_pause()) / 2,
            _ => timeout,
        }
    }

    fn since(&self) -> Instant {
        *self.since.lock()
    }
}

/// A failed pre-vote is repeated after this part of the shortest election timeout at the earliest: a round trip takes no
/// longer, see [`super::timeout_check`].
const RETRY_DIVISOR: u32 = 4;

/// Uniformly distributed over the range of the election timeouts, so that two nodes rarely campaign at once.
fn election_timeout(timing: &Timing) -> Duration {
    // The keys of a `RandomState` are random, and so is the hash of nothing.
    let random = RandomState::new().hash_one(());
    let range = timing.election_timeout_max().saturating_sub(timing.vote_pause());
    let micros = u64::try_from(range.as_micros()).unwrap_or(u64::MAX).max(1);
    timing.vote_pause() + Duration::from_micros(random % micros)
}

/// The shorter wait after a failed pre-vote, for example while the others start. There is no lease to wait for, and a
/// pre-vote disturbs nobody.
fn retry_timeout(timing: &Timing, election_timeout: Duration) -> Duration {
    election_timeout - timing.vote_pause() + timing.vote_pause() / RETRY_DIVISOR
}

/// How long to wait after `since`, the last reset of the timer. `asked`: when this node last asked for pre-votes.
fn wait_after(
    since: Instant,
    asked: Option<Instant>,
    timing: &Timing,
    election_timeout: Duration,
) -> Duration {
    match asked.is_some_and(|asked| since <= asked) {
        // Had the pre-vote succeeded, this node would have voted for itself and reset the timer.
        true => retry_timeout(timing, election_timeout),
        false => election_timeout,
    }
}

/// How much longer a tiebreaker waits, so that all other voters have tried first. Not without pre-vote: their lost elections would
/// then restart its timer for ever, even if only the tiebreaker can win.
fn head_start_of_others(rank: Rank, pre_vote: bool, timing: &Timing) -> Duration {
    match rank {
        Rank::Tiebreaker if failpoint::is_on("tiebreaker-never-campaigns") => Duration::from_secs(3_600),
        Rank::Tiebreaker if pre_vote => timing.election_timeout_max(),
        Rank::Tiebreaker | Rank::Priority(_) => Duration::ZERO,
    }
}

pub struct ElectionTimer {
    pub context: Arc<Context>,
    pub clock: Arc<ElectionClock>,
    pub pre_vote: bool,
}

impl ElectionTimer {
    /// Runs for as long as consensus does. `founding`: nobody can lead yet, so there is no lease to wait for.
    pub async fn run(self, founding: bool) {
        if founding || self.is_only_voter() {
            self.first_election().await;
        }
        let head_start = head_start_of_others(self.context.own_rank(), self.pre_vote, &self.context.timing);
        let mut asked = None;
        loop {
            let timing = &self.context.timing;
            let timeout = election_timeout(timing);
            loop {
                let since = self.since();
                let due =
                    since + head_start + wait_after(since, asked, timing, self.clock.adjust(timeout, timing));
                if due <= Instant::now() {
                    break;
                }
                sleep_until(due.into()).await;
            }
            // The next wait begins here, whatever the outcome.
            let now = Instant::now();
            let is_retry = asked.is_some_and(|asked| self.since() <= asked);
            self.clock.reset(now);
            let campaigns = !self.context.is_leader() && !self.abstains();
            asked = (campaigns && self.pre_vote).then_some(now);
            *self.clock.first_asked.lock() = asked.filter(|_| !is_retry);
            if campaigns {
                self.campaign().await;
            }
        }
    }

    /// A node that has resigned has the longest log, and would win. It campaigns only if the others fail to elect a leader.
    fn abstains(&self) -> bool {
        let Context { network_fault, leaderless, timing, .. } = &*self.context;
        network_fault.resignation(Instant::now().into()).is_some()
            && *leaderless.borrow() < timing.election_timeout_max() * ABSTAINED_TIMEOUTS_MAX
    }

    /// The last reset of the timer, which may lie ahead. An election in progress resets it: a new one would void the votes that
    /// other nodes are making durable.
    fn since(&self) -> Instant {
        if let Some(decided) = self.context.log_progress.election_decided() {
            self.clock.reset(decided);
        }
        self.clock.since()
    }

    async fn first_election(&self) {
        let end = Instant::now() + self.context.timing.election_timeout_max();
        let mut leadership = self.context.leadership.subscribe();
        while Instant::now() < end {
            let asked = Instant::now();
            self.campaign().await;
            // Without pre-vote each attempt raises the term and voids the votes of the one before.
            if !self.pre_vote {
                return;
            }
            // The same holds after a successful pre-vote, so that election gets its time.
            let mut failed = false;
            while !failed && Instant::now() < end {
                let led = leadership.wait_for(|leadership| leadership.leader.is_some());
                if tokio::time::timeout(FOUNDING_RETRY, led).await.is_ok() {
                    return;
                }
                failed = self.since() <= asked;
            }
        }
    }

    async fn campaign(&self) {
        let pre_vote = self.pre_vote && !self.is_only_voter();
        // An error means that consensus has stopped, which ends this task.
        drop(self.context.raft.trigger().elect(pre_vote).await);
    }

    fn is_only_voter(&self) -> bool {
        let membership = self.context.membership();
        let mut voters = membership.voter_ids();
        voters.next() == Some(self.context.me.id) && voters.next().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMING: Timing =
        Timing { heartbeat_interval_ms: 50, election_timeout_ms_min: 250, election_timeout_ms_max: 400 };

    #[test]
    fn timeouts_are_spread_over_the_range() {
        let timeouts: Vec<Duration> = (0..1_000).map(|_| election_timeout(&TIMING)).collect();
        let (least, most) = (Duration::from_millis(250), Duration::from_millis(400));
        assert!(timeouts.iter().all(|timeout| (least..most).contains(timeout)));
        let retries = (Duration::from_micros(62_500), Duration::from_micros(212_500));
        let retry = |timeout: &Duration| retry_timeout(&TIMING, *timeout);
        assert!(timeouts.iter().map(retry).all(|retry| (retries.0..retries.1).contains(&retry)));
        let early = timeouts.iter().filter(|timeout| **timeout < Duration::from_millis(325)).count();
        assert!((300..700).contains(&early), "{early} of 1000 in the first half");
    }

    #[test]
    fn followers_with_the_latest_entries_campaign_first_but_never_within_the_lease() {
        let clock = ElectionClock::new(Instant::now());
        let range = || [250, 400].map(|ms| clock.adjust(Duration::from_millis(ms), &TIMING).as_millis());
        for (trails, expected) in [(false, [250, 325]), (true, [325, 400])] {
            clock.note_entries(clock.since(), trails);
            assert_eq!(range(), expected);
        }
        clock.reset(clock.since() + 3 * PAUSE);
        assert_eq!(range(), [250, 400]);
    }

    /// Only a failed pre-vote is repeated soon.
    #[test]
    fn an_election_in_flight_is_not_cut_short() {
        let timeout = Duration::from_millis(300);
        let asked = Instant::now();
        let voted = asked + Duration::from_millis(1);
        let wait = |since, asked| wait_after(since, asked, &TIMING, timeout);
        assert_eq!(wait(asked, None), timeout);
        assert_eq!(wait(voted, Some(asked)), timeout);
        assert!(wait(asked, Some(asked)) < timeout);
    }

    #[test]
    fn a_tiebreaker_campaigns_after_all_others() {
        let head_start = |rank, pre_vote| head_start_of_others(rank, pre_vote, &TIMING);
        assert!(head_start(Rank::Tiebreaker, true) >= TIMING.election_timeout_max());
        assert!(
            head_start(Rank::Tiebreaker, false).is_zero() && head_start(Rank::Priority(0), true).is_zero()
        );
    }

    #[test]
    fn the_clock_only_advances() {
        let clock = ElectionClock::new(Instant::now());
        let now = Instant::now() + Duration::from_secs(1);
        clock.reset(now);
        clock.reset(now - Duration::from_millis(500));
        assert_eq!(clock.since(), now);
    }
}
