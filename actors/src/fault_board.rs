//! The injected faults that last for a while, with one event for the start and one for the end of each.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaultdb_kv::faults::FAULT_DURATION_MAX;
use vaultdb_kv::{ActiveFault, FaultKind, Faults};

use crate::events::EventRing;
use crate::runtime::component::ComponentId;
use crate::status::EventKind;

pub(crate) struct FaultBoard {
    faults: Arc<Faults>,
    /// Faults whose start was recorded and whose end was not. Locked while a fault starts or ends, so that their
    /// events are in order.
    recorded: Mutex<Vec<ActiveFault>>,
}

impl FaultBoard {
    pub fn new(faults: Arc<Faults>) -> Self {
        Self { faults, recorded: Mutex::default() }
    }

    /// `None` if too many faults are active.
    pub fn inject(&self, events: &EventRing, kind: FaultKind, duration: Duration) -> Option<ActiveFault> {
        let mut recorded = self.recorded.lock();
        let until = Instant::now() + duration.min(FAULT_DURATION_MAX);
        let id = self.faults.inject(kind.clone(), duration)?;
        let detail = format!("fault {id}: {}, for at most {} ms", describe(&kind), duration.as_millis());
        events.push(component_of(&kind), EventKind::FaultInjected, detail);
        let fault = ActiveFault { id, kind, until };
        recorded.push(fault.clone());
        Some(fault)
    }

    /// Clears one fault, or all; returns how many.
    pub fn clear(&self, events: &EventRing, id: Option<u64>) -> usize {
        let mut recorded = self.recorded.lock();
        self.record_ended(&mut recorded, events, "expired");
        let cleared = self.faults.clear(id);
        self.record_ended(&mut recorded, events, "cleared");
        cleared
    }

    pub fn record_expired(&self, events: &EventRing) {
        let mut recorded = self.recorded.lock();
        if !recorded.is_empty() {
            self.record_ended(&mut recorded, events, "expired");
        }
    }

    fn record_ended(&self, recorded: &mut Vec<ActiveFault>, events: &EventRing, how: &str) {
        let active = self.faults.active();
        recorded.retain(|fault| {
            let is_active = active.iter().any(|active| active.id == fault.id);
            if !is_active {
                let detail = format!("fault {}, {}: {how}", fault.id, fault.kind.name());
                events.push(component_of(&fault.kind), EventKind::FaultCleared, detail);
            }
            is_active
        });
    }
}

fn component_of(kind: &FaultKind) -> ComponentId {
    match kind {
        FaultKind::FsyncDelay { .. } | FaultKind::FsyncFail => ComponentId::Wal,
        FaultKind::PeerDrop { .. } | FaultKind::PeerDelay { .. } | FaultKind::LargeMessageDrop => {
            ComponentId::Cluster
        }
        FaultKind::DiskFull => ComponentId::Disk,
    }
}

fn describe(kind: &FaultKind) -> String {
    let peer = |peer: &Option<String>| peer.clone().unwrap_or_else(|| "any peer".into());
    match kind {
        FaultKind::FsyncDelay { delay } => {
            format!("each fdatasync of the log takes {} ms longer", delay.as_millis())
        }
        FaultKind::FsyncFail => "the next fdatasync of the log fails".into(),
        FaultKind::PeerDrop { peer: name } => format!("messages to and from {} are dropped", peer(name)),
        FaultKind::PeerDelay { peer: name, delay } => {
            format!("messages to {} are delayed by {} ms", peer(name), delay.as_millis())
        }
        FaultKind::LargeMessageDrop => "large messages to any peer are dropped".into(),
        FaultKind::DiskFull => "the disk is treated as full".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::EVENTS_MAX;

    /// Whether a fault expires or is cleared, its start and its end are recorded once.
    #[test]
    fn start_and_end_are_recorded_once() {
        let (faults, events) = (Arc::new(Faults::default()), EventRing::default());
        let recorded = |since: u64| -> Vec<_> {
            let events = events.page(since, EVENTS_MAX).events.into_iter();
            events.map(|event| (event.component, event.what, event.detail)).collect()
        };
        let board = FaultBoard::new(faults.clone());
        let long = Duration::from_secs(60);
        let first = board.inject(&events, FaultKind::FsyncFail, long).expect("below the limit");
        board.inject(&events, FaultKind::PeerDrop { peer: None }, long).expect("below the limit");
        board.record_expired(&events);
        let started: Vec<_> = recorded(0).into_iter().map(|(component, what, _)| (component, what)).collect();
        assert_eq!(started, [("wal", EventKind::FaultInjected), ("cluster", EventKind::FaultInjected)]);
        assert_eq!(board.clear(&events, Some(first.id)), 1);
        assert_eq!(board.clear(&events, Some(first.id)), 0);
        let cleared = ("wal", EventKind::FaultCleared, "fault 1, fsync_fail: cleared".to_owned());
        assert_eq!(recorded(2), [cleared]);
        // Looks like an expiry, because the board did not do it.
        faults.clear(None);
        board.record_expired(&events);
        board.record_expired(&events);
        assert_eq!(board.clear(&events, None), 0);
        let expired = ("cluster", EventKind::FaultCleared, "fault 2, peer_drop: expired".to_owned());
        assert_eq!(recorded(3), [expired]);
    }
}
