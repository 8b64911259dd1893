//! What this node knows of each peer: the addresses to try, its site, its health, and when it was last in contact.
//!
//! Addresses are only hints: the hello makes sure that the node that answers is the one that was meant. Nothing here is
//! replicated.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use vaultdb_client::resolver;
use vaultdb_kv::{NodeId, Versions};

use super::message::Health;
use super::peer_traffic::PeerTraffic;
use super::tcp::{needs_name_server, split_address};
use crate::api::{Claim, PeerTotals};
use crate::site::SiteClaim;

/// The table has a limit, because anyone can claim an id that no node has.
const PEERS_MAX: usize = 1_024;
/// Addresses are accepted for this many nodes that are not known as members.
const STRANGERS_MAX: usize = 64;
/// A leader asks its voters twice within this time.
const HEALTH_KEPT: Duration = Duration::from_secs(2);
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
    peers: RwLock<BTreeMap<NodeId, Peer>>,
    /// Counts the changes of claimed addresses and sites.
    generation: AtomicU64,
    /// A cluster version that this node does not support, and the last member that said that the cluster has it.
    other_version: RwLock<Option<(NodeId, u32)>>,
    /// The last peer that has answered as a node of another cluster, and when.
    other_cluster: RwLock<Option<(OtherCluster, Instant)>>,
    /// Where another process with this node's id runs, and when a peer last proved that.
    original: RwLock<Option<(String, Instant)>>,
}

#[derive(Debug, Default)]
struct Peer {
    name: Option<String>,
    /// The peer has been in an applied membership since the process started.
    was_member: bool,
    /// When it last sent a request or a response.
    contact: Option<Instant>,
    /// What it supports, by its last connection.
    versions: Option<Versions>,
    /// When it last said that it is being repaired.
    repair: Option<Instant>,
    health: Option<(Instant, Health)>,
    site: Option<SiteClaim>,
    traffic: Option<Arc<PeerTraffic>>,
    /// The peer's address in the membership.
    member: Option<String>,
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

impl Peer {
    /// Where the peer says that it listens, if its name is not known to lead there.
    fn beside_name(&self) -> Option<String> {
        let addr = self.claim.as_ref().map(|claim| &claim.addr.raft).or(self.member.as_ref())?;
        let (ip, (host, port)) = (self.ip?, split_address(addr)?);
        let is_news = needs_name_server(host) && !resolver::known(host).contains(&ip);
        is_news.then(|| SocketAddr::new(ip, port).to_string())
    }
}

impl PeerTable {
    pub fn record_contact(&self, id: NodeId) {
        self.update(id, |peer| peer.contact = Some(Instant::now()));
    }

    /// Time since the last contact; `None` if there was none.
    pub fn last_contact(&self, id: NodeId) -> Option<Duration> {
        self.get(id, |peer| peer.contact).map(|at| at.elapsed())
    }

    pub fn had_contact_within(&self, peer: NodeId, limit: Duration) -> bool {
        self.last_contact(peer).is_some_and(|ago| ago < limit)
    }

    pub fn is_reachable(&self, peer: NodeId) -> bool {
        self.had_contact_within(peer, Duration::from_millis(CONTACT_MS_MAX))
    }

    pub fn record_repair(&self, id: NodeId) {
        self.update(id, |peer| peer.repair = Some(Instant::now()));
    }

    /// The time since the last contact or report of a repair. A peer under repair is alive, but counts for no quorum.
    pub fn last_sign_of_life(&self, id: NodeId) -> Option<Duration> {
        self.get(id, |peer| peer.contact.max(peer.repair)).map(|at| at.elapsed())
    }

    pub fn record_health(&self, id: NodeId, health: Health) {
        self.update(id, |peer| peer.health = Some((Instant::now(), health)));
    }

    pub fn health(&self, id: NodeId) -> Option<Health> {
        let (at, health) = self.get(id, |peer| peer.health)?;
        (at.elapsed() < HEALTH_KEPT).then_some(health)
    }

    pub fn traffic(&self, id: NodeId) -> Arc<PeerTraffic> {
        self.update(id, |peer| peer.traffic.get_or_insert_default().clone())
    }

    pub fn totals(&self, id: NodeId) -> Option<PeerTotals> {
        self.get(id, |peer| Some(peer.traffic.as_ref()?.totals()))
    }

    /// How many requests the peer has sent since this process started.
    pub fn calls(&self, id: NodeId) -> u64 {
        self.get(id, |peer| Some(peer.traffic.as_ref()?.calls())).unwrap_or(0)
    }

    pub fn had_any_contact(&self) -> bool {
        self.peers.read().values().any(|peer| peer.contact.is_some())
    }

    /// Addresses to dial, the most promising first. `fallback` is always among them.
    pub fn candidates(&self, id: NodeId, fallback: &str) -> Vec<String> {
        let peers = self.peers.read();
        let known = peers.get(&id).into_iter().flat_map(|known| {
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
        let advertised = advertised?;
        let is_reachable = self.is_reachable(id);
        let mut original = None;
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
        self.get(id, |peer| peer.ip)
    }

    /// Takes the id, the name and the Raft address of each member.
    pub fn set_members<'a>(&self, members: impl Iterator<Item = (NodeId, &'a str, &'a str)>) {
        let mut peers = self.peers.write();
        peers.values_mut().for_each(|peer| peer.member = None);
        for (id, name, addr) in members {
            let peer = peers.entry(id).or_default();
            (peer.name, peer.member) = (Some(name.to_owned()), Some(addr.to_owned()));
        }
    }

    /// What log lines call a node. People know its name; its id is often the number in the name of another one.
    pub fn name(&self, id: NodeId) -> String {
        let name = self.get(id, |peer| peer.name.clone());
        name.unwrap_or_else(|| format!("the member with id {id}"))
    }

    /// Only with a membership that is applied: another one may be replaced, and come back later.
    pub fn remember_members(&self, applied: impl Iterator<Item = NodeId>) {
        applied.for_each(|id| self.update(id, |peer| peer.was_member = true));
    }

    pub fn was_member(&self, id: NodeId) -> bool {
        self.peers.read().get(&id).is_some_and(|peer| peer.was_member)
    }

    /// `from` is the peer that has told it, if any.
    pub fn add_claim(&self, claim: Claim, from: Option<NodeId>) {
        let known = self.get(claim.id, |peer| peer.claim.clone());
        let is_news = match &known {
            Some(known) => {
                *known != claim && self.is_credible(claim.id, from, claim.since_ms > known.since_ms)
            }
            None => self.was_member(claim.id) || self.claims_of_strangers() < STRANGERS_MAX,
        };
        if !is_news {
            return;
        }
        let former =
            known.map(|known| known.addr.raft).or_else(|| self.get(claim.id, |peer| peer.member.clone()));
        if former.is_some_and(|former| former != claim.addr.raft) {
            log::info!("{} announces its address {}", self.name(claim.id), claim.addr.raft);
        }
        self.update(claim.id, |peer| peer.claim = Some(claim));
        self.generation.fetch_add(1, Relaxed);
    }

    fn claims_of_strangers(&self) -> usize {
        self.peers.read().values().filter(|peer| peer.claim.is_some() && !peer.was_member).count()
    }

    pub fn add_site(&self, claim: SiteClaim, from: Option<NodeId>) {
        let replaces = |known: SiteClaim| {
            known != claim && self.is_credible(claim.id, from, claim.since_ms > known.since_ms)
        };
        if self.site(claim.id).is_none_or(replaces) {
            self.update(claim.id, |peer| peer.site = Some(claim));
            self.generation.fetch_add(1, Relaxed);
        }
    }

    /// What a node says of itself always counts, since its clock may have been set back. Hearsay counts only if it is about a later
    /// process, and the node cannot be asked.
    fn is_credible(&self, about: NodeId, from: Option<NodeId>, is_later: bool) -> bool {
        from == Some(about) || (is_later && !self.is_reachable(about))
    }

    pub fn site(&self, id: NodeId) -> Option<SiteClaim> {
        self.get(id, |peer| peer.site.clone())
    }

    /// Changes whenever there is news to pass on.
    pub fn generation(&self) -> u64 {
        self.generation.load(Relaxed)
    }

    pub fn claims(&self) -> Vec<Claim> {
        self.peers.read().values().filter_map(|known| known.claim.clone()).collect()
    }

    pub fn has_claim(&self, id: NodeId) -> bool {
        self.peers.read().get(&id).is_some_and(|known| known.claim.is_some())
    }

    pub fn record_other_cluster(&self, addr: &str, cluster_id: &str) {
        let other = OtherCluster { address: addr.to_owned(), cluster_id: cluster_id.to_owned() };
        *self.other_cluster.write() = Some((other, Instant::now()));
    }

    pub fn record_versions(&self, peer: NodeId, versions: Versions) {
        self.update(peer, |known| known.versions = Some(versions));
    }

    /// `None` until there was a connection.
    pub fn versions(&self, peer: NodeId) -> Option<Versions> {
        self.get(peer, |known| known.versions)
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

    fn get<T>(&self, id: NodeId, read: impl FnOnce(&Peer) -> Option<T>) -> Option<T> {
        self.peers.read().get(&id).and_then(read)
    }

    /// In a full table, a new node displaces the stranger that has been silent for the longest time.
    fn update<T>(&self, id: NodeId, change: impl FnOnce(&mut Peer) -> T) -> T {
        let mut peers = self.peers.write();
        if peers.len() >= PEERS_MAX && !peers.contains_key(&id) {
            let strangers = peers.iter().filter(|(_, peer)| peer.member.is_none() && !peer.was_member);
            if let Some((&oldest, _)) = strangers.min_by_key(|(_, peer)| peer.contact) {
                peers.remove(&oldest);
            }
        }
        change(peers.entry(id).or_default())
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
        peers.set_members([(1, "n", "a:1"), (2, "n", "b:1")].into_iter());
        peers.remember_members([1].into_iter());
        peers.set_members(std::iter::empty());
        assert_eq!([1, 2].map(|id| peers.was_member(id)), [true, false]);
    }

    /// Behind a NAT, the address that a peer tells is of no use. It must not delay every connection.
    #[test]
    fn a_told_address_comes_first_only_while_it_is_new() {
        let peers = PeerTable::default();
        peers.set_members([(1, "n", "name.test:1"), (2, "n", "127.0.0.2:1")].into_iter());
        peers.record_ip(1, [127, 0, 0, 8].into());
        peers.record_connected(1, "name.test:1");
        peers.record_ip(1, [127, 0, 0, 8].into());
        assert_eq!(peers.candidates(1, "name.test:1"), ["name.test:1", "127.0.0.8:1"]);
        peers.record_ip(1, [127, 0, 0, 9].into());
        assert_eq!(peers.candidates(1, "name.test:1"), ["127.0.0.9:1", "name.test:1"]);
        peers.record_ip(2, [127, 0, 0, 9].into());
        assert_eq!(peers.candidates(2, "127.0.0.2:1"), ["127.0.0.2:1"]);
    }

    #[test]
    fn hearsay_replaces_only_an_earlier_claim_of_an_unreachable_member() {
        let peers = PeerTable::default();
        for (since_ms, from, is_reachable, kept) in [
            (5, 2, false, 5),
            (4, 2, false, 5),
            (6, 2, false, 6),
            (7, 2, true, 6),
            (1, 1, true, 1),
            (1, 1, true, 1),
        ] {
            if is_reachable {
                peers.record_contact(1);
            }
            peers.add_site(SiteClaim { id: 1, site: crate::Site::default(), since_ms }, Some(from));
            peers.add_claim(claim("a:1", since_ms), Some(from));
            assert_eq!(
                (peers.site(1).map(|site| site.since_ms), peers.claims()[0].since_ms),
                (Some(kept), kept)
            );
        }
        assert_eq!(peers.generation(), 6, "only changes are news");
    }

    #[test]
    fn strangers_are_bounded_and_displace_no_member() {
        let peers = PeerTable::default();
        peers.set_members([(1, "n", "a:1")].into_iter());
        for id in 1..2_000 {
            peers.record_contact(id);
            peers.add_claim(Claim { id, ..claim("b:1", 0) }, Some(id));
        }
        assert_eq!((peers.peers.read().len(), peers.claims().len()), (PEERS_MAX, STRANGERS_MAX));
        assert!(peers.last_contact(1).is_some());
    }

    /// Every known address is tried once, and hearsay never hides what a node said itself.
    #[test]
    fn every_address_is_tried_once() {
        let peers = PeerTable::default();
        assert_eq!(peers.candidates(1, "old:1"), ["old:1"]);
        peers.set_members([(1, "n", "old:1")].into_iter());
        peers.add_claim(claim("new:1", 5), Some(1));
        assert_eq!(peers.candidates(1, "old:1"), ["new:1", "old:1"]);
        peers.add_claim(claim("hearsay:1", 4), Some(2));
        assert_eq!(peers.candidates(1, "old:1"), ["new:1", "old:1"]);
        peers.record_connected(1, "old:1");
        assert_eq!(peers.candidates(1, "older:1"), ["old:1", "new:1", "older:1"]);
        peers.add_claim(claim("newest:1", 6), Some(2));
        peers.set_members(std::iter::empty());
        assert_eq!(peers.candidates(1, "old:1"), ["old:1", "newest:1"]);
    }
}
