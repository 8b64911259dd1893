//! The watch channel that openraft gets.
//!
//! openraft sends on a dozen of them for each write. tokio's is built for many threads, and takes nine locks for each value. This one
//! takes two. openraft's own suite for runtimes tests it.
//!
//! Invariant: the version rises while the value is locked, and before the waiting receivers are taken. So none misses a change.

use std::future::{poll_fn, Future};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::Arc;
use std::task::{Poll, Waker};

use openraft::async_runtime::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

pub struct WatchChannel;

impl Watch for WatchChannel {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(initial: T) -> (Sender<T>, Receiver<T>) {
        let signal = Signal { senders: AtomicUsize::new(1), ..Signal::default() };
        let shared = Arc::new(Shared { value: RwLock::new(initial), signal });
        (Sender(shared.clone()), Receiver::new(shared, 0))
    }
}

struct Shared<T> {
    value: RwLock<T>,
    signal: Signal,
}

/// The part that does not depend on the type of the value, so that all channels share its machine code.
#[derive(Default)]
struct Signal {
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    /// Each waiting receiver has one, with its ticket.
    wakers: Vec<(u64, Waker)>,
    last_ticket: u64,
}

impl Signal {
    fn wake_all(&self) {
        self.waiting.lock().wakers.drain(..).for_each(|(_, waker)| waker.wake());
    }
}

/// One call of `changed`. It leaves no waker behind, which would wake a task that waits for something else by then.
struct Wait<'s> {
    signal: &'s Signal,
    ticket: Option<u64>,
}

impl Wait<'_> {
    fn poll(&mut self, seen: &mut u64, waker: &Waker) -> Poll<Result<(), RecvError>> {
        let mut waiting = self.signal.waiting.lock();
        // The last sender may send and leave at any time. In this order, its last value is reported before its end.
        let is_closed = self.signal.senders.load(Ordering::Acquire) == 0;
        let version = self.signal.version.load(Ordering::Acquire);
        if version != std::mem::replace(seen, version) {
            return Poll::Ready(Ok(()));
        }
        if is_closed {
            return Poll::Ready(Err(RecvError(())));
        }
        match waiting.wakers.iter_mut().find(|(ticket, _)| Some(*ticket) == self.ticket) {
            Some((_, known)) => known.clone_from(waker),
            None => {
                waiting.last_ticket += 1;
                let ticket = *self.ticket.insert(waiting.last_ticket);
                waiting.wakers.push((ticket, waker.clone()));
            }
        }
        Poll::Pending
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        if let Some(own) = self.ticket {
            self.signal.waiting.lock().wakers.retain(|(ticket, _)| *ticket != own);
        }
    }
}

pub struct Sender<T>(Arc<Shared<T>>);

impl<T: Send + Sync> WatchSender<WatchChannel, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.signal.receivers.load(Ordering::Relaxed) == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        self.0.signal.version.fetch_add(1, Ordering::Release);
        drop(value);
        self.0.signal.wake_all();
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(self.0.clone(), self.0.signal.version.load(Ordering::Acquire))
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.signal.senders.fetch_add(1, Ordering::Relaxed);
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.signal.senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.signal.wake_all();
        }
    }
}

pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
}

impl<T> Receiver<T> {
    fn new(shared: Arc<Shared<T>>, seen: u64) -> Self {
        shared.signal.receivers.fetch_add(1, Ordering::Relaxed);
        Self { shared, seen }
    }
}

impl<T: Send + Sync> WatchReceiver<WatchChannel, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        let mut wait = Wait { signal: &self.shared.signal, ticket: None };
        let seen = &mut self.seen;
        poll_fn(move |task| wait.poll(seen, task.waker()))
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read();
        self.seen = self.shared.signal.version.load(Ordering::Acquire);
        value
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(self.shared.clone(), self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.signal.receivers.fetch_sub(1, Ordering::Relaxed);
    }
}
