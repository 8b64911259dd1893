//! Injected faults, for tests and demonstrations.
//!
//! All components of a node share one [`Faults`] and check it where a fault takes effect. Without faults a check costs one
//! atomic load. Invariant: every fault ends by itself.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Number of faults at the same time.
pub const FAULTS_MAX: usize = 64;
pub const PACKET_BYTES: usize = 1_400;
pub const FAULT_DURATION_MAX: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FaultKind {
    /// Every fdatasync of the Raft log takes this much longer.
    FsyncDelay { delay: Duration },
    /// The next fdatasync of the Raft log fails.
    FsyncFail,
    /// No message is sent to the peer or accepted from it. `None`: all peers.
    PeerDrop { peer: Option<String> },
    /// Every message to the peer is delayed. `None`: all peers.
    PeerDelay { peer: Option<String>, delay: Duration },
    /// No request to a peer arrives that is larger than [`PACKET_BYTES`], as on a path with a wrong MTU.
    LargeMessageDrop,
    /// The disk seems to be full.
    DiskFull,
}

impl FaultKind {
    /// The name in the HTTP API.
    pub fn name(&self) -> &'static str {
        match self {
            FaultKind::FsyncDelay { .. } => "fsync_delay",
            FaultKind::FsyncFail => "fsync_fail",
            FaultKind::PeerDrop { .. } => "peer_drop",
            FaultKind::PeerDelay { .. } => "peer_delay",
            FaultKind::LargeMessageDrop => "large_message_drop",
            FaultKind::DiskFull => "disk_full",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActiveFault {
    /// Unique within the process, from 1.
    pub id: u64,
    pub kind: FaultKind,
    pub until: Instant,
}

/// The faults of one node.
#[derive(Debug, Default)]
pub struct Faults {
    /// False only if `active` is empty.
    any: AtomicBool,
    last_id: AtomicU64,
    active: Mutex<Vec<ActiveFault>>,
}

impl Faults {
    /// Starts a fault, for at most [`FAULT_DURATION_MAX`], and returns its id. `None` if there are [`FAULTS_MAX`] already.
    pub fn inject(&self, kind: FaultKind, duration: Duration) -> Option<u64> {
        let mut active = self.lock_active();
        if active.len() >= FAULTS_MAX {
            return None;
        }
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        active.push(ActiveFault { id, kind, until: Instant::now() + duration.min(FAULT_DURATION_MAX) });
        self.any.store(true, Ordering::Release);
        Some(id)
    }

    /// Oldest first.
    pub fn active(&self) -> Vec<ActiveFault> {
        if !self.any.load(Ordering::Acquire) {
            return Vec::new();
        }
        let active = self.lock_active();
        if active.is_empty() {
            self.any.store(false, Ordering::Release);
        }
        active.clone()
    }

    /// Ends one fault, or all. Returns how many.
    pub fn clear(&self, id: Option<u64>) -> usize {
        let mut active = self.lock_active();
        let before = active.len();
        active.retain(|fault| id.is_some_and(|id| fault.id != id));
        before - active.len()
    }

    /// Removes the faults that are over.
    fn lock_active(&self) -> MutexGuard<'_, Vec<ActiveFault>> {
        let now = Instant::now();
        let mut active = self.active.lock().unwrap_or_else(PoisonError::into_inner);
        active.retain(|fault| fault.until > now);
        active
    }

    /// A cheap check to avoid the lookup of a peer's name.
    pub fn may_be_on(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Additional duration of an fdatasync of the log.
    pub fn fsync_delay(&self) -> Duration {
        self.longest(|kind| match kind {
            FaultKind::FsyncDelay { delay } => Some(*delay),
            _ => None,
        })
    }

    pub fn fsync_fails(&self) -> bool {
        self.active().iter().any(|fault| fault.kind == FaultKind::FsyncFail)
    }

    /// Whether messages to and from the named peer are dropped.
    pub fn drops(&self, name: &str) -> bool {
        let is_it = |peer: &Option<String>| peer.as_deref().is_none_or(|peer| peer == name);
        self.active().iter().any(|fault| matches!(&fault.kind, FaultKind::PeerDrop { peer } if is_it(peer)))
    }

    pub fn drops_message_of(&self, bytes: usize) -> bool {
        bytes > PACKET_BYTES && self.active().iter().any(|fault| fault.kind == FaultKind::LargeMessageDrop)
    }

    /// Delay of messages to the named peer.
    pub fn delay_to(&self, name: &str) -> Duration {
        self.longest(|kind| match kind {
            FaultKind::PeerDelay { peer, delay } if peer.as_deref().is_none_or(|peer| peer == name) => {
                Some(*delay)
            }
            _ => None,
        })
    }

    pub fn disk_is_full(&self) -> bool {
        self.active().iter().any(|fault| fault.kind == FaultKind::DiskFull)
    }

    fn longest(&self, delay: impl Fn(&FaultKind) -> Option<Duration>) -> Duration {
        self.active().iter().filter_map(|fault| delay(&fault.kind)).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn a_fault_affects_its_target_until_it_is_cleared() {
        let faults = Faults::default();
        let one = Some("node1".to_owned());
        let first = faults.inject(FaultKind::PeerDrop { peer: one.clone() }, LONG);
        assert_eq!(first, Some(1));
        assert!(faults.drops("node1") && !faults.drops("node2"));
        faults.inject(FaultKind::PeerDrop { peer: None }, LONG);
        assert!(faults.drops("node2") && !faults.disk_is_full() && !faults.fsync_fails());
        assert_eq!((faults.clear(first), faults.clear(first)), (1, 0));
        assert!(faults.drops("node1"), "by the second fault");
        assert_eq!(faults.clear(None), 1);
        assert!(!faults.drops("node1"));
        let delay = Duration::from_millis(7);
        faults.inject(FaultKind::PeerDelay { peer: one, delay }, LONG);
        assert_eq!((faults.delay_to("node1"), faults.delay_to("node2")), (delay, Duration::ZERO));
        assert_eq!(faults.active()[0].id, 3, "ids are not reused");
    }

    #[test]
    fn duration_and_number_are_limited() {
        let faults = Faults::default();
        faults.inject(FaultKind::DiskFull, Duration::ZERO);
        assert!(!faults.disk_is_full());
        for _ in 0..FAULTS_MAX {
            assert!(faults.inject(FaultKind::FsyncFail, LONG).is_some());
        }
        assert_eq!(faults.inject(FaultKind::DiskFull, LONG), None);
        assert!(faults.active().iter().all(|fault| fault.until <= Instant::now() + FAULT_DURATION_MAX));
    }
}
