//! What this node knows of each peer: the addresses to try, and when it was last in contact.
//!
//! Addresses are only hints: the hello makes sure that the node that answers is the one that was meant. Nothing here is
//! replicated.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use vaultdb_client::resolver;
use vaultdb_kv::{NodeId, Versions};

use super::peer_traffic::PeerTraffic;
use super::tcp::{needs_name_server, split_address};
use crate::api::{Claim, PeerTotals};

const PEERS_MAX: usize = 64;
/// Nodes whose last contact is remembered. Anyone can claim an id that no node has.
const CONTACTS_MAX: usize = 1_024;
/// A peer is reachable if its last contact was at most this long ago.
const CONTACT_MS_MAX: u64 = 2_000;
/// A node that has moved is refused for as long as its former process counts as reachable. One that is refused for this long is a copy.
pub const COPY_PROOF: Duration = Duration::from_millis(CONTACT_MS_MAX + 1_000);
/// A peer that stays in another cluster is met again within this time.
const OTHER_CLUSTER_KEPT: Duration = Duration::from_secs(5);

/// A node of another cluster, at an address that this node's membership or command names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherCluster {
    /// Of its Raft port.
    pub address: String,
    pub cluster_id: String,
}

#[derive(Debug, Default)]
pub struct PeerTable {
    addresses: RwLock<HashMap<NodeId, Addresses>>,
    /// All members by the applied membership since the process started.
    members: RwLock<HashSet<NodeId>>,
    /// When each peer last sent a request or an answer.
    contacts: RwLock<HashMap<NodeId, Instant>>,
    /// What each peer supports, by its last connection.
    versions: RwLock<HashMap<NodeId, Versions>>,
    /// A cluster version that this node does not support, and the last member that said that the cluster has it.
    other_version: RwLock<Option<(NodeId, u32)>>,
    /// The last entries that each peer made durable for this node as the leader.
    appends: RwLock<HashMap<NodeId, AppendTime>>,
    /// Of members, and of other nodes until the membership changes after their last connection.
    traffic: RwLock<HashMap<NodeId, Arc<PeerTraffic>>>,
    /// The last peer that has answered as a node of another cluster, and when.
    other_cluster: RwLock<Option<(OtherCluster, Instant)>>,
    /// Where another process with this node's id runs, and when a peer last proved that.
    original: RwLock<Option<(String, Instant)>>,
}

#[derive(Debug, Clone, Copy)]
pub struct AppendTime {
    pub answered: Instant,
    /// From sending until the answer, including the peer's fsync.
    pub took: Duration,
}

#[derive(Debug, Default)]
struct Addresses {
    /// In the membership.
    member: Option<String>,
    name: Option<String>,
    claim: Option<Claim>,
    /// Of the last successful connection.
    connected: Option<String>,
    /// From its last hello.
    ip: Option<IpAddr>,
    /// What the process advertises with which this node is in contact.
    process: Option<String>,
    /// Since when the peer takes this node for a copy.
    refuses_since: Option<Instant>,
}

impl Addresses {
    /// Where the peer says that it listens, if its name is not known to lead there.
    fn beside_name(&self) -> Option<String> {
        let addr = self.claim.as_ref().map(|claim| &claim.addr.raft).or(self.member.as_ref())?;
        let (ip, (host, port)) = (self.ip?, split_address(addr)?);
        let is_news = needs_name_server(host) && !resolver::known(host).contains(&ip);
        is_news.then(|| SocketAddr::new(ip, port).to_string())
    }
}

impl PeerTable {
    pub fn record_contact(&self, peer: NodeId) {
        let mut contacts = self.contacts.write();
        contacts.insert(peer, Instant::now());
        if contacts.len() > CONTACTS_MAX {
            let oldest = contacts.iter().min_by_key(|(_, at)| **at).map(|(id, _)| *id);
            oldest.and_then(|oldest| contacts.remove(&oldest));
        }
    }

    /// Time since the last contact; `None` if there was none.
    pub fn last_contact(&self, peer: NodeId) -> Option<Duration> {
        self.contacts.read().get(&peer).map(Instant::elapsed)
    }

    pub fn had_contact_within(&self, peer: NodeId, limit: Duration) -> bool {
        self.last_contact(peer).is_some_and(|ago| ago < limit)
    }

    pub fn is_reachable(&self, peer: NodeId) -> bool {
        self.had_contact_within(peer, Duration::from_millis(CONTACT_MS_MAX))
    }

    pub fn record_append(&self, peer: NodeId, took: Duration) {
        self.appends.write().insert(peer, AppendTime { answered: Instant::now(), took });
    }

    pub fn last_append(&self, peer: NodeId) -> Option<AppendTime> {
        self.appends.read().get(&peer).copied()
    }

    /// Beyond [`CONTACTS_MAX`] nodes, the counters belong to the caller alone.
    pub fn traffic(&self, peer: NodeId) -> Arc<PeerTraffic> {
        let mut traffic = self.traffic.write();
        if traffic.len() >= CONTACTS_MAX {
            return traffic.get(&peer).cloned().unwrap_or_default();
        }
        traffic.entry(peer).or_default().clone()
    }

    pub fn totals(&self, peer: NodeId) -> Option<PeerTotals> {
        self.traffic.read().get(&peer).map(|traffic| traffic.totals())
    }

    pub fn had_any_contact(&self) -> bool {
        !self.contacts.read().is_empty()
    }

    /// Addresses to dial, the most promising first. `fallback` is always among them.
    pub fn candidates(&self, id: NodeId, fallback: &str) -> Vec<String> {
        let addresses = self.addresses.read();
        let known = addresses.get(&id).into_iter().flat_map(|known| {
            let claimed = known.claim.as_ref().map(|claim| claim.addr.raft.clone());
            [
                known.connected.clone(),
                known.beside_name(),
                claimed,
                known.member.clone(),
                known.process.clone(),
            ]
        });
        let mut candidates: Vec<String> = Vec::with_capacity(6);
        for addr in known.flatten().chain([fallback.to_owned()]) {
            if !candidates.contains(&addr) {
                candidates.push(addr);
            }
        }
        candidates
    }

    pub fn record_connected(&self, id: NodeId, addr: &str) {
        self.update(id, |known| (known.connected, known.refuses_since) = (Some(addr.to_owned()), None));
    }

    /// Notes the address that a member advertises, unless it is still reachable as a process with another one. Returns that address
    /// then: two processes with one id could vote twice.
    pub fn find_original(&self, id: NodeId, advertised: Option<&str>) -> Option<String> {
        let (advertised, is_reachable, mut original) = (advertised?, self.is_reachable(id), None);
        self.update(id, |known| match &known.process {
            Some(other) if other != advertised && is_reachable => original = Some(other.clone()),
            _ => known.process = Some(advertised.to_owned()),
        });
        original
    }

    pub fn record_refusal_as_copy(&self, peer: NodeId, original: String) {
        self.update(peer, |known| {
            if known.refuses_since.get_or_insert_with(Instant::now).elapsed() >= COPY_PROOF {
                *self.original.write() = Some((original, Instant::now()));
            }
        });
    }

    /// The address of the running node of which this one is a copy.
    pub fn original(&self) -> Option<String> {
        self.original.read().clone().filter(|(_, at)| at.elapsed() < COPY_PROOF).map(|(address, _)| address)
    }

    /// Only from an accepted hello of the peer, to this node or to another member.
    pub fn record_ip(&self, id: NodeId, ip: IpAddr) {
        self.update(id, |known| {
            if known.ip.replace(ip).is_some_and(|former| former != ip) {
                known.connected = None;
            }
        });
    }

    pub fn ip(&self, id: NodeId) -> Option<IpAddr> {
        self.addresses.read().get(&id)?.ip
    }

    /// Whether the peer has reached this node since the process started.
    pub fn has_called(&self, peer: NodeId) -> bool {
        self.traffic.read().get(&peer).is_some_and(|traffic| traffic.calls() > 0)
    }

    pub fn set_members<'a>(&self, members: impl Iterator<Item = (NodeId, &'a str)>) {
        let mut addresses = self.addresses.write();
        addresses.values_mut().for_each(|known| known.member = None);
        for (id, addr) in members {
            addresses.entry(id).or_default().member = Some(addr.to_owned());
        }
        let is_member = |id: &NodeId| addresses.get(id).is_some_and(|known| known.member.is_some());
        self.traffic.write().retain(|id, traffic| is_member(id) || Arc::strong_count(traffic) > 1);
    }

    pub fn record_name(&self, id: NodeId, name: &str) {
        self.update(id, |known| known.name = Some(name.to_owned()));
    }

    /// What log lines call a node. People know its name; its id is often the number in the name of another one.
    pub fn name(&self, id: NodeId) -> String {
        let name = self.addresses.read().get(&id).and_then(|known| known.name.clone());
        name.unwrap_or_else(|| format!("the member with id {id}"))
    }

    /// Only with a membership that is applied: another one may be replaced, and come back later.
    pub fn remember_members(&self, applied: impl Iterator<Item = NodeId>) {
        self.members.write().extend(applied);
    }

    pub fn was_member(&self, id: NodeId) -> bool {
        self.members.read().contains(&id)
    }

    /// A node's claim about itself always replaces the known one; a claim that another node passes on does so only if it
    /// is of a later process.
    pub fn add_claim(&self, claim: Claim, from_itself: bool) {
        self.update(claim.id, |known| {
            let newer = known.claim.as_ref().is_none_or(|known| known.since_ms < claim.since_ms);
            if from_itself || newer {
                if known.claim.as_ref().is_none_or(|known| known.addr != claim.addr) {
                    let name = known.name.as_deref().unwrap_or("a member");
                    log::info!("{name} announces its address {}", claim.addr.raft);
                }
                known.claim = Some(claim);
            }
        });
    }

    pub fn claims(&self) -> Vec<Claim> {
        self.addresses.read().values().filter_map(|known| known.claim.clone()).collect()
    }

    pub fn has_claim(&self, id: NodeId) -> bool {
        self.addresses.read().get(&id).is_some_and(|known| known.claim.is_some())
    }

    pub fn record_other_cluster(&self, addr: &str, cluster_id: &str) {
        let other = OtherCluster { address: addr.to_owned(), cluster_id: cluster_id.to_owned() };
        *self.other_cluster.write() = Some((other, Instant::now()));
    }

    pub fn record_versions(&self, peer: NodeId, versions: Versions) {
        self.versions.write().insert(peer, versions);
    }

    /// `None` until there was a connection.
    pub fn versions(&self, peer: NodeId) -> Option<Versions> {
        self.versions.read().get(&peer).copied()
    }

    pub fn record_other_version(&self, peer: NodeId, cluster_version: u32) {
        *self.other_version.write() = Some((peer, cluster_version));
    }

    /// A member that said that the cluster has a version which this node does not support, and that version.
    pub fn other_version(&self) -> Option<(NodeId, u32)> {
        *self.other_version.read()
    }

    pub fn other_cluster(&self) -> Option<OtherCluster> {
        let (other, at) = self.other_cluster.read().clone()?;
        (at.elapsed() < OTHER_CLUSTER_KEPT).then_some(other)
    }

    fn update(&self, id: NodeId, change: impl FnOnce(&mut Addresses)) {
        let mut addresses = self.addresses.write();
        if addresses.len() < PEERS_MAX || addresses.contains_key(&id) {
            change(addresses.entry(id).or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::MemberAddr;

    use super::*;

    fn claim(raft: &str, since_ms: u64) -> Claim {
        Claim { id: 1, addr: MemberAddr { raft: raft.into(), http: String::new() }, since_ms }
    }

    /// A leader that has moved may be elected by nodes to which it has not announced that yet.
    #[test]
    fn a_member_that_has_called_can_be_called_back() {
        let peers = PeerTable::default();
        assert_eq!(peers.find_original(1, Some("new:1")), None);
        assert_eq!(peers.candidates(1, "old:1"), ["new:1", "old:1"]);
    }

    /// Otherwise a node whose addition was replaced and came back later would count as removed.
    #[test]
    fn only_applied_members_are_remembered() {
        let peers = PeerTable::default();
        peers.set_members([(1, "a:1"), (2, "b:1")].into_iter());
        peers.remember_members([1].into_iter());
        peers.set_members(std::iter::empty());
        assert_eq!([1, 2].map(|id| peers.was_member(id)), [true, false]);
    }

    /// Behind a NAT, the address that a peer tells is of no use. It must not delay every connection.
    #[test]
    fn a_told_address_comes_first_only_while_it_is_new() {
        let peers = PeerTable::default();
        peers.set_members([(1, "name.test:1"), (2, "127.0.0.2:1")].into_iter());
        peers.record_ip(1, [127, 0, 0, 8].into());
        peers.record_connected(1, "name.test:1");
        peers.record_ip(1, [127, 0, 0, 8].into());
        assert_eq!(peers.candidates(1, "name.test:1"), ["name.test:1", "127.0.0.8:1"]);
        peers.record_ip(1, [127, 0, 0, 9].into());
        assert_eq!(peers.candidates(1, "name.test:1"), ["127.0.0.9:1", "name.test:1"]);
        peers.record_ip(2, [127, 0, 0, 9].into());
        assert_eq!(peers.candidates(2, "127.0.0.2:1"), ["127.0.0.2:1"]);
    }

    /// Every known address is tried once, and hearsay never hides what a node said itself.
    #[test]
    fn every_address_is_tried_once() {
        let peers = PeerTable::default();
        assert_eq!(peers.candidates(1, "old:1"), ["old:1"]);
        peers.set_members([(1, "old:1")].into_iter());
        peers.add_claim(claim("new:1", 5), true);
        assert_eq!(peers.candidates(1, "old:1"), ["new:1", "old:1"]);
        peers.add_claim(claim("hearsay:1", 4), false);
        assert_eq!(peers.candidates(1, "old:1"), ["new:1", "old:1"]);
        peers.record_connected(1, "old:1");
        assert_eq!(peers.candidates(1, "older:1"), ["old:1", "new:1", "older:1"]);
        peers.add_claim(claim("newest:1", 6), false);
        peers.set_members(std::iter::empty());
        assert_eq!(peers.candidates(1, "old:1"), ["old:1", "newest:1"]);
    }
}
