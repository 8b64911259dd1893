//! Decides which tests may run nodes at the same time. Most tests wait more than they compute, so several share the machine.

use std::cell::RefCell;
use std::sync::{Arc, Weak};

use tokio::sync::{Semaphore, SemaphorePermit};

/// The most tests that run nodes at once, however many threads the test program has. They all sync to one disk.
const PLACES: u32 = 3;

static FREE_PLACES: Semaphore = Semaphore::const_new(PLACES as usize);

thread_local! {
    /// The places of the test that runs on this thread. Its further clusters use them, too, since waiting for more could deadlock.
    static HELD: RefCell<Weak<SemaphorePermit<'static>>> = const { RefCell::new(Weak::new()) };
}

/// The right of a test to run nodes. Each cluster has one.
pub struct Turn {
    _places: Arc<SemaphorePermit<'static>>,
}

impl Turn {
    pub fn shared() -> Self {
        Self::take(1)
    }

    /// Waits until no other test runs nodes. This is for tests that saturate the machine, and must come before their first cluster.
    pub fn alone() -> Self {
        Self::take(PLACES)
    }

    fn take(count: u32) -> Self {
        let places = HELD.with_borrow(Weak::upgrade).unwrap_or_else(|| {
            Arc::new(
                futures::executor::block_on(FREE_PLACES.acquire_many(count)).expect("it is never closed"),
            )
        });
        assert!(places.num_permits() >= count as usize, "the test has a cluster already");
        HELD.set(Arc::downgrade(&places));
        Self { _places: places }
    }
}
