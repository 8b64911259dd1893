//! One write on its way through the dispatcher, and the reply to its caller.
//!
//! The caller and the dispatcher share an atomic state, so that the caller knows whether its write was sent to
//! consensus, whatever happens to the dispatcher. Invariant: a write is sent only after its state changed to `SENT`,
//! which is impossible once the caller gave up.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{oneshot, Notify};
use vaultdb_consensus::api::Committed;
use vaultdb_kv::{Command, WriteError};

use crate::fairness::cost::KEY_COST;
use crate::fairness::Flow;
use crate::replica::Ack;

pub(crate) type WriteResult = Result<Committed, WriteError>;

/// Waits in a queue; never sent to consensus.
const QUEUED: u8 = 0;
/// Sent to consensus; the outcome is open.
const SENT: u8 = 1;
/// Sent and definitely refused; waits for another attempt.
const REFUSED: u8 = 2;
/// The caller went away or was answered.
const ABANDONED: u8 = 3;

/// Memory that a queued write takes beside its keys and values, in bytes.
const OVERHEAD_BYTES: usize = 128;

/// With this much time left, a write is sent again however long its leader has refused it.
const RETRY_MARGIN_MAX: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy)]
struct RefusingLeader {
    term: u64,
    since: Instant,
}

#[derive(Debug)]
pub(crate) struct PendingWrite {
    state: AtomicU8,
    /// The last leader that has responded with a refusal.
    refusing_leader: Mutex<Option<RefusingLeader>>,
    pub ack: Ack,
    pub bytes: usize,
    pub flow: Flow,
    pub cost: u64,
    pub arrived: Instant,
    /// When it was first sent to consensus.
    pub sent: OnceLock<Instant>,
    pub deadline: Instant,
    pub command: Arc<Command>,
}

/// How far a write had come when its caller gave up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// Certainly not applied: it was never sent to consensus, and will not be.
    NotSent,
    /// Certainly not applied: every attempt was refused, and there will be no other.
    Refused,
    /// May be applied, now or later.
    Sent,
}

impl PendingWrite {
    pub fn new(command: Command, ack: Ack, deadline: Instant) -> Arc<Self> {
        Self::touching(1, command, ack, deadline)
    }

    /// The write belongs to the flow of this task.
    pub fn touching(keys: u64, command: Command, ack: Ack, deadline: Instant) -> Arc<Self> {
        let bytes = command.payload_bytes() + OVERHEAD_BYTES;
        let command = Arc::new(command);
        let state = AtomicU8::new(QUEUED);
        let arrived = Instant::now();
        let flow = Flow::current();
        let cost = bytes as u64 + keys * KEY_COST;
        Arc::new(Self {
            state,
            refusing_leader: Mutex::default(),
            ack,
            bytes,
            flow,
            cost,
            arrived,
            sent: OnceLock::new(),
            deadline,
            command,
        })
    }

    /// Must be called before the write is sent; `false` if the caller gave up.
    pub fn mark_sent(&self) -> bool {
        self.state
            .try_update(Ordering::AcqRel, Ordering::Acquire, |state| {
                matches!(state, QUEUED | REFUSED).then_some(SENT)
            })
            .is_ok()
    }

    /// Called after a definite refusal; `false` if the caller gave up.
    pub fn mark_refused(&self) -> bool {
        self.state.compare_exchange(SENT, REFUSED, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    pub fn was_refused(&self) -> bool {
        self.state.load(Ordering::Acquire) == REFUSED
    }

    pub fn note_refusing_leader(&self, term: u64, now: Instant) {
        let mut known = self.refusing_leader.lock();
        if known.is_none_or(|leader| leader.term != term) {
            *known = Some(RefusingLeader { term, since: now });
        }
    }

    /// Whether it is too late to send the write to the leader of this term.
    ///
    /// An attempt that is still on its way at the deadline makes the outcome unknown. The longer a leader has refused the write, the
    /// less another attempt is worth that risk. A new leader refuses only for milliseconds, so it gets nearly all the time.
    pub fn is_too_late_for(&self, term: u64, now: Instant) -> bool {
        let refused_for = match *self.refusing_leader.lock() {
            Some(leader) if leader.term == term => now.saturating_duration_since(leader.since),
            _ => return now >= self.deadline,
        };
        let margin = RETRY_MARGIN_MAX.min(refused_for / 3);
        now + margin >= self.deadline
    }

    pub fn is_abandoned(&self) -> bool {
        self.state.load(Ordering::Acquire) == ABANDONED
    }
}

/// Owned by the caller. Dropping it abandons the write, unless it was sent already.
#[derive(Debug)]
pub(crate) struct Ticket(Arc<PendingWrite>);

impl Ticket {
    pub fn new(write: Arc<PendingWrite>) -> Self {
        Self(write)
    }

    pub fn give_up(self) -> Progress {
        self.abandon()
    }

    fn abandon(&self) -> Progress {
        match self.0.state.swap(ABANDONED, Ordering::AcqRel) {
            QUEUED => Progress::NotSent,
            REFUSED => Progress::Refused,
            _ => Progress::Sent,
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.abandon();
    }
}

/// Results for the callers on one web worker, which is woken once for those of a whole batch. Bounded by the number of
/// admitted writes.
#[derive(Default)]
pub(crate) struct WorkerResults {
    arrived: Mutex<Vec<(oneshot::Sender<WriteResult>, WriteResult)>>,
    wake: Notify,
}

impl WorkerResults {
    pub fn wake_worker(&self) {
        self.wake.notify_one();
    }

    /// Waits until the worker is woken, and passes the results on to the callers.
    pub async fn deliver(&self) {
        self.wake.notified().await;
        let arrived = std::mem::take(&mut *self.arrived.lock());
        for (caller, result) in arrived {
            // A caller that went away needs no answer.
            let _ = caller.send(result);
        }
    }
}

/// A write with the way back to its caller. If it is dropped without an answer, the caller learns that at once and
/// concludes from the state of the write what happened.
pub(crate) struct QueuedWrite {
    pub write: Arc<PendingWrite>,
    pub caller: oneshot::Sender<WriteResult>,
    pub results: Arc<WorkerResults>,
}

impl QueuedWrite {
    /// The worker must be woken afterwards.
    pub fn answer(self, result: WriteResult) -> Arc<WorkerResults> {
        self.results.arrived.lock().push((self.caller, result));
        self.results
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pending() -> (Arc<PendingWrite>, Ticket) {
        let write = PendingWrite::new(Command::Set { pairs: vec![] }, Ack::Majority, Instant::now());
        (write.clone(), Ticket::new(write))
    }

    /// An abandoned write is never sent, and a write that was sent is never reported as not applied.
    #[test]
    fn either_the_caller_or_the_dispatcher_wins() {
        let (write, ticket) = pending();
        assert_eq!(ticket.give_up(), Progress::NotSent);
        assert!(!write.mark_sent());

        let (write, ticket) = pending();
        assert!(write.mark_sent());
        assert!(!write.mark_sent(), "sent only once");
        assert_eq!(ticket.give_up(), Progress::Sent);
        assert!(!write.mark_refused(), "a late refusal does not make it sendable");

        let (write, ticket) = pending();
        assert!(write.mark_sent() && write.mark_refused() && write.was_refused());
        assert!(write.mark_sent() && write.mark_refused(), "a refused write can be sent again");
        assert_eq!(ticket.give_up(), Progress::Refused);
        assert!(write.is_abandoned() && !write.mark_sent());

        let (write, ticket) = pending();
        drop(ticket);
        assert!(!write.mark_sent(), "the caller went away");
    }

    #[test]
    fn a_refusing_leader_is_not_asked_again_just_before_the_deadline() {
        let ms = Duration::from_millis;
        for (timeout, margin) in [(ms(40), ms(10)), (ms(500), ms(125)), (ms(60_000), ms(250))] {
            let start = Instant::now();
            let deadline = start + timeout;
            let write = PendingWrite::new(Command::Set { pairs: vec![] }, Ack::Majority, deadline);
            assert!(!write.is_too_late_for(7, deadline - ms(1)), "the first attempt has all the time");
            assert!(write.is_too_late_for(7, deadline));

            write.note_refusing_leader(7, start);
            write.note_refusing_leader(7, start + timeout / 2);
            assert!(!write.is_too_late_for(7, deadline - margin - ms(1)));
            assert!(write.is_too_late_for(7, deadline - margin));

            assert!(!write.is_too_late_for(8, deadline - ms(1)), "a new leader has all the time");
            write.note_refusing_leader(8, deadline - ms(9));
            assert!(!write.is_too_late_for(8, deadline - ms(4)), "its first refusal takes little of it");
        }
    }
}
