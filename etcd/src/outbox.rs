//! What a connection has to send and its client has not read.
//!
//! With HTTP/2, a client can stop reading one answer while its socket stays busy. hyper does not report that, so each message
//! observes how it is consumed. Invariant: its memory is counted until its last byte is written.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;
use vaultdb_edge::TimedRequest;

use crate::backlog::{Backlog, Held, STREAM_BYTES};
use crate::wire::Wire;

/// One connection may hold an eighth of the unsent bytes that the node allows.
const CONNECTION_SHARE: usize = 8;
/// Responses have an eighth of the node's bytes even if events have taken all, so unread events hold up no request of other connections.
const RESPONSE_SHARE: usize = 8;
/// Even if the node has no room, a connection may have this much unsent in keepalives, scrapes and small messages of watches.
const RESERVED_BYTES: usize = 16 * 1024;
/// A client that reads less of a message in a whole period counts as stalled.
const PROGRESS_BYTES_MIN: usize = 64 * 1024;
/// Go's gRPC asks for more only after its program has read a quarter of its window, which has up to 16 MiB.
const UNCONFIRMED_BYTES_MAX: usize = 4 << 20;
/// Time between two looks for room. Only clients that read too slowly cause such a wait.
const ROOM_POLL: Duration = Duration::from_millis(20);

/// The bytes of all connections of the port.
#[derive(Default)]
pub(crate) struct Traffic {
    /// Of events and small responses that clients have not read.
    unsent_bytes: AtomicUsize,
    /// The part of `unsent_bytes` that is events.
    unsent_event_bytes: AtomicUsize,
    pub(crate) unsent_events: AtomicUsize,
    pub(crate) grpc_sent_bytes: AtomicU64,
    pub(crate) grpc_received_bytes: AtomicU64,
}

impl Traffic {
    pub(crate) fn count_received(&self, wire: Wire, bytes: usize) {
        if wire == Wire::Grpc {
            self.grpc_received_bytes.fetch_add(bytes as u64, Relaxed);
        }
    }
}

#[derive(Default)]
pub(crate) struct Outbox {
    pub(crate) backlog: Rc<Backlog>,
    traffic: Arc<Traffic>,
    node_bytes_max: usize,
    bytes: Cell<usize>,
    /// What the slowest reader that is allowed would still have to read of the bytes that were sent.
    unconfirmed_bytes: Cell<usize>,
    /// 0 and 1 in turn.
    period: Cell<usize>,
    /// By the period in which they last made progress.
    messages: [Cell<usize>; 2],
}

/// An encoded message.
pub(crate) struct Unsent {
    outbox: Rc<Outbox>,
    bytes: Vec<u8>,
    sent: usize,
    /// The number of watch events that it has.
    events: usize,
    period: usize,
    /// A large answer is counted by this, and not by the outbox.
    reservation: Option<OwnedSemaphorePermit>,
    stream: Option<Held>,
    /// The request that ends when this is sent.
    pub(crate) timed: Option<Box<TimedRequest>>,
}

impl Outbox {
    pub(crate) fn new(backlog: Rc<Backlog>, traffic: Arc<Traffic>, node_bytes_max: usize) -> Self {
        let (bytes, unconfirmed_bytes, period, messages) = Default::default();
        Self { backlog, traffic, node_bytes_max, bytes, unconfirmed_bytes, period, messages }
    }

    /// Returns whether a response may be added.
    pub(crate) fn has_room(&self) -> bool {
        self.has_room_for_events() || (self.is_within_share() && self.has_room_beside_events())
    }

    pub(crate) fn has_room_for_events(&self) -> bool {
        self.is_within_share() && self.traffic.unsent_bytes.load(Relaxed) < self.node_bytes_max
    }

    /// Returns whether a watch stream may add a message of this size. If the whole message fits into the connection's reserve, it does
    /// not depend on other clients that stop reading.
    pub(crate) fn has_room_for_notice(&self, notice_bytes: usize) -> bool {
        let reserve_bytes = RESERVED_BYTES.saturating_sub(self.bytes.get());
        notice_bytes <= reserve_bytes || self.has_room_for_events()
    }

    fn is_within_share(&self) -> bool {
        self.bytes.get() < self.node_bytes_max / CONNECTION_SHARE
    }

    fn has_room_beside_events(&self) -> bool {
        let event_bytes = self.traffic.unsent_event_bytes.load(Relaxed);
        let response_bytes = self.traffic.unsent_bytes.load(Relaxed).saturating_sub(event_bytes);
        response_bytes < self.node_bytes_max / RESPONSE_SHARE
    }

    /// Ends because clients either read or are disconnected.
    pub(crate) async fn wait_for_room(&self) {
        while !self.has_room() {
            sleep(ROOM_POLL).await;
        }
    }

    pub(crate) async fn wait_for_room_for_notice(&self, notice_bytes: usize) {
        while !self.has_room_for_notice(notice_bytes) {
            sleep(ROOM_POLL).await;
        }
    }

    /// Like [`Outbox::has_room`], but a client that reads its answers does not depend on others that do not.
    pub(crate) fn has_own_room(&self) -> bool {
        self.has_room() || self.bytes.get() < RESERVED_BYTES
    }

    pub(crate) async fn wait_for_own_room(&self) {
        while !self.has_own_room() {
            sleep(ROOM_POLL).await;
        }
    }

    pub(crate) fn add(self: &Rc<Self>, bytes: Vec<u8>, reservation: Option<OwnedSemaphorePermit>) -> Unsent {
        if reservation.is_none() {
            self.bytes.update(|unsent| unsent + bytes.len());
            self.traffic.unsent_bytes.fetch_add(bytes.len(), Relaxed);
        }
        Unsent {
            outbox: self.clone(),
            bytes,
            sent: 0,
            events: 0,
            period: self.enter_period(),
            reservation,
            stream: None,
            timed: None,
        }
    }

    /// Starts the next period. Returns whether a message made no progress during the whole last one. A client that may still be
    /// reading what it has got is excused, unless memory is short.
    pub(crate) fn check_stalled(&self, is_memory_short: bool) -> bool {
        self.period.update(|period| 1 - period);
        self.unconfirmed_bytes.update(|bytes| bytes.saturating_sub(PROGRESS_BYTES_MIN));
        let is_short = is_memory_short || !self.has_room_for_events() || self.backlog.check_room().is_err();
        self.messages[self.period.get()].get() > 0 && (is_short || self.unconfirmed_bytes.get() == 0)
    }

    fn enter_period(&self) -> usize {
        self.messages[self.period.get()].update(|count| count + 1);
        self.period.get()
    }

    fn leave_period(&self, period: usize) {
        self.messages[period].update(|count| count - 1);
    }
}

impl Unsent {
    pub(crate) fn with_events(mut self, events: usize) -> Self {
        self.events = events;
        self.outbox.traffic.unsent_events.fetch_add(events, Relaxed);
        if events > 0 && self.reservation.is_none() {
            self.outbox.traffic.unsent_event_bytes.fetch_add(self.bytes.len(), Relaxed);
        }
        self
    }

    /// For the only message of an answer. Its request has left all other limits, but its stream lasts until it is sent.
    pub(crate) fn count_stream(&mut self) {
        self.stream = Some(self.outbox.backlog.hold(STREAM_BYTES));
    }

    pub(crate) fn count_as_grpc(&self) {
        self.outbox.traffic.grpc_sent_bytes.fetch_add(self.bytes.len() as u64, Relaxed);
    }
}

impl Buf for Unsent {
    fn remaining(&self) -> usize {
        self.bytes.len() - self.sent
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes[self.sent..]
    }

    fn advance(&mut self, bytes: usize) {
        if self.sent % PROGRESS_BYTES_MIN + bytes >= PROGRESS_BYTES_MIN {
            self.outbox.leave_period(self.period);
            self.period = self.outbox.enter_period();
        }
        self.sent += bytes;
        self.outbox.unconfirmed_bytes.update(|earlier| UNCONFIRMED_BYTES_MAX.min(earlier + bytes));
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.outbox.leave_period(self.period);
        if self.events > 0 {
            self.outbox.traffic.unsent_events.fetch_sub(self.events, Relaxed);
        }
        if self.reservation.is_none() {
            self.outbox.bytes.update(|unsent| unsent - self.bytes.len());
            self.outbox.traffic.unsent_bytes.fetch_sub(self.bytes.len(), Relaxed);
            if self.events > 0 {
                self.outbox.traffic.unsent_event_bytes.fetch_sub(self.bytes.len(), Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_of_one_message_does_not_hide_another() {
        let outbox = Rc::new(Outbox::default());
        let mut large = outbox.add(vec![0; 9 * PROGRESS_BYTES_MIN], None);
        let mut read_large = || {
            large.advance(PROGRESS_BYTES_MIN);
            outbox.check_stalled(true)
        };
        assert!(!read_large() && !read_large());
        let mut trickling = outbox.add(vec![0; 9], None);
        assert!(!read_large());
        trickling.advance(1);
        assert!(read_large());
    }

    #[test]
    fn a_client_gets_the_time_to_read_what_it_has_got() {
        for (is_memory_short, periods) in [(false, 8), (true, 2)] {
            let outbox = Rc::new(Outbox::new(Rc::default(), Arc::default(), usize::MAX));
            let mut message = outbox.add(vec![0; 9 * PROGRESS_BYTES_MIN], None);
            message.advance(8 * PROGRESS_BYTES_MIN);
            assert_eq!((1..99).find(|_| outbox.check_stalled(is_memory_short)), Some(periods));
        }
    }

    #[test]
    fn one_connection_leaves_room_to_others() {
        let traffic = Arc::new(Traffic::default());
        let [one, other] = [(); 2].map(|()| Rc::new(Outbox::new(Rc::default(), traffic.clone(), 800)));
        let share = one.add(vec![0; 100], None);
        assert!(!one.has_room() && other.has_room());
        let rest = one.add(vec![0; 700], None);
        assert!(!other.has_room());
        drop((share, rest));
        assert!(one.has_room() && other.has_room());
    }

    #[test]
    fn a_full_node_leaves_each_connection_its_reserve_for_notices() {
        let traffic = Arc::new(Traffic::default());
        let [stalled, other] = [(); 2].map(|()| Rc::new(Outbox::new(Rc::default(), traffic.clone(), 800)));
        let _events = stalled.add(vec![0; RESERVED_BYTES], None).with_events(1);
        assert!(!stalled.has_room_for_notice(1));
        assert!(other.has_room_for_notice(RESERVED_BYTES) && !other.has_room_for_notice(RESERVED_BYTES + 1));
        let _unread = other.add(vec![0; RESERVED_BYTES - 1], None).with_events(1);
        assert!(other.has_room_for_notice(1) && !other.has_room_for_notice(2));
    }

    #[test]
    fn unread_events_leave_a_share_to_responses() {
        let traffic = Arc::new(Traffic::default());
        let [watcher, reader, other] =
            [(); 3].map(|()| Rc::new(Outbox::new(Rc::default(), traffic.clone(), 800)));
        let events = watcher.add(vec![0; 2000], None).with_events(1);
        assert!(!watcher.has_room() && !other.has_room_for_events() && other.has_room());
        let _responses = reader.add(vec![0; 100], None);
        assert!(!other.has_room() && other.has_own_room());
        drop(events);
        assert!(other.has_room_for_events());
        assert_eq!(traffic.unsent_event_bytes.load(Relaxed), 0);
    }
}
