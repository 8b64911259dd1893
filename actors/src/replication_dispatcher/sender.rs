//! Sends the writes of one queue in batches, and sees each batch to its end: committed, refused (and queued again), or
//! unknown. Several batches may be in flight. They reach consensus in the order in which they were taken.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use actix::{Message, WeakRecipient};
use tokio::sync::Notify;
use tokio::time::{timeout, timeout_at};
use vaultdb_consensus::api::ProposeError;
use vaultdb_kv::{ApplyResult, Backoff, Refusal, WriteError};

use super::queue::Queue;
use super::write::QueuedWrite;
use crate::raft_node::{Delivered, Propose, RaftNodeActor};
use crate::replica::{Ack, Batch, Outcomes};
use crate::runtime::mailbox::Mailbox;

/// Consensus answers a batch by its deadline. After this additional time the sender no longer relies on that.
const BATCH_GRACE: Duration = Duration::from_millis(500);
/// A pause follows a definite refusal, and ends when leadership changes.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(160));

/// A sender ended before its queue was empty: it panicked.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct SenderStopped;

pub(crate) struct Sender {
    pub queue: Queue,
    raft: Mailbox<RaftNodeActor>,
    dispatcher: WeakRecipient<SenderStopped>,
    /// At most one task takes batches from the queue.
    is_running: Cell<bool>,
    /// The present leader has refused a batch, and no pause has followed yet.
    must_pause: Cell<bool>,
    backoff: RefCell<Backoff>,
    /// Of the leader that batches were last sent to.
    term: Cell<u64>,
    leader_changed: Notify,
}

/// Held by the task that takes batches.
struct Running(Rc<Sender>);

impl Drop for Running {
    fn drop(&mut self) {
        let sender = &self.0;
        sender.is_running.set(false);
        if sender.queue.has_work() {
            // By message, because a task cannot be spawned while its thread ends.
            if let Some(dispatcher) = sender.dispatcher.upgrade() {
                dispatcher.do_send(SenderStopped);
            }
        }
    }
}

impl Sender {
    pub fn new(
        queue: Queue,
        raft: Mailbox<RaftNodeActor>,
        dispatcher: WeakRecipient<SenderStopped>,
    ) -> Rc<Self> {
        Rc::new(Self {
            queue,
            raft,
            dispatcher,
            is_running: Cell::default(),
            must_pause: Cell::default(),
            backoff: RefCell::new(BACKOFF),
            term: Cell::default(),
            leader_changed: Notify::new(),
        })
    }

    /// Starts the task unless it runs. It takes its first batch after the dispatcher has handled its mailbox, so that
    /// writes that arrived together are sent together.
    pub fn start(self: &Rc<Self>) {
        if !self.is_running.get() && self.queue.has_work() {
            self.is_running.set(true);
            actix_rt::spawn(run(Running(self.clone())));
        }
    }

    pub fn leader_changed(self: &Rc<Self>) {
        self.must_pause.set(false);
        self.backoff.borrow_mut().reset();
        self.leader_changed.notify_waiters();
        self.start();
    }

    /// Must not panic, because it runs while a panic of the dispatcher unwinds.
    pub fn close(&self) {
        self.queue.close();
        self.leader_changed.notify_waiters();
    }
}

async fn run(running: Running) {
    let sender = &running.0;
    while sender.queue.has_work() {
        sender.queue.scheduler.due().await;
        if !sender.must_pause.take() && send_next(sender) {
            continue;
        }
        // A new leader may refuse until it has a quorum, which takes milliseconds.
        let pause = sender.backoff.borrow_mut().next_pause();
        drop(timeout(pause, sender.leader_changed.notified()).await);
        sender.queue.sweep(Instant::now());
    }
}

/// Sends the next batch, unless it is empty or the leader is new. Returns whether there is a leader.
fn send_next(sender: &Rc<Sender>) -> bool {
    let leadership = sender.queue.replica.leadership();
    let Some(leader) = &leadership.leader else { return false };
    let scheduler = &sender.queue.scheduler;
    if sender.term.replace(leadership.term) != leadership.term {
        // The old leader may still refuse earlier writes, which later ones must not overtake.
        scheduler.forget_latency();
        return true;
    }
    let since = Instant::now();
    let (writes, commands) = sender.queue.take_batch(leadership.term, since);
    let Some(deadline) = writes.iter().map(|queued| queued.write.deadline).max() else { return true };
    let leader = (!leadership.is_local).then_some(leader.id);
    let batch = Batch { commands, ack: sender.queue.ack, leader, since, deadline };
    let bytes = writes.iter().map(|queued| queued.write.cost as usize).sum();
    let sender = sender.clone();
    scheduler.send(writes.len(), bytes, async move {
        let outcomes = timeout_at((deadline + BATCH_GRACE).into(), send(&sender, batch)).await;
        let timed_out = |_| vec![Err(ProposeError::Unknown { reason: "timed out".into() }); writes.len()];
        let outcomes = outcomes.unwrap_or_else(timed_out);
        let any_accepted = outcomes.iter().any(Result::is_ok);
        let refused = settle(&sender.queue, leadership.term, leader.is_none(), writes, outcomes);
        if refused.is_empty() {
            sender.backoff.borrow_mut().reset();
            return any_accepted;
        }
        if sender.queue.replica.leadership() == leadership {
            sender.must_pause.set(true);
        }
        sender.queue.put_back(refused);
        sender.start();
        false
    });
    true
}

async fn send(sender: &Sender, batch: Batch) -> Outcomes {
    if batch.leader.is_some() || batch.ack == Ack::Leader {
        return sender.queue.replica.replicate(batch).await;
    }
    let count = batch.commands.len();
    let delivered = Delivered::default();
    if let Ok(request) = sender.raft.send(Propose { batch, delivered: delivered.clone() })
        && let Ok(outcomes) = request.await
    {
        return outcomes;
    }
    let error = match delivered.get() {
        true => ProposeError::Unknown { reason: "the raft node actor failed".into() },
        false => ProposeError::NotLeader,
    };
    vec![Err(error); count]
}

/// Answers the writes, except for those that were refused and may be sent again.
fn settle(
    queue: &Queue,
    term: u64,
    is_leader: bool,
    writes: Vec<QueuedWrite>,
    outcomes: Outcomes,
) -> Vec<QueuedWrite> {
    let mut refused = Vec::new();
    let mut last_index = None;
    let mut outcomes = outcomes.into_iter();
    for queued in writes {
        let result = match outcomes.next() {
            Some(Ok(committed)) => {
                last_index = last_index.max(Some(committed.log_id.index));
                match committed.applied.result {
                    ApplyResult::Refused(refusal @ Refusal::Following) => {
                        let reason = queue.replica.store().follow().write_refusal();
                        Err(WriteError::Following { reason: reason.unwrap_or_else(|| refusal.to_string()) })
                    }
                    _ => Ok(committed),
                }
            }
            Some(Err(ProposeError::NotLeader)) => {
                queued.write.note_refusing_leader(term, Instant::now());
                refused.push(queued);
                continue;
            }
            // A successor may be elected at any moment, so the write waits until its deadline.
            Some(Err(ProposeError::Unreachable { .. })) => {
                refused.push(queued);
                continue;
            }
            Some(Err(ProposeError::Unknown { reason })) => Err(WriteError::Unknown { reason }),
            Some(Err(ProposeError::Overloaded)) => Err(WriteError::Overloaded),
            Some(Err(ProposeError::OutOfSpace(shortage))) => Err(WriteError::OutOfSpace(shortage)),
            Some(Err(ProposeError::Stopping)) => Err(WriteError::Unavailable),
            Some(Err(ProposeError::Following { reason })) => Err(WriteError::Following { reason }),
            None => Err(WriteError::unknown("consensus did not respond")),
        };
        queue.complete(queued, result);
    }
    // Only then is it known here when the writes were applied.
    if let (Some(index), true, Ack::Majority) = (last_index, is_leader, queue.ack) {
        queue.replica.stages().answered(index);
    }
    queue.wake_workers();
    refused
}
