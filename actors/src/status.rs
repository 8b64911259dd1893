//! Plain data that describes a node. What can be serialized is a part of the HTTP API.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vaultdb_consensus::api::ClusterStatus;
use vaultdb_consensus::write_latency::WriteTimes;
use vaultdb_consensus::IntegrityStatus;
use vaultdb_kv::{DiskPlan, Health};
use vaultdb_storage::StoreStats;

use crate::cluster_settings::SettingStatus;
use crate::continuous_backup::BackupStatus;
use crate::memory_budget::MemoryBudget;
use crate::source::status::FollowStatus;

/// What is known of a node before it has joined a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInfo {
    pub name: String,
    /// The advertised HTTP address.
    pub haddr: String,
    /// The advertised Raft address.
    pub raddr: String,
    pub version: &'static str,
}

/// A node's view of itself and its cluster, from memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    pub node: NodeInfo,
    pub uptime_ms: u64,
    /// This is `None` until consensus has started.
    pub cluster: Option<ClusterStatus>,
    /// All figures are zero until consensus has started.
    pub store: StoreStats,
    /// This is `None` while the dispatcher does not respond.
    pub replication: Option<ReplicationStatus>,
    /// The totals are known even while the dispatcher does not respond.
    pub replication_totals: ReplicationTotals,
    /// This is `None` until consensus has started.
    pub write_times: Option<WriteTimes>,
    /// This is `None` until consensus has started.
    pub integrity: Option<IntegrityStatus>,
    pub health: HealthReport,
    /// The space on the file system of the data directory. It is `None` if the node keeps everything in memory.
    pub disk: Option<DiskPlan>,
    /// The quota of the store. Writes are also refused while the store is larger than this.
    pub quota_bytes: Option<u64>,
    pub memory: MemoryBudget,
    /// The number of leases at which this node refuses new ones.
    pub leases_max: usize,
    pub follow: FollowStatus,
    /// This is `None` without a continuous backup.
    pub backup: Option<BackupStatus>,
    pub settings: Vec<SettingStatus>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// The worst state of any component.
    pub state: Health,
    pub components: Vec<ComponentHealth>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComponentHealth {
    pub name: String,
    pub state: Health,
    /// The number of restarts since the process started.
    pub restarts: u64,
    /// The Unix time in milliseconds at which the component entered this state.
    pub since_ms: u64,
    /// Why the component is not healthy.
    pub reason: Option<String>,
    /// The component counts as failed because it was not started or checked yet.
    #[serde(skip)]
    pub is_starting: bool,
    /// How long the last probe waited in the mailbox, or has been waiting. It is `None` for a component that is not an actor.
    #[serde(skip)]
    pub mailbox_delay: Option<Duration>,
    #[serde(skip)]
    pub findings: Vec<Finding>,
}

/// One of the reasons why the component `cluster` is degraded. The dashboard shows each at the node that causes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    #[serde(flatten)]
    pub kind: FindingKind,
    pub text: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", content = "peers", rename_all = "snake_case")]
pub enum FindingKind {
    /// No leader has a quorum.
    NoLeader,
    Unreachable(Vec<String>),
    Lagging(Vec<String>),
    /// This node itself has the problem.
    Local,
}

/// One line of `livez` or `readyz`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckResult {
    pub name: &'static str,
    pub ok: bool,
    /// Why the check failed.
    pub reason: Option<String>,
}

/// The name of the check that fails while no leader has a quorum.
pub const LINEARIZABLE_READ: &str = "linearizable_read";

/// The writes in the replication dispatcher.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReplicationStatus {
    /// The number of writes that are admitted and have no result yet.
    pub pending: u64,
    /// The size of the keys and values of those writes.
    pub pending_bytes: u64,
}

/// The totals of the dispatcher since the process started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReplicationTotals {
    /// The number of writes that were committed and applied.
    pub committed: u64,
    /// The number of writes that ended with an error.
    pub failed: u64,
    pub leader_changes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Event {
    /// The number of the event. It starts at 1, and grows by one with each event.
    pub seq: u64,
    /// Unix time in milliseconds.
    pub time_ms: u64,
    pub component: &'static str,
    pub what: EventKind,
    pub detail: String,
    #[serde(skip)]
    pub subject: Option<EventSubject>,
}

/// What an event is about. With it, the dashboard merges the reports of several nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum EventSubject {
    Term(u64),
    Peer(String),
    Findings(Vec<Finding>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    Started,
    Degraded,
    Recovered,
    /// An actor panicked.
    Panicked,
    /// An actor did not respond for too long.
    Hung,
    /// A component failed in any other way.
    Failed,
    Restarted,
    /// Leadership was handed over, or could not be, because the node is about to exit.
    SteppedAside,
    /// The node exits because it cannot recover.
    Escalated,
    FaultInjected,
    FaultCleared,
    Stopped,
    /// The node has no room for new values.
    ReadOnly,
    /// The leader has shortened the history for lack of disk space.
    HistoryDiscarded,
    LeaderChanged,
    PeerUnreachable,
    PeerBack,
    /// Corrupt data was moved away.
    Quarantined,
    /// The node is a full member again, with data from its peers.
    Rebuilt,
    /// A damaged part of the data was replaced, and the node has kept its id.
    Repaired,
    /// The phase of following another cluster has changed.
    PhaseChanged,
}

impl EventKind {
    pub fn as_str(self) -> &'static str {
        match self {
            EventKind::Started => "started",
            EventKind::Degraded => "degraded",
            EventKind::Recovered => "recovered",
            EventKind::Panicked => "panicked",
            EventKind::Hung => "hung",
            EventKind::Failed => "failed",
            EventKind::Restarted => "restarted",
            EventKind::SteppedAside => "stepped_aside",
            EventKind::Escalated => "escalated",
            EventKind::FaultInjected => "fault_injected",
            EventKind::FaultCleared => "fault_cleared",
            EventKind::Stopped => "stopped",
            EventKind::ReadOnly => "read_only",
            EventKind::HistoryDiscarded => "history_discarded",
            EventKind::LeaderChanged => "leader_changed",
            EventKind::PeerUnreachable => "peer_unreachable",
            EventKind::PeerBack => "peer_back",
            EventKind::Quarantined => "quarantined",
            EventKind::Rebuilt => "rebuilt",
            EventKind::Repaired => "repaired",
            EventKind::PhaseChanged => "phase_changed",
        }
    }
}
