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
/// One connection may hold half of the pool.
const CONNECTION_SHARE: usize = 2;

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
        self.queued_streams.get() * STREAM_BYTES >= self.bytes_max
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

    pub(crate) fn check_room(&self) -> Result<(), Error> {
        let (own, Pool { bytes: all, bytes_max, .. }) = (self.bytes.get(), &*self.pool);
        if own <= RESERVED_BYTES || (own <= bytes_max / CONNECTION_SHARE && all.get() <= *bytes_max) {
            Ok(())
        } else {
            Err(Error::TOO_MANY_REQUESTS)
        }
    }

    /// For memory that is in use already.
    pub(crate) fn hold(self: &Rc<Self>, bytes: usize) -> Held {
        self.bytes.update(|own| own + bytes);
        self.pool.bytes.update(|all| all + bytes);
        Held { backlog: self.clone(), bytes }
    }

    pub(crate) fn try_hold(self: &Rc<Self>, bytes: usize) -> Result<Held, Error> {
        let held = self.hold(bytes);
        self.check_room().map(|()| held)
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
    fn a_full_pool_leaves_each_connection_its_reserve() {
        const HALF: usize = 1 << 20;
        let pool = Rc::new(Pool::new(2 * HALF));
        let [first, second, third] = [(); 3].map(|()| Backlog::new(pool.clone()));
        assert!(first.try_hold(HALF + 1).is_err());
        let halves = [&first, &second].map(|backlog| backlog.try_hold(HALF).expect("half of the pool"));
        assert!(third.try_hold(RESERVED_BYTES).is_ok() && third.try_hold(RESERVED_BYTES + 1).is_err());
        drop(halves);
        assert!(third.try_hold(HALF).is_ok());
        assert_eq!(pool.bytes.get(), 0);
    }
}
