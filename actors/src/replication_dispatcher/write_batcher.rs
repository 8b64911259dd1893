//! Collects the writes of one web worker, or of another thread that writes.
//!
//! The writes that a worker's requests submit in one turn of its event loop are sent to the dispatcher as one message,
//! and the worker is woken once for all answers of a batch: a change of threads for each write would cost more than the
//! rest of its path through this node. Runs on the worker's thread.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{oneshot, Notify};
use tokio::time::{sleep, sleep_until, timeout_at};
use vaultdb_consensus::tasks::spawn_local;
use vaultdb_kv::WriteError;

use super::actor::{ReplicationDispatcher, Submit};
use super::write::{PendingWrite, Progress, QueuedWrite, Ticket, WorkerResults, WriteResult};
use crate::fairness::stopwatch::{self, Phase, Spent};
use crate::node_state::{KnownLeader, NodeState};
use crate::replica::Ack;
use crate::runtime::mailbox::{Mailbox, NoActor};

/// Time between two attempts to reach an actor that is being restarted.
pub(crate) const RESTART_POLL: Duration = Duration::from_millis(5);

pub(crate) struct WriteBatcher {
    state: Arc<NodeState>,
    /// Submitted in this turn of the event loop.
    next: RefCell<Vec<QueuedWrite>>,
    has_writes: Rc<Notify>,
    results: Arc<WorkerResults>,
}

impl WriteBatcher {
    /// Called on the worker's thread, whose arbiter runs the two tasks of the batcher.
    pub fn start(dispatcher: Mailbox<ReplicationDispatcher>, state: Arc<NodeState>) -> Rc<Self> {
        let batcher = Rc::new(Self {
            state: state.clone(),
            next: RefCell::default(),
            has_writes: Rc::default(),
            results: Arc::default(),
        });
        let weak = Rc::downgrade(&batcher);
        let has_writes = batcher.has_writes.clone();
        spawn_local(send_batches(weak.clone(), has_writes, dispatcher, state));
        spawn_local(deliver_results(weak, batcher.results.clone()));
        batcher
    }

    /// Replicates one command, and tells from the state of the write what an error means.
    pub async fn write(&self, write: Arc<PendingWrite>) -> WriteResult {
        let deadline = write.deadline;
        if !self.state.is_serving() {
            return Err(WriteError::Unavailable);
        }
        let ticket = Ticket::new(write.clone());
        let log_index = Cell::new(None);
        let leader = self.state.known_leader();
        let _timer = stopwatch::time_with(|| self.explain_wait(&write, log_index.get(), leader));
        match timeout_at(deadline.into(), self.submit(write.clone())).await {
            // The dispatcher stops its attempts a little early. etcd's clients expect a write without a leader to time out.
            Ok(Ok(Err(WriteError::NoLeader))) => {
                sleep_until(deadline.into()).await;
                Err(WriteError::NoLeader)
            }
            Ok(Ok(result)) => result.inspect(|committed| log_index.set(Some(committed.log_id.index))),
            // The dispatcher dropped the write without an answer.
            Ok(Err(_)) => Err(match ticket.give_up() {
                Progress::NotSent | Progress::Refused => WriteError::Unavailable,
                Progress::Sent => WriteError::unknown("the replication dispatcher failed"),
            }),
            Err(_) => Err(match ticket.give_up() {
                Progress::Refused => WriteError::NoLeader,
                Progress::NotSent if !self.knows_leader() => WriteError::NoLeader,
                Progress::NotSent => WriteError::Overloaded,
                Progress::Sent => WriteError::unknown("timed out"),
            }),
        }
    }

    /// Notes the stages that the write has passed in the log. Returns the phase for the rest of its time.
    fn explain_wait(
        &self,
        write: &PendingWrite,
        log_index: Option<u64>,
        leader: Option<KnownLeader>,
    ) -> Phase {
        let has_lasted = |leader: &KnownLeader| self.state.known_leader() == Some(*leader);
        let Some((replica, leader)) = self.state.replica().zip(leader.filter(has_lasted)) else {
            return Phase::Leader;
        };
        let mut spent = Spent::default();
        match write.sent.get() {
            None => {}
            Some(sent) if !leader.is_local => spent.add(Phase::Leader, sent.elapsed()),
            Some(sent) => {
                let [fsync, followers, applying] = replica.stages().explain(*sent, log_index);
                spent.add(Phase::Fsync, fsync);
                if write.ack == Ack::Majority {
                    spent.add(Phase::Followers, followers);
                    spent.add(Phase::Applying, applying);
                }
            }
        }
        stopwatch::add(spent);
        Phase::Queue
    }

    fn knows_leader(&self) -> bool {
        self.state.known_leader().is_some()
    }

    /// The receiver fails if the write was dropped without an answer. Its state then says what that means.
    fn submit(&self, write: Arc<PendingWrite>) -> oneshot::Receiver<WriteResult> {
        let (caller, result) = oneshot::channel();
        let mut next = self.next.borrow_mut();
        next.push(QueuedWrite { write, caller, results: self.results.clone() });
        if next.len() == 1 {
            // The task runs after the requests that are ready now, so that their writes are sent together.
            self.has_writes.notify_one();
        }
        result
    }
}

impl Drop for WriteBatcher {
    fn drop(&mut self) {
        // Ends both tasks.
        self.has_writes.notify_one();
        self.results.wake_worker();
    }
}

async fn send_batches(
    batcher: Weak<WriteBatcher>,
    has_writes: Rc<Notify>,
    dispatcher: Mailbox<ReplicationDispatcher>,
    state: Arc<NodeState>,
) {
    loop {
        has_writes.notified().await;
        let Some(writes) = batcher.upgrade().map(|batcher| batcher.next.take()) else { return };
        let mut message = Submit(writes);
        while let Err(NoActor(undelivered)) = dispatcher.post(message) {
            message = undelivered;
            message.0.retain(|next| !next.write.is_abandoned() && Instant::now() < next.write.deadline);
            if message.0.is_empty() || !state.is_serving() {
                break;
            }
            sleep(RESTART_POLL).await;
        }
    }
}

async fn deliver_results(batcher: Weak<WriteBatcher>, results: Arc<WorkerResults>) {
    while batcher.strong_count() > 0 {
        results.deliver().await;
    }
}
