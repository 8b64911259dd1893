//! Calls back when operations are done, each exactly once and in order, and limits how many are pending.
//!
//! The caller that finds that the log has failed completes all pending operations, even while the writer hangs in the
//! disk.

use std::collections::VecDeque;
use std::io;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::log_store::OnDurable;

/// Pending operations. A batch costs one fdatasync however many it contains.
const OPERATIONS_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct Completions {
    pending: Mutex<Pending>,
    capacity_freed: Condvar,
    /// Held while callbacks run, so that they run one after the other.
    callback_lock: Mutex<()>,
    failure: OnceLock<String>,
}

#[derive(Default)]
struct Pending {
    next_number: u64,
    /// Operations below this number are durable.
    durable_end: u64,
    callbacks: VecDeque<Callback>,
    operations: usize,
    bytes: usize,
}

struct Callback {
    number: u64,
    done: OnDurable,
    /// Why the operation was refused, if it was.
    refused: Option<io::Error>,
}

impl Completions {
    /// Returns an error if the log has failed.
    pub(super) fn check(&self) -> io::Result<()> {
        match self.failure.get() {
            None => Ok(()),
            Some(reason) => Err(failed(reason)),
        }
    }

    /// Waits until another operation may be added. If that takes longer than `wait_max`, the log fails.
    pub(super) fn wait_for_capacity(&self, bytes_max: usize, wait_max: Duration) -> io::Result<()> {
        let mut pending = self.pending.lock();
        if pending.has_capacity(bytes_max) {
            return self.check();
        }
        let deadline = Instant::now() + wait_max;
        while !pending.has_capacity(bytes_max) {
            self.check()?;
            let wait = self.capacity_freed.wait_until(&mut pending, deadline);
            if wait.timed_out() && !pending.has_capacity(bytes_max) {
                let reason = format!(
                    "{} operations with {} bytes are not durable after {} ms",
                    pending.operations,
                    pending.bytes,
                    wait_max.as_millis()
                );
                drop(pending);
                return Err(self.fail(&reason));
            }
        }
        self.check()
    }

    /// Adds an operation that writes `bytes`, and returns its number.
    pub(super) fn add(&self, bytes: usize, done: Option<OnDurable>) -> u64 {
        let mut pending = self.pending.lock();
        let number = pending.next_number;
        pending.next_number += 1;
        pending.operations += 1;
        pending.bytes += bytes;
        pending.callbacks.extend(done.map(|done| Callback { number, done, refused: None }));
        number
    }

    /// All operations below `durable_end` are durable: `operations` more, which wrote `bytes`.
    pub(super) fn complete(&self, durable_end: u64, operations: usize, bytes: usize) {
        {
            let mut pending = self.pending.lock();
            assert!(durable_end > pending.durable_end, "operations of the log became durable out of order");
            assert!(durable_end <= pending.next_number, "an operation that was never queued became durable");
            pending.durable_end = durable_end;
            pending.operations -= operations;
            pending.bytes -= bytes;
        }
        self.capacity_freed.notify_all();
        self.call_back();
    }

    /// To be called after adding an operation: if the log has failed meanwhile, nobody else completes it.
    pub(super) fn complete_if_failed(&self) {
        if self.failure.get().is_some() {
            self.call_back();
        }
    }

    /// Completes an operation that the log did not accept, after those before it.
    pub(super) fn refuse(&self, done: Option<OnDurable>, error: io::Error) -> io::Error {
        let Some(done) = done else { return error };
        {
            let mut pending = self.pending.lock();
            let number = pending.next_number;
            pending.next_number += 1;
            let refused = Some(io::Error::new(error.kind(), error.to_string()));
            pending.callbacks.push_back(Callback { number, done, refused });
        }
        self.call_back();
        error
    }

    /// Fails the log for good, with all pending operations.
    pub(super) fn fail(&self, reason: &str) -> io::Error {
        let reason = self.failure.get_or_init(|| {
            log::error!("the Raft log has failed: {reason}");
            reason.to_owned()
        });
        // A thread that checked before the failure was set is waiting once this lock is free, so it is notified.
        drop(self.pending.lock());
        self.capacity_freed.notify_all();
        self.call_back();
        failed(reason)
    }

    fn call_back(&self) {
        let _guard = self.callback_lock.lock();
        loop {
            let (done, result) = {
                let mut pending = self.pending.lock();
                let durable_end = pending.durable_end;
                let Some(first) = pending.callbacks.front_mut() else { return };
                let result = match (first.refused.take(), self.failure.get()) {
                    (Some(error), _) => Err(error),
                    (None, _) if first.number < durable_end => Ok(()),
                    (None, Some(reason)) => Err(failed(reason)),
                    (None, None) => return,
                };
                let first = pending.callbacks.pop_front().expect("there is a first one");
                (first.done, result)
            };
            done(result);
        }
    }
}

impl Pending {
    fn has_capacity(&self, bytes_max: usize) -> bool {
        self.operations < OPERATIONS_MAX && self.bytes < bytes_max
    }
}

fn failed(reason: &str) -> io::Error {
    io::Error::other(format!("the Raft log has failed and must be reopened: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::super::tests::common::{record, Answers};
    use super::*;

    #[test]
    fn every_operation_completes_once_in_order() {
        let (completions, calls) = (Completions::default(), Answers::default());
        for id in 0..5 {
            assert_eq!(completions.add(10, Some(record(&calls, id))), id);
        }
        completions.complete(2, 2, 20);
        completions.fail("disk");
        assert_eq!(*calls.lock(), [(0, true), (1, true), (2, false), (3, false), (4, false)]);
        completions.complete(5, 3, 30);
        assert_eq!(calls.lock().len(), 5);
        assert!(completions.check().is_err());
        assert_eq!(completions.pending.lock().bytes, 0);
        completions.add(10, Some(record(&calls, 5)));
        completions.complete_if_failed();
        assert_eq!(calls.lock().last(), Some(&(5, false)));
    }

    #[test]
    fn refused_operation_completes_in_order() {
        let (completions, calls) = (Completions::default(), Answers::default());
        let refusal = || io::ErrorKind::InvalidInput.into();
        completions.add(1, Some(record(&calls, 0)));
        completions.refuse(Some(record(&calls, 1)), refusal());
        assert_eq!(calls.lock().len(), 0);
        completions.complete(1, 1, 1);
        completions.refuse(Some(record(&calls, 2)), refusal());
        assert_eq!(*calls.lock(), [(0, true), (1, false), (2, false)]);
        assert!(completions.check().is_ok());
    }
}
