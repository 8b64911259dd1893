//! Injected faults between this node and its peers. Users name peers, connections know their ids; the membership maps one
//! to the other.
//!
//! While no fault is injected, each check costs one relaxed load.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use vaultdb_kv::{Faults, NodeId};

/// How often a delayed message checks whether its fault has ended.
const DELAY_SLICE: Duration = Duration::from_millis(10);

type NameOf = Box<dyn Fn(NodeId) -> Option<String> + Send + Sync>;

#[derive(Default)]
pub struct PeerFaults {
    faults: Arc<Faults>,
    /// Set once the membership is known.
    name_of: OnceLock<NameOf>,
}

impl PeerFaults {
    pub fn new(faults: Arc<Faults>) -> Self {
        Self { faults, name_of: OnceLock::new() }
    }

    /// Sets how names are looked up. Only the first call has an effect.
    pub fn set_names(&self, name_of: impl Fn(NodeId) -> Option<String> + Send + Sync + 'static) {
        drop(self.name_of.set(Box::new(name_of)));
    }

    /// Empty for a node that is not a member: only faults of all peers concern it.
    fn name(&self, peer: NodeId) -> String {
        self.name_of.get().and_then(|name_of| name_of(peer)).unwrap_or_default()
    }

    /// # Errors
    /// `ConnectionAborted` while all traffic with the peer is dropped.
    pub fn check(&self, peer: NodeId) -> io::Result<()> {
        match self.faults.may_be_on() && self.faults.drops(&self.name(peer)) {
            true => Err(io::Error::new(io::ErrorKind::ConnectionAborted, "cut by an injected fault")),
            false => Ok(()),
        }
    }

    /// # Errors
    /// `ConnectionAborted` while a request of this size is dropped.
    pub fn check_size(&self, bytes: usize) -> io::Result<()> {
        match self.faults.drops_message_of(bytes) {
            true => Err(io::Error::new(io::ErrorKind::ConnectionAborted, "too large for an injected fault")),
            false => Ok(()),
        }
    }

    fn delay(&self, peer: NodeId) -> Duration {
        if !self.faults.may_be_on() {
            return Duration::ZERO;
        }
        self.faults.delay_to(&self.name(peer))
    }

    /// When a message that is ready now may be sent; `None` is at once.
    pub fn due(&self, peer: NodeId) -> Option<Instant> {
        let delay = self.delay(peer);
        (!delay.is_zero()).then(|| Instant::now() + delay)
    }

    /// Whether a message with this due time still has to wait. Ends early when the fault is cleared.
    pub fn is_delayed(&self, peer: NodeId, due: Option<Instant>) -> bool {
        due.is_some_and(|due| due > Instant::now()) && !self.delay(peer).is_zero()
    }

    /// Waits until a message with this due time may be sent.
    pub async fn wait(&self, peer: NodeId, due: Option<Instant>) {
        while self.is_delayed(peer, due) {
            let left = due.map_or(Duration::ZERO, |due| due.saturating_duration_since(Instant::now()));
            tokio::time::sleep(left.min(DELAY_SLICE)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::FaultKind;

    use super::*;

    const LONG: Duration = Duration::from_secs(600);

    /// A fault of a named peer concerns only the member with that name; one of all peers also nodes that are no members.
    #[test]
    fn peers_are_told_apart_by_name() {
        let faults = Arc::new(Faults::default());
        let peers = PeerFaults::new(faults.clone());
        peers.set_names(|id| (id < 9).then(|| format!("node{id}")));
        let drops = || [1, 2, 9].map(|id| peers.check(id).is_err());
        assert_eq!(drops(), [false, false, false]);
        let one = faults.inject(FaultKind::PeerDrop { peer: Some("node1".into()) }, LONG);
        assert_eq!(drops(), [true, false, false]);
        faults.clear(one);
        faults.inject(FaultKind::PeerDrop { peer: None }, LONG);
        assert_eq!(drops(), [true, true, true]);
        faults.clear(None);
        assert_eq!(drops(), [false, false, false]);
    }
}
