//! The writes that wait in the dispatcher. Used on the dispatcher's thread only.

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

/// No write can pass a batch that was sent, so its cost is limited. A single costlier command is sent alone.
const BATCH_COST_MAX: u64 = 512 * 1024;

/// Writes with the same acknowledgement, so that a batch is answered at once.
pub(crate) struct Queue {
    pub ack: Ack,
    pub replica: Arc<dyn Replica>,
    pub scheduler: Rc<BatchScheduler>,
    options: Options,
    waiting: RefCell<Waiting>,
    /// Writes admitted and not answered yet, whether they wait or were sent.
    pending: Cell<usize>,
    pending_bytes: Cell<usize>,
    /// Workers that were not woken yet since their callers were answered.
    answered: RefCell<Vec<Arc<WorkerResults>>>,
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
            answered: RefCell::default(),
            is_closed: Cell::default(),
            counters,
        }
    }

    /// At a limit, refuses the writes of whoever has the most. A node that is paused for lack of disk space refuses all changes of keys.
    pub fn admit(&self, writes: Vec<QueuedWrite>) {
        for queued in writes {
            if let Err(refusal) = self.check_admission(&queued.write) {
                self.counters.count_failed();
                self.reply(queued, Err(refusal));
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

    fn check_admission(&self, write: &PendingWrite) -> Result<(), WriteError> {
        while self.pending.get() >= self.options.pending_commands_max
            || self.pending_bytes.get() + write.bytes > self.options.shares.pending_bytes
        {
            let displaced = self.waiting.borrow_mut().displace(write).ok_or(WriteError::Overloaded)?;
            self.answer(displaced, Err(WriteError::Overloaded));
        }
        self.check_room_for_lease(&write.command)?;
        // The others could commit the write, but this node would not apply it. So the client is better off with another node.
        match self.options.disk_budget.pause() {
            Some(shortage) if write.command.grows() || write.command.delete_count() > 0 => {
                Err(WriteError::OutOfSpace(shortage))
            }
            _ => Ok(()),
        }
    }

    /// Grants that are on their way are not counted. They are few, since the pending writes are limited.
    fn check_room_for_lease(&self, command: &Command) -> Result<(), WriteError> {
        let leases_max = self.options.shares.leases;
        if command.adds_lease(|id| self.replica.store().leases().get(id).is_some())
            && self.replica.store().leases().count() >= leases_max
        {
            let reason = format!(
                "this node is at its limit of {leases_max} leases for a memory budget of {} MiB: revoke some, or give all nodes more memory (memory_bytes_max)",
                self.options.memory.bytes >> 20
            );
            return Err(WriteError::Refused { reason });
        }
        Ok(())
    }

    fn reply(&self, queued: QueuedWrite, result: WriteResult) {
        let results = queued.answer(result);
        let mut answered = self.answered.borrow_mut();
        // There are as many as web workers, so the search is short.
        if !answered.iter().any(|known| Arc::ptr_eq(known, &results)) {
            answered.push(results);
        }
    }

    /// Wakes each worker once for all answers since the last call.
    pub fn wake_workers(&self) {
        for results in self.answered.take() {
            results.wake_worker();
        }
    }

    /// Drops the waiting writes. Must not panic, because it runs while a panic of the dispatcher unwinds.
    pub fn close(&self) {
        self.is_closed.set(true);
        if let Ok(mut waiting) = self.waiting.try_borrow_mut() {
            *waiting = Waiting::default();
        }
    }

    pub fn has_work(&self) -> bool {
        // Called while a panic unwinds, too.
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
                self.answer_expired(queued);
            } else if queued.write.mark_sent() {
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
                self.forget(&queued.write);
            }
        }
        self.tell_scheduler(waiting.len());
        self.wake_workers();
        (batch, commands)
    }

    /// Removes expired and abandoned writes while nothing can be sent.
    pub fn sweep(&self, now: Instant) {
        let is_over = |queued: &QueuedWrite| now >= queued.write.deadline || queued.write.is_abandoned();
        let over = self.waiting.borrow_mut().remove_all(is_over);
        for queued in over {
            self.answer_expired(queued);
        }
        self.wake_workers();
    }

    /// Puts definitely refused writes back.
    pub fn put_back(&self, refused: Vec<QueuedWrite>) {
        let is_awaited = |queued: &QueuedWrite| queued.write.mark_refused() && !self.is_closed.get();
        let (awaited, abandoned): (Vec<_>, Vec<_>) = refused.into_iter().partition(is_awaited);
        abandoned.iter().for_each(|queued| self.forget(&queued.write));
        self.waiting.borrow_mut().put_back(awaited);
    }

    /// [`Queue::wake_workers`] must be called after the last answer of a batch.
    pub fn answer(&self, queued: QueuedWrite, result: WriteResult) {
        match (&result, self.ack) {
            (Ok(_), Ack::Majority) => self.counters.count_committed(),
            // Not known to be committed yet.
            (Ok(_), Ack::Leader) => {}
            (Err(_), Ack::Majority | Ack::Leader) => self.counters.count_failed(),
        }
        self.forget(&queued.write);
        self.reply(queued, result);
    }

    /// The write was not sent since it was last refused, so it is certainly not applied.
    fn answer_expired(&self, queued: QueuedWrite) {
        let no_leader = queued.write.was_refused() || self.replica.leadership().leader.is_none();
        self.answer(queued, Err(if no_leader { WriteError::NoLeader } else { WriteError::Overloaded }));
    }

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

/// The order in which waiting writes are sent. Those of one connection keep the order of their arrival.
#[derive(Default)]
pub(super) struct Waiting {
    /// These have had their turn, and a leader has refused them. They go first.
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

    /// The writes of a later or an earlier batch may be back already.
    pub fn put_back(&mut self, refused: Vec<QueuedWrite>) {
        refused.into_iter().rev().for_each(|queued| self.refused.push_front(queued));
        self.refused.make_contiguous().sort_by_key(|queued| queued.write.arrived);
    }

    pub fn pop_if(&mut self, is_wanted: impl FnOnce(&QueuedWrite) -> bool) -> Option<QueuedWrite> {
        match self.refused.front() {
            Some(first) => is_wanted(first).then(|| self.refused.pop_front())?,
            None => self.unsent.pop_if(is_wanted),
        }
    }

    /// See [`FairQueue::displace`].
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
