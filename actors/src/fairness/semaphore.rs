//! A semaphore whose waiters are served in the order of a [`FairQueue`]. Only the first of them waits for the permits themselves.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{oneshot, OwnedSemaphorePermit, Semaphore};

use super::flow::Flow;
use super::queue::FairQueue;

pub(crate) struct FairSemaphore {
    permits: Arc<Semaphore>,
    line: Mutex<Line>,
}

#[derive(Default)]
struct Line {
    has_first: bool,
    others: FairQueue<oneshot::Sender<()>>,
    /// How many have given up since `others` was last cleared of them.
    left: usize,
}

/// A place in the line. If it is the first one, dropping it calls the next.
struct Place<'s> {
    line: &'s Mutex<Line>,
    /// `None` once it is the first.
    call: Option<oneshot::Receiver<()>>,
}

impl FairSemaphore {
    pub fn new(permits: usize) -> Self {
        Self { permits: Semaphore::new(permits).into(), line: Mutex::default() }
    }

    pub fn available(&self) -> usize {
        self.permits.available_permits()
    }

    /// Passes nobody who waits.
    pub fn try_acquire(&self, count: u32) -> Option<OwnedSemaphorePermit> {
        if self.line.lock().has_first {
            return None;
        }
        self.permits.clone().try_acquire_many_owned(count).ok()
    }

    /// `count` must not exceed the number of all permits.
    pub async fn acquire(&self, flow: &Flow, cost: u64, count: u32) -> OwnedSemaphorePermit {
        if let Some(permit) = self.try_acquire(count) {
            return permit;
        }
        let (arrived, mut place) = (Instant::now(), self.join(flow, cost));
        if let Some(call) = &mut place.call {
            call.await.expect("the line calls all who wait");
            place.call = None;
        }
        let permit = self.permits.clone().acquire_many_owned(count).await.expect("it is never closed");
        flow.count_wait(arrived.elapsed());
        permit
    }

    fn join(&self, flow: &Flow, cost: u64) -> Place<'_> {
        let mut line = self.line.lock();
        let call = std::mem::replace(&mut line.has_first, true).then(|| {
            let (caller, call) = oneshot::channel();
            line.others.push(flow, cost, caller);
            call
        });
        Place { line: &self.line, call }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        // Calls are made under the lock, so none can be lost between this check and the end of the receiver.
        let mut line = self.line.lock();
        if self.call.take().is_none_or(|mut call| call.try_recv().is_ok()) {
            line.has_first =
                std::iter::from_fn(|| line.others.pop_if(|_| true)).any(|next| next.send(()).is_ok());
            return;
        }
        line.left += 1;
        if line.left > line.others.len() / 2 {
            line.others.remove_all(oneshot::Sender::is_closed);
            line.left = 0;
        }
    }
}
