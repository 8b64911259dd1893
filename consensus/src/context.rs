//! The handles that all parts of a running node share.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep_until, timeout, Instant, Sleep};
use vaultdb_kv::{DiskBudget, NodeId};
use vaultdb_storage::StateMachine;

use crate::api::{Alarms, Leader, Leadership};
use crate::identity::Member;
use crate::network_fault::NetworkFault;
use crate::options::{NodeMode, Timing};
use crate::raft::log_progress::LogProgress;
use crate::raft::pacing::Pacing;
use crate::raft::state_machine::Raft;
use crate::raft::type_config::{decode_membership, Membership, StoredMembership};
use crate::site::{Rank, SiteClaim};
use crate::transport::connection::PeerConnection;
use crate::transport::connection_pool::{ConnectionPool, Traffic};
use crate::transport::message::{Health, Request, Response};
use crate::transport::peer_table::PeerTable;

pub struct Context {
    pub me: Member,
    pub mode: NodeMode,
    pub timing: Timing,
    pub raft: Raft,
    pub store: Arc<StateMachine>,
    pub connections: Arc<ConnectionPool>,
    pub peers: Arc<PeerTable>,
    pub site: SiteClaim,
    pub disk_budget: Arc<DiskBudget>,
    /// This node has tried to free the space of the history before this revision.
    pub cleaned_revision: AtomicU64,
    pub log_progress: Arc<LogProgress>,
    pub pacing: Arc<Pacing>,
    /// The index of the last applied entry. It is published once the effect of the entry is readable.
    pub applied: watch::Receiver<u64>,
    pub leadership: watch::Sender<Arc<Leadership>>,
    /// This is notified when the leader, this node's role or vote, or the membership changes.
    pub roles_changed: watch::Sender<()>,
    /// The last term in which this node began to transfer leadership, and when.
    pub last_transfer: Mutex<Option<(u64, Instant)>>,
    /// The last term for which an operator has chosen this node as the leader, and the processes that were known then.
    pub chosen: Mutex<Option<(u64, Vec<SiteClaim>)>>,
    /// `members.json` has a membership with this node, or cannot be written.
    pub has_saved_members: AtomicBool,
    /// This node is about to stop.
    pub is_leaving: AtomicBool,
    pub network_fault: NetworkFault,
    /// How long this node has looked for a leader with a majority, or zero while it has one.
    pub leaderless: watch::Sender<Duration>,
    /// The reason why consensus has stopped for good.
    pub fatal: watch::Sender<Option<String>>,
    pub dismissed: watch::Sender<Option<ShutdownReason>>,
    pub runtime: tokio::runtime::Handle,
    /// Ticks are counted from here.
    pub started: Instant,
}

impl Context {
    /// Sleeps until the next multiple of `interval`. All regular checks thus wake the thread together: waking costs more than they do.
    pub fn tick(&self, interval: Duration) -> Sleep {
        let elapsed = self.started.elapsed();
        let beyond = Duration::from_nanos((elapsed.as_nanos() % interval.as_nanos()) as u64);
        sleep_until(self.started + (elapsed - beyond + interval))
    }

    pub fn leadership(&self) -> Arc<Leadership> {
        self.leadership.borrow().clone()
    }

    pub fn is_leader(&self) -> bool {
        self.leadership.borrow().is_local
    }

    pub fn has_stopped(&self) -> bool {
        self.fatal.borrow().is_some()
    }

    pub fn is_running(&self) -> bool {
        !self.has_stopped() && self.dismissed.borrow().is_none()
    }

    /// Returns the effective membership, which may not be committed yet.
    pub fn membership(&self) -> Arc<StoredMembership> {
        self.raft.server_metrics().borrow_watched().membership_config.clone()
    }

    pub fn other_voters(&self) -> Vec<NodeId> {
        self.membership().voter_ids().filter(|id| *id != self.me.id).collect()
    }

    pub fn health(&self) -> Health {
        let is_full = !self.disk_budget.plan().is_open();
        let alarms = Alarms { is_full, is_corrupt: self.store.damage().is_some() };
        Health { alarms, applied: *self.applied.borrow() }
    }

    /// Returns whether history is compacted whose space this node has not yet tried to free.
    pub fn is_freeing_space(&self) -> bool {
        let cleaned = self.cleaned_revision.load(Ordering::Relaxed);
        self.store.history_without_waiting().is_ok_and(|history| history.span().oldest > cleaned)
    }

    pub fn site_of(&self, id: NodeId) -> Option<SiteClaim> {
        if id == self.me.id {
            return Some(self.site.clone());
        }
        self.peers.site(id)
    }

    /// Returns the known sites of all members, including those that are down.
    pub fn sites(&self) -> Vec<SiteClaim> {
        self.membership().nodes().filter_map(|(id, _)| self.site_of(*id)).collect()
    }

    /// Returns the rank of a member. A member whose site is not known has the default rank.
    pub fn rank(&self, id: NodeId) -> Rank {
        self.site_of(id).map(|claim| claim.site).unwrap_or_default().rank()
    }

    pub fn own_rank(&self) -> Rank {
        self.site.site.rank()
    }

    /// Returns the membership in the applied state. It is exact, whereas openraft's metrics may lag behind.
    pub fn applied_membership(&self) -> Result<Membership, String> {
        let (_, bytes) = self.store.applied().membership.ok_or("there is no membership yet")?;
        decode_membership(&bytes).map_err(|e| e.to_string())
    }

    /// Returns whether a node will certainly never be a member again. A node that is only unknown here may be new, and may even lead.
    pub fn was_removed(&self, id: NodeId) -> bool {
        // An id is used at once or never: see `MembershipChanges::retire_id`. So if a later one is a member, it is too late.
        let is_past = |membership: Membership| {
            membership.get_node(&id).is_none()
                && (self.peers.was_member(id) || membership.nodes().any(|(other, _)| *other > id))
        };
        self.membership().get_node(&id).is_none() && self.applied_membership().is_ok_and(is_past)
    }

    /// Returns the other members, and the nodes that claim to be members.
    pub fn known_peers(&self, membership: &StoredMembership) -> BTreeSet<NodeId> {
        let claimed = self.peers.claims().into_iter().map(|claim| claim.id);
        let claimed = claimed.filter(|id| !self.was_removed(*id));
        let members = membership.nodes().map(|(id, _)| *id);
        members.chain(claimed).filter(|id| *id != self.me.id).collect()
    }

    /// Returns the Raft address of a node, or `None` if it is not a member.
    pub fn raft_addr(&self, id: NodeId) -> Option<String> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.get_node(&id).map(|node| node.addr.raft.clone())
    }

    pub fn leader_connection(&self, leader: &Leader) -> PeerConnection {
        self.connections.get(leader.id, &leader.addr.raft, Traffic::Control)
    }

    /// Calls a peer at any of its known addresses. Returns `None` if it does not respond in time.
    pub async fn call_peer(&self, id: NodeId, request: Request, limit_ms: u64) -> Option<Response> {
        let addr = self.raft_addr(id).unwrap_or_default();
        let call = self.connections.get(id, &addr, Traffic::Control).call(request);
        timeout(Duration::from_millis(limit_ms), call).await.ok()?.ok()
    }
}

/// The reason why a node may no longer take part in its cluster.
#[derive(Debug, Clone)]
pub struct ShutdownReason {
    pub reason: String,
    /// A removal is final. Otherwise the node has reached another cluster, or peers of a release that it cannot work with.
    pub is_removed: bool,
}
