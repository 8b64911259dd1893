//! Sends the writes of one queue in batches, and sees each batch to its end: committed, refused (and queued again), or
//! unknown.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use actix::{Message, WeakRecipient};
use tokio::sync::Notify;
use tokio::time::{timeout, timeout_at};
use vaultdb_consensus::api::{Leadership, ProposeError};
use vaultdb_kv::{ApplyResult, Backoff, Refusal, WriteError};

use super::queue::Queue;
use super::write::QueuedWrite;
use crate::raft_node::{Delivered, Propose, RaftNodeActor};
use crate::replica::{Ack, Batch, Outcomes};
use crate::runtime::mailbox::Mailbox;

/// After this time the next batch is sent without waiting for the current one: the quorum of that may be gone, and
/// later writes must be in the leader's log when the quorum returns.
const BATCH_STALLED: Duration = Duration::from_millis(250);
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
    /// At most one task takes batches from the queue. While a batch is sent the next one grows, and few large batches
    /// cost less than many small ones.
    is_running: Cell<bool>,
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
        Rc::new(Self { queue, raft, dispatcher, is_running: Cell::default(), leader_changed: Notify::new() })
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
    let mut backoff = BACKOFF;
    while sender.queue.has_work() {
        // Created before leadership is read, so that no change is missed in between.
        let changed = sender.leader_changed.notified();
        if !send_next(sender, &sender.queue.replica.leadership()).await {
            backoff.reset();
            continue;
        }
        // A new leader may refuse until it has a quorum, which takes milliseconds.
        if timeout(backoff.next_pause(), changed).await.is_ok() {
            backoff.reset();
        }
        sender.queue.sweep(Instant::now());
    }
}

/// Sends the next batch, and leaves it to a task of its own if it stalls. Returns whether the sender must back off:
/// there is no leader, or writes were refused.
async fn send_next(sender: &Rc<Sender>, leadership: &Leadership) -> bool {
    let Some(leader) = &leadership.leader else { return true };
    let since = Instant::now();
    let (writes, commands) = sender.queue.take_batch(since);
    let Some(deadline) = writes.iter().map(|queued| queued.write.deadline).max() else { return false };
    let leader = (!leadership.is_local).then_some(leader.id);
    let batch = Batch { commands, ack: sender.queue.ack, leader, since, deadline };
    let (queue, count, sender) = (&sender.queue, writes.len(), sender.clone());
    let mut sending = Box::pin(async move {
        let outcomes = timeout_at((deadline + BATCH_GRACE).into(), send(&sender, batch)).await;
        let timed_out = |_| vec![Err(ProposeError::Unknown { reason: "timed out".into() }); writes.len()];
        let outcomes = outcomes.unwrap_or_else(timed_out);
        settle(&sender, leader.is_none(), writes, outcomes)
    });
    match timeout(BATCH_STALLED, &mut sending).await {
        Ok(true) => true,
        Ok(false) => {
            queue.fill(count).await;
            false
        }
        Err(_) => {
            actix_rt::spawn(sending);
            false
        }
    }
}

async fn send(sender: &Sender, batch: Batch) -> Outcomes {
    if batch.leader.is_some() || batch.ack == Ack::Leader {
        return sender.queue.replica.replicate(batch).await;
    }
    let (count, delivered) = (batch.commands.len(), Delivered::default());
    if let Ok(request) = sender.raft.send(Propose { batch, delivered: delivered.clone() }) {
        if let Ok(outcomes) = request.await {
            return outcomes;
        }
    }
    let error = match delivered.get() {
        true => ProposeError::Unknown { reason: "the raft node actor failed".into() },
        false => ProposeError::NotLeader,
    };
    vec![Err(error); count]
}

/// Answers each write or queues it again. Returns whether any was refused.
fn settle(sender: &Rc<Sender>, is_leader: bool, writes: Vec<QueuedWrite>, outcomes: Outcomes) -> bool {
    let queue = &sender.queue;
    let mut refused = Vec::new();
    let mut last_index = None;
    let mut outcomes = outcomes.into_iter();
    for queued in writes {
        let result = match outcomes.next() {
            Some(Ok(committed)) => {
                last_index = last_index.max(Some(committed.log_id.index));
                match committed.applied.result {
                    ApplyResult::Refused(refusal @ Refusal::Following) => {
                        let reason = queue.replica.follow().write_refusal();
                        Err(WriteError::Following { reason: reason.unwrap_or_else(|| refusal.to_string()) })
                    }
                    _ => Ok(committed),
                }
            }
            Some(Err(ProposeError::NotLeader | ProposeError::Unreachable { .. })) => {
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
        queue.answer(queued, result);
    }
    // Only then is it known here when the writes were applied.
    if let (Some(index), true, Ack::Majority) = (last_index, is_leader, queue.ack) {
        queue.replica.stages().answered(index);
    }
    queue.wake_workers();
    let any_refused = !refused.is_empty();
    queue.put_back(refused);
    // The task may have ended while this batch was stalled.
    sender.start();
    any_refused
}
