//! Limits on requests in flight, on the bytes of their bodies, and on event streams, shared by the workers of both ports.
//!
//! Refuses at once and never waits: a client that is told to retry is better off than one whose request ages in
//! a queue. These limits also bound the actors' mailboxes, which `Addr::send` does not. Invariant: requests that wait
//! for their clients never take all places, and those of administration are never taken by others.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;

use vaultdb_actors::fairness::{FairLimit, Flow, Resource};
use vaultdb_kv::Overload;

/// Waiting requests get at most one of this many places, and of this many bytes.
const WAITING_SHARE: usize = 4;
/// Administrative requests, and backups that begin. They have places of their own.
const ADMIN_REQUESTS_MAX: usize = 64;
/// Event streams open at once. Each open dashboard takes one.
const EVENT_STREAMS_MAX: usize = 64;

#[derive(Debug)]
pub struct Admission {
    requests: FairLimit,
    body_bytes: FairLimit,
    /// The part of the two above that waiting requests hold.
    waiting_requests: Gauge,
    waiting_body_bytes: Gauge,
    admin_requests: Gauge,
    event_streams: Gauge,
}

#[derive(Debug)]
struct Gauge {
    used: AtomicUsize,
    max: usize,
    /// What is counted.
    noun: &'static str,
}

impl Gauge {
    fn new(max: usize, noun: &'static str) -> Self {
        Self { used: AtomicUsize::new(0), max, noun }
    }

    /// # Errors
    /// If `amount` more would exceed the limit.
    fn acquire(&self, amount: usize) -> Result<(), Overload> {
        // Relaxed: the counter guards no other memory.
        let before = self.used.fetch_add(amount, Ordering::Relaxed);
        if before.checked_add(amount).is_some_and(|after| after <= self.max) {
            return Ok(());
        }
        self.release(amount);
        Err(Overload { max: self.max, noun: self.noun })
    }

    fn release(&self, amount: usize) {
        self.used.fetch_sub(amount, Ordering::Relaxed);
    }

    fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Ordinary,
    /// For its client or, as its client wants, for a revision.
    Waiting,
    Administrative,
}

/// Held by a request in flight. Released on drop, so also when the client disconnects.
#[derive(Debug)]
pub struct Permit {
    admission: Arc<Admission>,
    flow: Flow,
    kind: Cell<Kind>,
    body_bytes: Cell<usize>,
}

/// Held by an open event stream. Released on drop.
#[derive(Debug)]
pub struct EventStreamPermit(Arc<Admission>);

impl Admission {
    pub fn new(requests_max: usize, body_bytes_max: usize) -> Self {
        let share = |max: usize| max.div_ceil(WAITING_SHARE);
        Self {
            requests: FairLimit::new(Resource::Requests, requests_max),
            body_bytes: FairLimit::new(Resource::BodyBytes, body_bytes_max),
            waiting_requests: Gauge::new(share(requests_max), "waiting requests"),
            waiting_body_bytes: Gauge::new(share(body_bytes_max), "bytes of slow request bodies"),
            admin_requests: Gauge::new(ADMIN_REQUESTS_MAX, "administrative requests in flight"),
            event_streams: Gauge::new(EVENT_STREAMS_MAX, "open event streams"),
        }
    }

    pub fn admit(self: &Arc<Self>) -> Result<Permit, Overload> {
        let flow = Flow::current();
        match self.requests.try_acquire(&flow, 1) {
            true => Ok(self.permit(flow, Kind::Ordinary)),
            false => Err(Overload { max: self.requests.max, noun: "requests in flight" }),
        }
    }

    pub fn admit_administration(self: &Arc<Self>) -> Result<Permit, Overload> {
        self.admin_requests.acquire(1)?;
        Ok(self.permit(Flow::default(), Kind::Administrative))
    }

    fn permit(self: &Arc<Self>, flow: Flow, kind: Kind) -> Permit {
        Permit { admission: Arc::clone(self), flow, kind: Cell::new(kind), body_bytes: Cell::new(0) }
    }

    /// Event streams have a limit of their own: they stay open for as long as their clients like.
    pub fn admit_event_stream(self: &Arc<Self>) -> Result<EventStreamPermit, Overload> {
        self.event_streams.acquire(1)?;
        Ok(EventStreamPermit(Arc::clone(self)))
    }

    pub fn requests_in_flight(&self) -> usize {
        self.requests.used() + self.admin_requests.used()
    }

    pub fn waiting_requests(&self) -> usize {
        self.waiting_requests.used()
    }

    pub fn event_streams(&self) -> usize {
        self.event_streams.used()
    }
}

impl Permit {
    /// Reserves memory for `bytes` more of the request's body until the permit is dropped. The few bytes of
    /// administrative requests are not counted.
    ///
    /// # Errors
    /// If all bodies together would exceed their limit.
    pub fn reserve_body(&self, bytes: usize) -> Result<(), Overload> {
        let Admission { body_bytes, waiting_body_bytes, .. } = &*self.admission;
        let refusal = Overload { max: body_bytes.max, noun: "bytes of request bodies" };
        let acquire = || body_bytes.try_acquire(&self.flow, bytes).then_some(()).ok_or(refusal);
        match self.kind.get() {
            Kind::Administrative => return Ok(()),
            Kind::Ordinary => acquire()?,
            Kind::Waiting => {
                let counted = bytes.min(waiting_body_bytes.max - self.waiting_bytes());
                waiting_body_bytes.acquire(counted)?;
                acquire().inspect_err(|_| waiting_body_bytes.release(counted))?;
            }
        }
        self.body_bytes.set(self.body_bytes.get() + bytes);
        Ok(())
    }

    /// Raises the reservation to `bytes`, for a request that plans one write after the other.
    ///
    /// # Errors
    /// As [`Permit::reserve_body`].
    pub fn reserve_body_up_to(&self, bytes: usize) -> Result<(), Overload> {
        self.reserve_body(bytes.saturating_sub(self.body_bytes.get()))
    }

    /// From now on the request counts as a waiting one.
    ///
    /// # Errors
    /// If waiting requests would exceed their share.
    pub fn start_waiting(&self) -> Result<(), Overload> {
        if self.kind.get() != Kind::Ordinary {
            return Ok(());
        }
        let Admission { waiting_requests, waiting_body_bytes, .. } = &*self.admission;
        waiting_requests.acquire(1)?;
        waiting_body_bytes.acquire(self.waiting_bytes()).inspect_err(|_| waiting_requests.release(1))?;
        self.kind.set(Kind::Waiting);
        Ok(())
    }

    /// A body counts with at most the whole share of waiting requests. Otherwise the largest could never arrive over a slow link.
    fn waiting_bytes(&self) -> usize {
        self.body_bytes.get().min(self.admission.waiting_body_bytes.max)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let (admission, bytes) = (&self.admission, self.body_bytes.get());
        if self.kind.get() == Kind::Administrative {
            return admission.admin_requests.release(1);
        }
        if self.kind.get() == Kind::Waiting {
            admission.waiting_requests.release(1);
            admission.waiting_body_bytes.release(self.waiting_bytes());
        }
        admission.requests.release(&self.flow, 1);
        admission.body_bytes.release(&self.flow, bytes);
    }
}

impl Drop for EventStreamPermit {
    fn drop(&mut self) {
        self.0.event_streams.release(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(refused: Result<impl Sized, Overload>) -> Option<usize> {
        refused.err().map(|overload| overload.max)
    }

    /// The limit is inclusive, and a dropped permit releases all that it held.
    #[test]
    fn permits_are_released() {
        let admission = Arc::new(Admission::new(2, 10));
        let first = admission.admit().expect("one of two");
        let second = admission.admit().expect("two of two");
        assert_eq!(limit(admission.admit()), Some(2));
        first.reserve_body(6).expect("6 of 10");
        second.reserve_body(4).expect("10 of 10");
        assert_eq!(limit(second.reserve_body(1)), Some(10));
        drop(first);
        second.reserve_body(6).expect("6 are free again");
        drop(second);
        assert_eq!((admission.requests_in_flight(), admission.body_bytes.used()), (0, 0));
    }

    /// Waiting requests get a quarter of the places and of the bytes, within the limits of all. Administration is
    /// independent of both.
    #[test]
    fn waiting_requests_leave_places() {
        let admission = Arc::new(Admission::new(8, 40));
        let requests: Vec<_> = (0..8).map(|_| admission.admit().expect("8 of 8")).collect();
        requests[0].reserve_body(10).expect("10 of 40");
        requests[0].start_waiting().expect("1 of 2, 10 of 10");
        requests[0].start_waiting().expect("waits already");
        requests[1].reserve_body(30).expect("40 of 40");
        assert_eq!(limit(requests[1].start_waiting()), Some(10));
        requests[2].start_waiting().expect("2 of 2");
        assert_eq!(limit(requests[2].reserve_body(1)), Some(10));
        assert_eq!(limit(requests[3].start_waiting()), Some(2));
        let order = admission.admit_administration().expect("a place of its own");
        order.reserve_body(9_999).expect("not counted");
        assert_eq!((admission.requests_in_flight(), admission.waiting_requests()), (9, 2));
        drop((requests, order));
        let Admission { requests, body_bytes, waiting_requests, waiting_body_bytes, .. } = &*admission;
        let used = [requests.used(), body_bytes.used(), waiting_requests.used(), waiting_body_bytes.used()];
        assert_eq!((used, admission.requests_in_flight()), ([0; 4], 0));
    }

    #[test]
    fn one_slow_body_may_exceed_the_share_of_waiting_requests() {
        let admission = Arc::new(Admission::new(8, 40));
        for early_bytes in [0, 7, 15] {
            let [large, other] = [(); 2].map(|()| admission.admit().expect("2 of 8"));
            large.reserve_body(early_bytes).expect("at most 15 of 40");
            large.start_waiting().expect("it is alone");
            large.reserve_body(20 - early_bytes).expect("20 of 40");
            assert_eq!(limit(large.reserve_body(21)), Some(40));
            other.reserve_body(1).expect("21 of 40");
            assert_eq!(limit(other.start_waiting()), Some(10));
            drop(large);
            other.start_waiting().expect("1 of 10");
            assert_eq!(admission.waiting_body_bytes.used(), 1);
        }
    }
}
