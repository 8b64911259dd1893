//! Records an event when the leader changes, when a peer becomes unreachable or reachable again, and after a repair.
//!
//! Outlives the health monitor, so that a restarted one does not repeat events.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaultdb_consensus::api::{ClusterStatus, Leadership, Repair};
use vaultdb_kv::{unix_ms, NodeId};

use crate::events::EventRing;
use crate::runtime::component::ComponentId;
use crate::status::{EventKind, EventSubject};

#[derive(Debug)]
pub(crate) struct ClusterEvents {
    last: Mutex<LastStatus>,
    /// Repairs up to this Unix time were reported, by this process or an earlier one.
    reported_ms: AtomicU64,
}

impl Default for ClusterEvents {
    fn default() -> Self {
        Self { last: Mutex::default(), reported_ms: unix_ms().into() }
    }
}

#[derive(Debug, Default)]
struct LastStatus {
    /// Name and term of the last leader, also while an election is held.
    leader: Option<(String, u64)>,
    /// Since when a peer has been unreachable; `None` for a reachable one. Peers that were never reachable are left
    /// out: a node that starts has not lost them.
    peers: BTreeMap<NodeId, Option<Instant>>,
}

impl ClusterEvents {
    pub fn report_once(&self, repair: &Repair, events: &EventRing) {
        if self.reported_ms.fetch_max(repair.at_ms, Ordering::Relaxed) < repair.at_ms {
            events.push(ComponentId::Integrity, EventKind::Repaired, repair.to_string());
        }
    }

    pub fn update(&self, status: &ClusterStatus, now: Instant, events: &EventRing) {
        let mut last = self.last.lock();
        if let Some(detail) = last.leader_change(&status.leadership) {
            let term = EventSubject::Term(status.leadership.term);
            events.push_about(Some(term), ComponentId::Cluster, EventKind::LeaderChanged, detail);
        }
        let mut peers = BTreeMap::new();
        for peer in status.members.iter().filter(|other| other.member.id != status.node.id) {
            let (id, name) = (peer.member.id, &peer.member.name);
            match (last.peers.get(&id), peer.reachable) {
                (None, false) => continue,
                (None | Some(None), true) => peers.insert(id, None),
                (Some(Some(since)), false) => peers.insert(id, Some(*since)),
                (Some(None), false) => {
                    let detail = format!("{name} is unreachable");
                    events.push(ComponentId::Cluster, EventKind::PeerUnreachable, detail);
                    // The outage began with the last contact, and not when it was noticed.
                    let silence = Duration::from_millis(peer.last_contact_ms.unwrap_or_default());
                    peers.insert(id, now.checked_sub(silence).or(Some(now)))
                }
                (Some(Some(since)), true) => {
                    let detail = format!(
                        "{name} is reachable again after {} ms",
                        now.duration_since(*since).as_millis()
                    );
                    let subject = EventSubject::Peer(name.clone());
                    events.push_about(Some(subject), ComponentId::Cluster, EventKind::PeerBack, detail);
                    peers.insert(id, None)
                }
            };
        }
        last.peers = peers;
    }
}

impl LastStatus {
    fn leader_change(&mut self, leadership: &Leadership) -> Option<String> {
        // A node that has just joined knows the leader before it knows the members' names.
        let name = leadership.leader.as_ref().map(|leader| &leader.name).filter(|name| !name.is_empty())?;
        let term = leadership.term;
        match self.leader.replace((name.clone(), term)) {
            None => Some(format!("{name} leads in term {term}")),
            Some((old, old_term)) if old == *name && old_term == term => None,
            Some((old, _)) if old == *name => Some(format!("{name} leads again, now in term {term}")),
            Some((old, _)) => Some(format!("leadership moved from {old} to {name} in term {term}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_consensus::api::Leader;
    use vaultdb_kv::MemberAddr;

    use super::*;

    #[test]
    fn leaders_without_a_name_are_ignored() {
        let led_by = |name: &str, term| {
            let leader = Leader { id: 1, name: name.into(), addr: MemberAddr::default() };
            Leadership { term, leader: Some(leader), is_local: false }
        };
        let mut last = LastStatus::default();
        assert_eq!(last.leader_change(&led_by("", 3)), None);
        assert_eq!(last.leader_change(&led_by("node3", 3)), Some("node3 leads in term 3".into()));
        assert_eq!(last.leader_change(&led_by("", 4)), None);
        let moved = last.leader_change(&led_by("node1", 4));
        assert_eq!(moved, Some("leadership moved from node3 to node1 in term 4".into()));
    }
}
