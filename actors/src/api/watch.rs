//! Watches, for all front ends: the changes of a set of keys from a revision on.
//!
//! Invariant: a watch yields every event once, in order, or it ends with an error. It splits only revisions that are too large for
//! the memory, and reports no progress inside one.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use tokio::sync::OwnedSemaphorePermit;
use vaultdb_kv::{Consistency, KeyEvent, ReadError, Refusal, Revision};

use crate::handle::WorkerHandle;
use crate::replica::Replica;
use crate::store::blocking::scan_history;
use crate::watchers::{read_deadline, WatchEvents, WatchRequest, WatchStats, WatcherId, Watchers};

/// Begins a watch. The caller checks that its client may read the keys, and drops the watch when the node stops.
///
/// # Errors
/// [`Refusal::Compacted`] if the start is no longer in the history, [`ReadError::Overloaded`] at the node's limit of watchers.
pub async fn watch(
    worker: &WorkerHandle,
    request: WatchRequest,
    deadline: Instant,
) -> Result<Watch, ReadError> {
    let watchers = worker.watchers.clone();
    let place = watchers.totals.admit()?;
    let replica = worker.state().replica_with_history(deadline).await?.clone();
    if request.start.is_none() {
        worker.shared_read_barrier(Consistency::Linearizable.into(), deadline).await?;
    }
    let mut table = watchers.table.lock();
    let span = replica.store().history_without_waiting()?.span();
    if request.start.is_some_and(|start| start < span.oldest) {
        return Err(Refusal::Compacted { oldest: span.oldest }.into());
    }
    let id = table.add(request, span.current);
    drop(table);
    watchers.added.notify_one();
    Ok(Watch { watchers, replica, id, created_at: span.current, _place: place })
}

/// Of all watches of the node.
pub fn watch_stats(worker: &WorkerHandle) -> WatchStats {
    worker.watchers.totals.stats()
}

/// Reserves the memory of a message with a whole revision. A watcher that stops reading keeps it, so half of the memory for responses
/// must stay free.
pub fn reserve_message(worker: &WorkerHandle, bytes: u64) -> Option<OwnedSemaphorePermit> {
    let state = worker.state();
    let spare_bytes = state.answer_bytes.available().saturating_sub(state.options.shares.answer_bytes / 2);
    state.answer_bytes.try_acquire(u32::try_from(bytes).ok().filter(|bytes| *bytes as usize <= spare_bytes)?)
}

/// A position in the history. It holds no events, so it may be read as slowly as the history is kept.
///
/// All futures can be dropped without losing an event. An error is final: [`Refusal::Compacted`], or a failure of the store.
pub struct Watch {
    watchers: Arc<Watchers>,
    replica: Arc<dyn Replica>,
    id: WatcherId,
    created_at: Revision,
    _place: OwnedSemaphorePermit,
}

impl Watch {
    /// The revision of the local store when the watch began. Without a start, it yields the events after this one.
    pub fn created_at(&self) -> Revision {
        self.created_at
    }

    pub fn store_revision(&self) -> Revision {
        self.replica.store().revision()
    }

    /// Waits for the next events.
    pub async fn next(&mut self) -> Result<WatchEvents, ReadError> {
        self.next_until(Revision::MAX).await
    }

    /// The next events up to revision `last`; none once all of them have been yielded.
    ///
    /// To report one progress for many watches, take [`WorkerHandle::revision`], then read each of them up to it.
    pub async fn next_until(&mut self, last: Revision) -> Result<WatchEvents, ReadError> {
        poll_fn(|cx| self.poll_until(cx, last)).await
    }

    /// See [`Watch::next_until`]. With `Revision::MAX` it is [`Watch::next`].
    pub fn poll_until(
        &mut self,
        cx: &mut Context<'_>,
        last: Revision,
    ) -> Poll<Result<WatchEvents, ReadError>> {
        let mut table = self.watchers.table.lock();
        let polled = table.poll(self.id, last, cx.waker());
        match &polled {
            Poll::Ready(Ok(events)) => self.watchers.totals.count_events(events.len()),
            Poll::Ready(Err(_)) => {}
            Poll::Pending => {
                if table.has_lagging() {
                    self.watchers.lagging.notify_one();
                }
                if table.awaits_part() {
                    self.watchers.part_wanted.notify_one();
                }
            }
        }
        polled
    }

    /// Yields the latest events again, for a caller that has no room for them now.
    pub fn put_back(&mut self, events: WatchEvents) {
        if let Some(first) = events.first() {
            self.watchers.table.lock().rewind(self.id, first.revision);
        }
    }

    /// The sum of `size` over the events that are left of a revision that is yielded in parts. Yields none of them.
    pub async fn measure_parts(
        &self,
        size: impl Fn(&KeyEvent) -> usize + Send + 'static,
    ) -> Result<u64, ReadError> {
        let Some(unread) = self.watchers.table.lock().unread_parts(self.id) else { return Ok(0) };
        scan_history(&self.replica, &self.watchers.measuring, read_deadline(), move |history| {
            let mut bytes = 0;
            let add = |event| {
                bytes += size(&event) as u64;
                true
            };
            unread.visit(history, add).map(|_| bytes)
        })
        .await
    }

    /// Whether its next events have to be read from the history, which may take long. It is woken when that ends.
    pub fn lags(&self) -> bool {
        self.watchers.table.lock().lags(self.id)
    }

    /// All events up to this revision have been yielded, and no later one. `None` while this node has not reached the start:
    /// a client that resumed from the node's revision would get events twice. Also `None` between two parts of a revision.
    pub fn progress(&self) -> Option<Revision> {
        let progress = self.watchers.table.lock().progress(self.id)?;
        (progress <= self.replica.store().revision()).then_some(progress)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.watchers.table.lock().remove(self.id);
    }
}
