//! Reads of the local store: one actor for each web worker, on that worker's arbiter, so that a message does not
//! change threads.
//!
//! The arbiter never reads the disk and encodes no pages: both is done on the blocking pool, with a limit for each.

pub(crate) mod blocking;
pub(crate) mod deadline;
pub(crate) mod listings;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use actix::{Actor, Context, Handler, Message};
use futures::FutureExt;
use tokio::sync::oneshot;
use vaultdb_kv::{Consistency, Freshness, Key, Page, PageRequest, ReadError, Revision, Versioned};
use vaultdb_storage::Lookup;

use crate::batch_scheduler::BatchScheduler;
use crate::fairness::cost::KEY_COST;
use crate::fairness::stopwatch::{self, Spent};
use crate::fairness::{FairSemaphore, Flow};
use crate::options::Options;
use crate::replica::Replica;
use crate::runtime::lifecycle::{impl_supervised, ExitNotice};
use crate::runtime::while_awaited::WhileAwaited;
use crate::source::barrier::Barrier;
use blocking::{as_bulk_work, read_disk, yield_to_writes};
use listings::Listing;

/// Answered through `reply`, so that the reads of a batch need no task each.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct ReadKey {
    pub key: Key,
    pub flow: Flow,
    pub freshness: Freshness,
    pub deadline: Instant,
    /// Gets the outer error if the read has failed before it began.
    pub reply: oneshot::Sender<Result<Timed<ReadAnswer>, ReadError>>,
}

/// The outcome of a read, and where its time went. The actor works in a task of its own, which the request's stopwatch does not see.
#[derive(Debug)]
pub(crate) struct Timed<T> {
    result: Result<T, ReadError>,
    spent: Spent,
}

impl<T> Timed<T> {
    fn instantly(result: Result<T, ReadError>) -> Self {
        Self { result, spent: Spent::default() }
    }

    async fn measure(read: impl Future<Output = Result<T, ReadError>>) -> Self {
        let result = read.await;
        Self { result, spent: stopwatch::take().spent }
    }

    /// Adds the times to the stopwatch of the calling request. A failed read has them, too, because they explain a timeout.
    pub fn into_result(self) -> Result<T, ReadError> {
        stopwatch::add(self.spent);
        self.result
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadAnswer {
    pub found: Option<Versioned>,
    /// Revision of the state that the answer reflects.
    pub revision: Revision,
}

/// Answered once the local store is as fresh as wanted.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct AwaitReadBarrier {
    pub freshness: Freshness,
    pub deadline: Instant,
    pub reply: oneshot::Sender<Result<(), ReadError>>,
}

/// Reads one page of a listing.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Timed<(Listing, Page)>")]
pub(crate) struct Scan {
    pub from: ScanFrom,
    pub flow: Flow,
    pub request: PageRequest,
    pub deadline: Instant,
}

/// The state that a page is read from.
#[derive(Debug, Clone)]
pub enum ScanFrom {
    /// Begins a new listing of the current state, which is at least this fresh.
    Now(Freshness),
    /// Continues a listing.
    Listing(Listing),
}

pub(crate) struct StoreActor {
    barrier: Barrier,
    reader: Rc<Reader>,
    /// `None` if each read sends a request of its own.
    batchers: Option<Batchers>,
    _exit_notice: ExitNotice,
}

struct Batchers {
    linearizable: ReadBatcher<Waiting>,
    lease: ReadBatcher<Waiting>,
}

struct Reader {
    replica: Arc<dyn Replica>,
    disk_reads: Arc<FairSemaphore>,
    /// Apart from the reads of single keys, which must not wait for listings.
    scans: Arc<FairSemaphore>,
}

enum Waiting {
    Key(Rc<Reader>, ReadKey),
    /// Reads by itself.
    Caller(oneshot::Sender<Result<(), ReadError>>),
}

impl StoreActor {
    /// Called on the worker's thread.
    pub fn new(barrier: Barrier, options: &Options, exit_notice: ExitNotice) -> Self {
        let batcher = |level| ReadBatcher::new(barrier.clone(), level);
        let batchers = options.share_reads.then(|| Batchers {
            linearizable: batcher(Consistency::Linearizable),
            lease: batcher(Consistency::Lease),
        });
        let disk_reads = Arc::new(FairSemaphore::new(options.shares.disk_reads));
        let scans = Arc::new(FairSemaphore::new(options.shares.scans));
        let reader = Rc::new(Reader { replica: barrier.replica.clone(), disk_reads, scans });
        Self { barrier, reader, batchers, _exit_notice: exit_notice }
    }

    /// Finishes `read` once the local store is fresh enough.
    fn read_barrier(&self, read: Waiting, wanted: Freshness, deadline: Instant) {
        let batcher = self.batchers.as_ref().and_then(|batchers| match wanted.consistency {
            Consistency::Linearizable => Some(&batchers.linearizable),
            Consistency::Lease => Some(&batchers.lease),
            Consistency::Stale => None,
        });
        match batcher {
            Some(batcher) if wanted.min_revision.is_none() => batcher.join(read, deadline),
            _ => {
                let (barrier, mut read) = (self.barrier.clone(), read);
                actix_rt::spawn(async move {
                    tokio::select! {
                        fresh = barrier.read_barrier(wanted, deadline) => read.finish(&fresh),
                        () = read.abandoned() => {}
                    }
                });
            }
        }
    }
}

impl Waiting {
    /// Resolves when the caller goes away.
    async fn abandoned(&mut self) {
        match self {
            Waiting::Key(_, read) => read.reply.closed().await,
            Waiting::Caller(fresh) => fresh.closed().await,
        }
    }
}

impl WaitingRead for Waiting {
    fn is_abandoned(&self) -> bool {
        match self {
            Waiting::Key(_, read) => read.reply.is_closed(),
            Waiting::Caller(fresh) => fresh.is_closed(),
        }
    }

    fn finish(self, fresh: &Result<(), ReadError>) {
        match self {
            Waiting::Key(reader, read) => match fresh {
                Ok(()) => reader.read(read),
                Err(error) => reply_to(read.reply, Err(error.clone())),
            },
            Waiting::Caller(caller) => reply_to(caller, fresh.clone()),
        }
    }
}

impl Reader {
    fn read(&self, ReadKey { key, flow, deadline, reply, .. }: ReadKey) {
        match read_memory(&*self.replica, &key) {
            Ok((before, Lookup::Ready(found))) => {
                reply_to(reply, Ok(Timed::instantly(Ok(read_answer(before, found)))))
            }
            Ok((before, Lookup::NeedsDisk)) => {
                let (replica, disk_reads) = (self.replica.clone(), self.disk_reads.clone());
                actix_rt::spawn(async move {
                    let read = move || replica.get(&key).map(|found| read_answer(before, found));
                    let read = read_disk(&disk_reads, KEY_COST, deadline, ReadError::Overloaded, read);
                    reply_to(reply, Ok(flow.run(Timed::measure(read)).await));
                });
            }
            Err(error) => reply_to(reply, Err(error)),
        }
    }
}

fn reply_to<T>(caller: oneshot::Sender<T>, answer: T) {
    // A caller that went away needs no answer.
    drop(caller.send(answer));
}

/// What memory holds for a key, and the store's revision before the lookup.
pub(crate) fn read_memory(replica: &dyn Replica, key: &Key) -> Result<(Revision, Lookup), ReadError> {
    let before = replica.store().revision();
    Ok((before, replica.try_get(key)?))
}

/// The answer reflects at least the revision from before the lookup, and at least the key's own.
pub(crate) fn read_answer(before: Revision, found: Option<Versioned>) -> ReadAnswer {
    let revision = found.as_ref().map_or(before, |versioned| versioned.revision.max(before));
    ReadAnswer { found, revision }
}

impl Actor for StoreActor {
    type Context = Context<Self>;
}

impl_supervised!(StoreActor);

impl Handler<ReadKey> for StoreActor {
    type Result = ();

    fn handle(&mut self, read: ReadKey, _: &mut Context<Self>) {
        if Instant::now() >= read.deadline {
            return reply_to(read.reply, Err(ReadError::Overloaded));
        }
        let (freshness, deadline) = (read.freshness, read.deadline);
        if self.barrier.is_fresh(&freshness) {
            return self.reader.read(read);
        }
        self.read_barrier(Waiting::Key(self.reader.clone(), read), freshness, deadline);
    }
}

impl Handler<AwaitReadBarrier> for StoreActor {
    type Result = ();

    fn handle(
        &mut self,
        AwaitReadBarrier { freshness, deadline, reply }: AwaitReadBarrier,
        _: &mut Context<Self>,
    ) {
        self.read_barrier(Waiting::Caller(reply), freshness, deadline);
    }
}

impl Handler<Scan> for StoreActor {
    type Result = WhileAwaited<Timed<(Listing, Page)>>;

    fn handle(&mut self, msg: Scan, _: &mut Context<Self>) -> Self::Result {
        let Scan { from, flow, request, deadline } = msg;
        if Instant::now() >= deadline {
            return WhileAwaited::reply(Timed::instantly(Err(ReadError::Overloaded)));
        }
        let (replica, scans) = (self.reader.replica.clone(), self.reader.scans.clone());
        let fresh = match &from {
            ScanFrom::Now(freshness) if !self.barrier.is_fresh(freshness) => {
                let (scan, fresh) = oneshot::channel();
                self.read_barrier(Waiting::Caller(scan), *freshness, deadline);
                Some(fresh)
            }
            ScanFrom::Now(_) | ScanFrom::Listing(_) => None,
        };
        let own_flow = flow.clone();
        let answer = async move {
            if let Some(fresh) = fresh {
                fresh.await.unwrap_or(Err(ReadError::Unavailable))?;
            }
            if matches!(from, ScanFrom::Listing(_)) {
                yield_to_writes(&*replica, deadline).await;
            }
            let scan = move || {
                let listing = match from {
                    // The view must be made after the wait, so that it holds the writes that were waited for.
                    ScanFrom::Now(Freshness { consistency, .. }) => Listing::new(
                        replica.view(request.query.revision)?,
                        request.query.clone(),
                        consistency,
                    ),
                    ScanFrom::Listing(listing) => listing,
                };
                let page = as_bulk_work(&*replica, || listing.page(&request))?;
                Ok((listing, page))
            };
            let read = read_disk(&scans, flow.expected_scan_cost(), deadline, ReadError::TimedOut, scan);
            let (listing, page) = read.await?;
            flow.count_scan(page.passed as u64);
            flow.count_cost(page.body.len() as u64);
            Ok((listing, page))
        };
        WhileAwaited(own_flow.run(Timed::measure(answer)).boxed_local())
    }
}

trait WaitingRead: 'static {
    /// Whether the caller went away.
    fn is_abandoned(&self) -> bool;

    /// Called with the result of the request. On success the local store is as fresh as this read needs.
    fn finish(self, fresh: &Result<(), ReadError>);
}

/// The waiting reads of one consistency level on one worker.
/// They need the leader's confirmation, and share one request to consensus.
///
/// Invariant: a read joins only a request that is sent after the read arrived.
struct ReadBatcher<R>(Rc<BatcherState<R>>);

struct BatcherState<R> {
    barrier: Barrier,
    level: Consistency,
    next: RefCell<Batch<R>>,
    scheduler: Rc<BatchScheduler>,
    /// Whether a task runs [`BatcherState::send_next`].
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
    fn new(barrier: Barrier, level: Consistency) -> Self {
        Self(Rc::new(BatcherState {
            barrier,
            level,
            next: RefCell::default(),
            scheduler: Rc::default(),
            is_sending: Cell::new(false),
        }))
    }

    fn join(&self, read: R, deadline: Instant) {
        let mut next = self.0.next.borrow_mut();
        if next.reads.len() == next.reads.capacity() {
            next.reads.retain(|read| !read.is_abandoned());
        }
        next.reads.push(read);
        next.deadline = next.deadline.max(Some(deadline));
        self.0.scheduler.set_waiting(next.reads.len(), false);
        if !self.0.is_sending.replace(true) {
            // It runs after the reads that are ready now have joined.
            actix_rt::spawn(self.0.clone().send_next());
        }
    }
}

impl<R: WaitingRead> BatcherState<R> {
    /// Sends one request for the reads that have joined until it is due.
    async fn send_next(self: Rc<Self>) {
        self.scheduler.due().await;
        let Batch { mut reads, deadline } = self.next.take();
        self.scheduler.set_waiting(0, false);
        self.is_sending.set(false);
        reads.retain(|read| !read.is_abandoned());
        let Some(deadline) = deadline.filter(|_| !reads.is_empty()) else { return };
        self.scheduler.clone().send(reads.len(), 0, async move {
            let fresh = self.barrier.read_barrier(self.level.into(), deadline).await;
            for read in reads {
                read.finish(&fresh);
            }
            fresh.is_ok()
        });
    }
}
