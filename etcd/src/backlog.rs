//! The memory that HTTP/2 holds for a connection, and that no other limit counts: requests that wait for their admission, bodies that
//! nobody reads yet, and the streams of answers that are not sent.
//!
//! The limits of HTTP/2 are no help. They apply to each connection, and allow it several MiB.

use std::cell::Cell;
use std::rc::Rc;

use crate::error::Error;

/// The task of a stream, and its state in h2.
pub(crate) const STREAM_BYTES: usize = 5 * 1024;
/// A connection may hold this much even if others have filled the pool.
const RESERVED_BYTES: usize = 32 * 1024;
/// A full pool refuses new calls. Streams that are open end only once it has this many times its size.
const OVERDRAFT_FACTOR: usize = 2;
/// Until then, a connection that holds no more than this part of the pool is not refused, either.
const MODEST_SHARE: usize = 16;

/// Shared by the connections of one worker.
#[derive(Default)]
pub(crate) struct Pool {
    bytes_max: usize,
    bytes: Cell<usize>,
    /// Streams that have not had their first turn. They are not refused, but slow their connections down.
    pub(crate) queued_streams: Cell<usize>,
}

impl Pool {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub(crate) fn is_crowded(&self) -> bool {
        self.queued_streams.get() * STREAM_BYTES >= self.bytes_max / 2
    }
}

#[derive(Default)]
pub(crate) struct Backlog {
    pool: Rc<Pool>,
    bytes: Cell<usize>,
}

/// Counts until it is dropped.
pub(crate) struct Held {
    backlog: Rc<Backlog>,
    bytes: usize,
}

impl Backlog {
    pub(crate) fn new(pool: Rc<Pool>) -> Rc<Self> {
        Rc::new(Self { pool, bytes: Cell::new(0) })
    }

    /// For new work.
    pub(crate) fn check_room(&self) -> Result<(), Error> {
        let is_modest = self.bytes.get() <= self.pool.bytes_max / MODEST_SHARE;
        self.check_within(self.pool.bytes_max * if is_modest { OVERDRAFT_FACTOR } else { 1 })
    }

    fn check_within(&self, pool_bytes_max: usize) -> Result<(), Error> {
        let fits = self.bytes.get() <= RESERVED_BYTES || self.pool.bytes.get() <= pool_bytes_max;
        fits.then_some(()).ok_or(Error::TOO_MANY_REQUESTS)
    }

    /// For memory that is in use already.
    pub(crate) fn hold(self: &Rc<Self>, bytes: usize) -> Held {
        self.bytes.update(|own| own + bytes);
        self.pool.bytes.update(|all| all + bytes);
        Held { backlog: self.clone(), bytes }
    }

    /// For a stream that is open.
    pub(crate) fn try_hold(self: &Rc<Self>, bytes: usize) -> Result<Held, Error> {
        let held = self.hold(bytes);
        self.check_within(OVERDRAFT_FACTOR * self.pool.bytes_max).map(|()| held)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.backlog.bytes.update(|own| own - self.bytes);
        self.backlog.pool.bytes.update(|all| all - self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_pool_refuses_calls_before_it_ends_streams_and_leaves_each_connection_its_reserve() {
        const POOL_BYTES: usize = 1 << 20;
        let pool = Rc::new(Pool::new(POOL_BYTES));
        let [busy, other] = [(); 2].map(|()| Backlog::new(pool.clone()));
        let first = busy.hold(POOL_BYTES);
        assert!(busy.check_room().is_ok());
        let modest = other.hold(POOL_BYTES / MODEST_SHARE);
        assert!(busy.check_room().is_err() && other.check_room().is_ok());
        drop(modest);
        let second = busy.try_hold(POOL_BYTES).expect("it is an overdraft");
        assert!(busy.check_room().is_err() && busy.try_hold(1).is_err());
        assert!(other.check_room().is_ok() && other.try_hold(RESERVED_BYTES).is_ok());
        assert!(other.try_hold(RESERVED_BYTES + 1).is_err());
        drop((first, second));
        assert_eq!(pool.bytes.get(), 0);
    }
}
