//! Reads of one web worker that need the leader's confirmation share one request to consensus.
//!
//! Invariant: a read joins only a request that is sent after the read arrived.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Instant;

use vaultdb_kv::{Consistency, ReadError};

use crate::cadence::Cadence;
use crate::source::barrier::Barrier;

pub(crate) trait WaitingRead: 'static {
    /// Whether the caller went away.
    fn is_abandoned(&self) -> bool;

    /// Called with the result of the request. On success the local store is as fresh as this read needs.
    fn finish(self, fresh: &Result<(), ReadError>);
}

/// The waiting reads of one consistency level on one worker.
pub(crate) struct ReadBatcher<R>(Rc<Inner<R>>);

struct Inner<R> {
    barrier: Barrier,
    level: Consistency,
    next: RefCell<Batch<R>>,
    cadence: Rc<Cadence>,
    /// Whether a task runs [`Inner::send_next`].
    is_sending: Cell<bool>,
}

/// Bounded by the number of admitted requests: reads whose callers went away are removed before it grows.
struct Batch<R> {
    reads: Vec<R>,
    /// The latest deadline of all: a caller with an earlier one stops waiting by itself.
    deadline: Option<Instant>,
}

impl<R> Default for Batch<R> {
    fn default() -> Self {
        Self { reads: Vec::new(), deadline: None }
    }
}

impl<R: WaitingRead> ReadBatcher<R> {
    /// Called on the worker's thread, whose arbiter runs the requests.
    pub fn new(barrier: Barrier, level: Consistency) -> Self {
        Self(Rc::new(Inner {
            barrier,
            level,
            next: RefCell::default(),
            cadence: Rc::default(),
            is_sending: Cell::new(false),
        }))
    }

    pub fn join(&self, read: R, deadline: Instant) {
        let mut next = self.0.next.borrow_mut();
        if next.reads.len() == next.reads.capacity() {
            next.reads.retain(|read| !read.is_abandoned());
        }
        next.reads.push(read);
        next.deadline = next.deadline.max(Some(deadline));
        self.0.cadence.set_waiting(next.reads.len(), false);
        if !self.0.is_sending.replace(true) {
            // It runs after the reads that are ready now have joined.
            actix_rt::spawn(self.0.clone().send_next());
        }
    }
}

impl<R: WaitingRead> Inner<R> {
    /// Sends one request for the reads that have joined until it is due.
    async fn send_next(self: Rc<Self>) {
        self.cadence.due().await;
        let Batch { mut reads, deadline } = self.next.take();
        self.cadence.set_waiting(0, false);
        self.is_sending.set(false);
        reads.retain(|read| !read.is_abandoned());
        let Some(deadline) = deadline.filter(|_| !reads.is_empty()) else { return };
        self.cadence.clone().send(reads.len(), 0, async move {
            let fresh = self.barrier.read_barrier(self.level.into(), deadline).await;
            for read in reads {
                read.finish(&fresh);
            }
            fresh.is_ok()
        });
    }
}
