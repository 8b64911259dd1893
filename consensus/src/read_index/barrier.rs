//! Reads wait here until the local store is fresh enough. All reads that wait share one request for a read index, a round.
//!
//! Invariant: a read joins only a round that begins after the read arrived, and continues only when the local store has
//! applied the read index of that round. The store then has every write that was acknowledged before the round began. So
//! the time since the last such round began bounds the staleness of the store, by this node's own clock alone.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{timeout, timeout_at};
use vaultdb_kv::{failpoint, Consistency, Freshness, ReadError};
use vaultdb_storage::StateMachine;

use super::batches::{serve_batches, Batching, ROUNDS};
use super::confirmation::ReadIndex;
use crate::context::Context;
use crate::tasks::spawn;
use crate::transport::message::ReadOnlyOption;

/// Reads that may wait for each kind of proof.
const WAITING_MAX: usize = 65_536;
/// Pause before a failed round is repeated, unless leadership changes sooner.
const RETRY: Duration = Duration::from_millis(25);
/// Longest wait of a read with bounded staleness for a round.
const STALE_READ_WAIT_MAX: Duration = Duration::from_millis(250);
/// How long after its deadline a read still waits for the answer of its round, which knows the reason.
const ANSWER_GRACE: Duration = Duration::from_millis(20);

struct Waiter {
    deadline: Instant,
    answer: oneshot::Sender<Result<(), ReadError>>,
}

/// Usable from any thread.
pub struct ReadBarrier {
    quorum: mpsc::Sender<Waiter>,
    lease: mpsc::Sender<Waiter>,
    last_round: Arc<LastRound>,
    applied: watch::Receiver<u64>,
    store: Arc<StateMachine>,
}

/// When the last successful round began: the store has every write that was acknowledged before.
struct LastRound {
    origin: Instant,
    /// In nanoseconds after `origin`; 0 before the first.
    begun: AtomicU64,
}

impl LastRound {
    fn record(&self, begun: Instant) {
        let nanos = begun.saturating_duration_since(self.origin).as_nanos();
        self.begun.fetch_max(u64::try_from(nanos).unwrap_or(u64::MAX), Ordering::AcqRel);
    }

    fn staleness(&self) -> Option<Duration> {
        match self.begun.load(Ordering::Acquire) {
            0 => None,
            nanos => Some((self.origin + Duration::from_nanos(nanos)).elapsed()),
        }
    }

    fn is_within(&self, allowed: Duration) -> bool {
        self.staleness().is_some_and(|staleness| staleness <= allowed)
    }
}

impl ReadBarrier {
    /// Must be called on the consensus runtime. `share`: whether reads share rounds; off only in benchmarks.
    pub fn spawn(context: &Arc<Context>, read_index: &Arc<ReadIndex>, started: Instant, share: bool) -> Self {
        let last_round = Arc::new(LastRound { origin: started, begun: AtomicU64::new(0) });
        let batching = if share { ROUNDS } else { Batching { batch_max: 1, in_flight_max: 1, ..ROUNDS } };
        let queue = |option| {
            let context = context.clone();
            let read_index = read_index.clone();
            let last_round = last_round.clone();
            let (waiters, queue) = mpsc::channel(WAITING_MAX);
            let rounds =
                Arc::new(Rounds { context, read_index, last_round, option, has_its_place: false.into() });
            let serve = move |waiters| rounds.clone().serve(waiters);
            spawn(serve_batches(queue, batching, serve));
            waiters
        };
        Self {
            quorum: queue(ReadOnlyOption::Quorum),
            lease: queue(ReadOnlyOption::Lease),
            last_round: last_round.clone(),
            applied: context.applied.clone(),
            store: context.store.clone(),
        }
    }

    pub fn is_fresh(&self, wanted: &Freshness) -> bool {
        match wanted.consistency {
            Consistency::Linearizable | Consistency::Lease => false,
            Consistency::Stale => {
                wanted.max_staleness.is_none_or(|allowed| self.last_round.is_within(allowed))
                    && wanted.min_revision.is_none_or(|least| self.store.revision() >= least)
            }
        }
    }

    pub async fn wait(&self, wanted: &Freshness, deadline: Instant) -> Result<(), ReadError> {
        if failpoint::is_on("reads-unconfirmed") {
            return Ok(());
        }
        match wanted.consistency {
            Consistency::Linearizable => wait(&self.quorum, deadline).await?,
            Consistency::Lease => wait(&self.lease, deadline).await?,
            Consistency::Stale => {
                if let Some(allowed) = wanted.max_staleness {
                    self.bound_staleness(allowed, deadline).await?;
                }
            }
        }
        match wanted.min_revision {
            Some(least) => {
                let reached = |_| self.store.revision() >= least;
                catch_up(&self.store, self.applied.clone(), reached, deadline).await
            }
            None => Ok(()),
        }
    }

    /// Waits for a round unless the last one is recent enough.
    async fn bound_staleness(&self, allowed: Duration, deadline: Instant) -> Result<(), ReadError> {
        if self.last_round.is_within(allowed) {
            return Ok(());
        }
        let give_up = Instant::now() + allowed.min(STALE_READ_WAIT_MAX);
        match wait(&self.lease, deadline.min(give_up)).await {
            Err(error @ (ReadError::Overloaded | ReadError::Unavailable)) => Err(error),
            // Unless the round itself took longer than allowed.
            Ok(()) if self.last_round.is_within(allowed) => Ok(()),
            Ok(()) | Err(_) => Err(ReadError::TooStale { allowed, staleness: self.last_round.staleness() }),
        }
    }
}

async fn wait(queue: &mpsc::Sender<Waiter>, deadline: Instant) -> Result<(), ReadError> {
    let (answer, answered) = oneshot::channel();
    match queue.try_send(Waiter { deadline, answer }) {
        Ok(()) => {}
        Err(mpsc::error::TrySendError::Full(_)) => return Err(ReadError::Overloaded),
        Err(mpsc::error::TrySendError::Closed(_)) => return Err(ReadError::Unavailable),
    }
    match timeout_at((deadline + ANSWER_GRACE).into(), answered).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(ReadError::Unavailable),
        Err(_) => Err(ReadError::NoLeader),
    }
}

struct Rounds {
    context: Arc<Context>,
    read_index: Arc<ReadIndex>,
    last_round: Arc<LastRound>,
    option: ReadOnlyOption,
    /// Remembers that [`Rounds::has_its_place`] was true, which is final.
    has_its_place: AtomicBool,
}

impl Rounds {
    /// Repeats a round until it succeeds. A waiter whose deadline passes before gets an error.
    async fn serve(self: Arc<Self>, mut waiters: Vec<Waiter>) {
        let context = &*self.context;
        let mut leadership = context.leadership.subscribe();
        loop {
            leadership.borrow_and_update();
            let begun = Instant::now();
            // A leader that hangs must not block the round beyond the next election.
            let longest = context.timing.election_timeout_max();
            let index = tokio::select! {
                index = timeout(longest, self.read_index.get_quickly(self.option)) => {
                    index.map_err(|_| "no response".to_owned()).and_then(|index| index)
                }
                _ = leadership.changed() => Err("leadership changed".to_owned()),
            };
            match index {
                Ok(index) => return self.finish(begun, waiters, index).await,
                Err(reason) => log::debug!("read index: {reason}"),
            }
            if context.has_stopped() {
                return answer_all(waiters, &Err(ReadError::Unavailable));
            }
            drop(timeout(RETRY, leadership.changed()).await);
            let now = Instant::now();
            let (waiting, late) = waiters.into_iter().partition(|waiter| waiter.deadline > now);
            // Without an answer, a caller that still waits would conclude that the node is stopping.
            answer_all(late, &Err(ReadError::NoLeader));
            waiters = waiting;
            waiters.retain(|waiter| !waiter.answer.is_closed());
            if waiters.is_empty() {
                return;
            }
        }
    }

    /// A node that replaces a voter of its name serves these reads only once it has that vote. Tools take such a read as the sign that
    /// the next node may be stopped.
    fn has_its_place(&self) -> bool {
        if self.has_its_place.load(Ordering::Relaxed) {
            return true;
        }
        let (me, Ok(membership)) = (&self.context.me, self.context.applied_membership()) else { return true };
        let is_former = |id| id < me.id && membership.get_node(&id).is_some_and(|node| node.name == me.name);
        let stays_learner = membership.get_node(&me.id).is_some_and(|node| node.stays_learner);
        let has_its_place = stays_learner || !membership.voter_ids().any(is_former);
        self.has_its_place.store(has_its_place, Ordering::Relaxed);
        has_its_place
    }

    async fn finish(&self, begun: Instant, waiters: Vec<Waiter>, index: u64) {
        let Some(last) = waiters.iter().map(|w| w.deadline).max() else { return };
        let reached =
            |applied| (applied >= index && self.has_its_place()) || failpoint::is_on("read-before-apply");
        let result = catch_up(&self.context.store, self.context.applied.clone(), reached, last).await;
        if result.is_ok() {
            let begun = if failpoint::is_on("staleness-understated") { Instant::now() } else { begun };
            self.last_round.record(begun);
        }
        answer_all(waiters, &result);
    }
}

/// Waits until `reached` is true of the applied index. Checks again after each change of it.
async fn catch_up(
    store: &StateMachine,
    mut applied: watch::Receiver<u64>,
    reached: impl Fn(u64) -> bool,
    deadline: Instant,
) -> Result<(), ReadError> {
    let waited = timeout_at(deadline.into(), applied.wait_for(|applied| reached(*applied))).await;
    match waited.map(|reached| reached.is_ok()) {
        Ok(true) => Ok(()),
        Ok(false) => Err(ReadError::Unavailable),
        Err(_) => Err(ReadError::Behind { revision: store.revision() }),
    }
}

fn answer_all(waiters: Vec<Waiter>, result: &Result<(), ReadError>) {
    for waiter in waiters {
        // A reader that has given up needs no answer.
        drop(waiter.answer.send(result.clone()));
    }
}
