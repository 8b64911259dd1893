//! Holds the writes that wait in the dispatcher, and forms batches of them. Only the dispatcher's thread uses a queue.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use vaultdb_consensus::write_latency::Stage;
use vaultdb_kv::{failpoint, Command, WriteError};

use super::counters::Counters;
use super::write::{PendingWrite, QueuedWrite, WorkerResults, WriteResult};
use crate::batch_scheduler::BatchScheduler;
use crate::fairness::FairQueue;
use crate::options::Options;
use crate::replica::{Ack, Replica};
use crate::status::ReplicationStatus;

/// The limit for the cost of a batch. No write can overtake a batch that was sent, so a costly batch would delay all other clients. A
/// single command with a higher cost is sent alone.
const BATCH_COST_MAX: u64 = 512 * 1024;

/// The writes that want the same kind of acknowledgement, so that all writes of a batch complete at the same time.
pub(crate) struct Queue {
    pub ack: Ack,
    pub replica: Arc<dyn Replica>,
    pub scheduler: Rc<BatchScheduler>,
    options: Options,
    waiting: RefCell<Waiting>,
    /// The number of writes that were admitted and have no result yet, whether they wait or were sent.
    pending: Cell<usize>,
    pending_bytes: Cell<usize>,
    /// The workers for which results have arrived since the last call of [`Queue::wake_workers`].
    workers_to_wake: RefCell<Vec<Arc<WorkerResults>>>,
    is_closed: Cell<bool>,
    counters: Arc<Counters>,
}

impl Queue {
    pub fn new(ack: Ack, replica: Arc<dyn Replica>, options: Options, counters: Arc<Counters>) -> Self {
        Self {
            ack,
            replica,
            options,
            waiting: RefCell::default(),
            scheduler: Rc::default(),
            pending: Cell::default(),
            pending_bytes: Cell::default(),
            workers_to_wake: RefCell::default(),
            is_closed: Cell::default(),
            counters,
        }
    }

    /// Adds the writes to the queue, or refuses them.
    ///
    /// A full queue refuses the writes of the client that has the most in it. A node that is paused for lack of disk space refuses all
    /// changes of keys.
    pub fn admit(&self, writes: Vec<QueuedWrite>) {
        for queued in writes {
            if let Err(refusal) = self.check_admission(&queued.write) {
                self.counters.count_failed();
                self.post_result(queued, Err(refusal));
                continue;
            }
            self.pending.set(self.pending.get() + 1);
            self.pending_bytes.set(self.pending_bytes.get() + queued.write.bytes);
            self.waiting.borrow_mut().push(queued);
        }
        self.tell_scheduler(self.waiting.borrow().len());
        failpoint::reach("write-queued");
        self.wake_workers();
    }

    /// Decides whether a write may enter the queue. It may displace waiting writes, which then fail as overloaded.
    fn check_admission(&self, write: &PendingWrite) -> Result<(), WriteError> {
        while !self.has_room_for(write) {
            let displaced = self.waiting.borrow_mut().displace(write).ok_or(WriteError::Overloaded)?;
            self.complete(displaced, Err(WriteError::Overloaded));
        }
        self.check_room_for_lease(&write.command)?;
        // The other nodes could commit the write, but a paused node would not apply it. So the client should use another node.
        let changes_keys = || write.command.grows() || write.command.delete_count() > 0;
        match self.options.disk_budget.pause() {
            Some(shortage) if changes_keys() => Err(WriteError::OutOfSpace(shortage)),
            _ => Ok(()),
        }
    }

    fn has_room_for(&self, write: &PendingWrite) -> bool {
        self.pending.get() < self.options.pending_commands_max
            && self.pending_bytes.get() + write.bytes <= self.options.shares.pending_bytes
    }

    /// Refuses a new lease if this node's memory for leases is used up.
    ///
    /// Grants that are not applied yet are not counted. They are few, because the number of pending writes is limited.
    fn check_room_for_lease(&self, command: &Command) -> Result<(), WriteError> {
        let leases_max = self.options.shares.leases;
        let adds_lease = command.adds_lease(|id| self.replica.store().leases().get(id).is_some());
        if adds_lease && self.replica.store().leases().count() >= leases_max {
            let reason = format!(
                "this node is at its limit of {leases_max} leases for a memory budget of {} MiB: revoke some, or give all nodes more memory (memory_bytes_max)",
                self.options.memory.bytes >> 20
            );
            return Err(WriteError::Refused { reason });
        }
        Ok(())
    }

    /// Leaves the result with the caller's worker, and notes that the worker must be woken.
    fn post_result(&self, queued: QueuedWrite, result: WriteResult) {
        let results = queued.answer(result);
        let mut workers = self.workers_to_wake.borrow_mut();
        // The list has at most one item for each worker, so the search is short.
        if !workers.iter().any(|known| Arc::ptr_eq(known, &results)) {
            workers.push(results);
        }
    }

    /// Wakes each worker once for all its results since the last call.
    pub fn wake_workers(&self) {
        for results in self.workers_to_wake.take() {
            results.wake_worker();
        }
    }

    /// Drops the waiting writes. This must not panic, because it runs while a panic of the dispatcher unwinds.
    pub fn close(&self) {
        self.is_closed.set(true);
        if let Ok(mut waiting) = self.waiting.try_borrow_mut() {
            *waiting = Waiting::default();
        }
    }

    pub fn has_work(&self) -> bool {
        // This is also called while a panic unwinds, when the writes may still be borrowed.
        !self.is_closed.get() && self.waiting.try_borrow().is_ok_and(|waiting| waiting.len() > 0)
    }

    fn tell_scheduler(&self, waiting: usize) {
        let is_full =
            waiting >= self.options.batch_commands_max || self.pending_bytes.get() as u64 >= BATCH_COST_MAX;
        self.scheduler.set_waiting(waiting, is_full);
    }

    /// Takes the waiting writes, up to the limits of a batch, and marks each as sent. Expired and abandoned writes are
    /// removed on the way.
    pub fn take_batch(&self, term: u64, now: Instant) -> (Vec<QueuedWrite>, Vec<Arc<Command>>) {
        let stages = self.replica.stages();
        let commands_max = self.options.batch_commands_max.max(1);
        let mut waiting = self.waiting.borrow_mut();
        let expected = waiting.len().min(commands_max);
        let mut batch = Vec::with_capacity(expected);
        let mut commands = Vec::with_capacity(expected);
        let mut cost = 0;
        while batch.len() < commands_max {
            let fits = |next: &QueuedWrite| batch.is_empty() || cost + next.write.cost <= BATCH_COST_MAX;
            let Some(queued) = waiting.pop_if(fits) else { break };
            let is_first_attempt = !queued.write.was_refused();
            if queued.write.is_too_late_for(term, now) {
                self.expire(queued);
            } else if queued.write.mark_sent() {
                // A repeated attempt must not count the wait and the cost a second time.
                if is_first_attempt {
                    let waited = now.saturating_duration_since(queued.write.arrived);
                    stages.record(Stage::Queue, waited);
                    queued.write.sent.get_or_init(|| now);
                    queued.write.flow.count_wait(waited);
                    queued.write.flow.count_cost(queued.write.cost);
                }
                cost += queued.write.cost;
                commands.push(queued.write.command.clone());
                batch.push(queued);
            } else {
                // The caller has given up, so the write is not sent and needs no result.
                self.forget(&queued.write);
            }
        }
        self.tell_scheduler(waiting.len());
        self.wake_workers();
        assert_eq!(batch.len(), commands.len(), "outcomes are matched to writes by their position");
        (batch, commands)
    }

    /// Removes expired and abandoned writes while nothing can be sent.
    pub fn sweep(&self, now: Instant) {
        let is_over = |queued: &QueuedWrite| now >= queued.write.deadline || queued.write.is_abandoned();
        let over = self.waiting.borrow_mut().remove_all(is_over);
        for queued in over {
            self.expire(queued);
        }
        self.wake_workers();
    }

    /// Returns writes that are certainly in no log to the queue, so that they are sent again. Abandoned writes are dropped.
    pub fn put_back(&self, refused: Vec<QueuedWrite>) {
        let mut awaited = Vec::new();
        let mut abandoned = Vec::new();
        for queued in refused {
            let caller_waits = queued.write.mark_refused();
            if caller_waits && !self.is_closed.get() {
                awaited.push(queued);
            } else {
                abandoned.push(queued);
            }
        }
        for queued in &abandoned {
            self.forget(&queued.write);
        }
        self.waiting.borrow_mut().put_back(awaited);
    }

    /// Ends an admitted write with its result. [`Queue::wake_workers`] must be called after the last write of a batch.
    pub fn complete(&self, queued: QueuedWrite, result: WriteResult) {
        match (&result, self.ack) {
            (Ok(_), Ack::Majority) => self.counters.count_committed(),
            // The write is durable on the leader, but it is not known to be committed yet.
            (Ok(_), Ack::Leader) => {}
            (Err(_), Ack::Majority | Ack::Leader) => self.counters.count_failed(),
        }
        self.forget(&queued.write);
        self.post_result(queued, result);
    }

    /// Fails a write whose time is up. It was never sent, or was refused each time, so it is certainly not applied.
    fn expire(&self, queued: QueuedWrite) {
        let no_leader = queued.write.was_refused() || self.replica.leadership().leader.is_none();
        self.complete(queued, Err(if no_leader { WriteError::NoLeader } else { WriteError::Overloaded }));
    }

    /// Stops counting a write as pending.
    fn forget(&self, write: &PendingWrite) {
        self.pending.set(self.pending.get().saturating_sub(1));
        self.pending_bytes.set(self.pending_bytes.get().saturating_sub(write.bytes));
    }

    pub fn status(&self) -> ReplicationStatus {
        ReplicationStatus {
            pending: self.pending.get() as u64,
            pending_bytes: self.pending_bytes.get() as u64,
        }
    }
}

/// The waiting writes, in the order in which they are sent. The writes of one connection keep the order of their arrival.
#[derive(Default)]
pub(super) struct Waiting {
    /// These writes were sent and refused. They have had their turn in the fair queue, so they go first.
    refused: VecDeque<QueuedWrite>,
    unsent: FairQueue<QueuedWrite>,
}

impl Waiting {
    pub fn len(&self) -> usize {
        self.refused.len() + self.unsent.len()
    }

    pub fn push(&mut self, queued: QueuedWrite) {
        self.unsent.push(&queued.write.flow.clone(), queued.write.cost, queued);
    }

    /// Adds refused writes. Those of a later or an earlier batch may be back already, so all are sorted by their arrival.
    pub fn put_back(&mut self, refused: Vec<QueuedWrite>) {
        for queued in refused.into_iter().rev() {
            self.refused.push_front(queued);
        }
        self.refused.make_contiguous().sort_by_key(|queued| queued.write.arrived);
    }

    /// Takes the next write if `is_wanted` accepts it.
    pub fn pop_if(&mut self, is_wanted: impl FnOnce(&QueuedWrite) -> bool) -> Option<QueuedWrite> {
        let Some(first) = self.refused.front() else { return self.unsent.pop_if(is_wanted) };
        if !is_wanted(first) {
            return None;
        }
        self.refused.pop_front()
    }

    /// Takes the write that must make room for `newcomer`, if there is one. See [`FairQueue::displace`].
    pub fn displace(&mut self, newcomer: &PendingWrite) -> Option<QueuedWrite> {
        self.unsent.displace(&newcomer.flow, newcomer.cost)
    }

    pub fn remove_all(&mut self, is_unwanted: impl Fn(&QueuedWrite) -> bool) -> Vec<QueuedWrite> {
        let (mut removed, kept): (Vec<_>, Vec<_>) = self.refused.drain(..).partition(&is_unwanted);
        self.refused = kept.into();
        removed.extend(self.unsent.remove_all(is_unwanted));
        removed
    }
}
