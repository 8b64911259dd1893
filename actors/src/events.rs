//! Keeps the latest events of this node in a ring, which can be read and waited on even while an actor hangs.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use tokio::sync::watch;
use vaultdb_kv::unix_ms;

use crate::runtime::component::ComponentId;
use crate::status::{Event, EventKind, EventSubject};

/// The limit for the events that are kept. The oldest are dropped first.
pub const EVENTS_MAX: usize = 1000;

#[derive(Debug, Default)]
pub struct EventRing {
    inner: Mutex<Inner>,
    /// This is changed while `inner` is locked, so that it is never ahead of the events that can be read.
    last_seq: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Inner {
    last_seq: u64,
    events: VecDeque<Event>,
    /// The number of events since the process started, by component and kind.
    counts: BTreeMap<(&'static str, &'static str), u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventPage {
    /// The events, oldest first and without a gap.
    pub events: Vec<Event>,
    /// How many events between the requested position and this page were dropped from the ring.
    pub missed: u64,
    /// The number of the latest event, whether or not it is on this page.
    pub last_seq: u64,
}

/// How many events of one kind a component had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventCount {
    pub component: &'static str,
    pub what: &'static str,
    pub count: u64,
}

impl EventRing {
    /// Records an event and logs it.
    pub(crate) fn push(&self, component: ComponentId, what: EventKind, detail: impl Into<String>) {
        self.push_about(None, component, what, detail.into());
    }

    pub(crate) fn push_about(
        &self,
        subject: Option<EventSubject>,
        component: ComponentId,
        what: EventKind,
        detail: String,
    ) {
        let level = match what {
            EventKind::Escalated | EventKind::Quarantined => log::Level::Error,
            EventKind::Degraded
            | EventKind::Panicked
            | EventKind::Hung
            | EventKind::Failed
            | EventKind::SteppedAside
            | EventKind::FaultInjected
            | EventKind::PeerUnreachable
            | EventKind::ReadOnly
            | EventKind::HistoryDiscarded => log::Level::Warn,
            _ => log::Level::Info,
        };
        let separator = if detail.is_empty() { "" } else { ": " };
        log::log!(level, "{component}: {}{separator}{detail}", what.as_str());
        self.record(component.name(), what, detail, subject);
    }

    /// Records an event without logging it.
    pub fn record(
        &self,
        component: &'static str,
        what: EventKind,
        detail: String,
        subject: Option<EventSubject>,
    ) {
        let mut inner = self.inner.lock();
        inner.last_seq += 1;
        let event = Event { seq: inner.last_seq, time_ms: unix_ms(), component, what, detail, subject };
        if inner.events.len() == EVENTS_MAX {
            inner.events.pop_front();
        }
        inner.events.push_back(event);
        *inner.counts.entry((component, what.as_str())).or_default() += 1;
        self.last_seq.send_replace(inner.last_seq);
    }

    /// Returns the first `max` events with a number above `seq`.
    pub fn page(&self, seq: u64, max: usize) -> EventPage {
        let inner = self.inner.lock();
        let skip = inner.events.partition_point(|event| event.seq <= seq);
        let events: Vec<Event> = inner.events.iter().skip(skip).take(max).cloned().collect();
        let missed = events.first().map_or(0, |first| first.seq - seq - 1);
        EventPage { events, missed, last_seq: inner.last_seq }
    }

    /// Subscribes to the number of the latest event.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.last_seq.subscribe()
    }

    pub fn counts(&self) -> Vec<EventCount> {
        let inner = self.inner.lock();
        let counts = inner.counts.iter();
        counts.map(|(&(component, what), &count)| EventCount { component, what, count }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ring_is_bounded_and_ordered() {
        let ring = EventRing::default();
        let mut last_seq = ring.subscribe();
        for i in 0..EVENTS_MAX + 5 {
            ring.push(ComponentId::Raft, EventKind::Started, i.to_string());
        }
        let all = ring.page(0, usize::MAX);
        assert_eq!((all.events.len(), all.missed, all.last_seq), (EVENTS_MAX, 5, 1005));
        assert_eq!(all.events[0].seq, 6);
        assert!(all.events.windows(2).all(|w| w[1].seq == w[0].seq + 1));
        assert_eq!((ring.page(5, usize::MAX).missed, ring.page(3, 2).missed), (0, 2));
        assert_eq!(ring.page(3, 2).events.iter().map(|event| event.seq).collect::<Vec<_>>(), [6, 7]);
        assert_eq!(ring.page(1004, usize::MAX).events.len(), 1);
        for beyond in [1005, 2000, u64::MAX] {
            let page = ring.page(beyond, usize::MAX);
            assert_eq!((page.events.len(), page.missed, page.last_seq), (0, 0, 1005));
        }
        assert!(last_seq.has_changed().expect("the ring exists"));
        assert_eq!(*last_seq.borrow_and_update(), 1005);
        let count = EventCount { component: "raft", what: "started", count: 1005 };
        assert_eq!(ring.counts(), [count], "includes dropped events");
    }
}
