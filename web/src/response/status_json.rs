//! The JSON of a node's status, members and settings. The server writes these types, and the commands read them.

use serde::{Deserialize, Serialize};
use vaultdb_actors::follow::FollowStatus;
use vaultdb_actors::{
    AgreementStatus, BackupStatus, CacheStats, ClusterStatus, HealthReport, MemberStatus, MemoryBudget,
    NodeInfo, NodeStatus, RaftState, SettingStatus, StoreStats, TransferStatus, ZoneStatus,
};
use vaultdb_kv::settings::{Origin, SettingValue};
use vaultdb_kv::{DiskPlan, MemberRole, NodeId, Revision};

/// The body of `GET /status`. Before a node has joined a cluster, its state is `starting` and its id `null`.
#[derive(Serialize, Deserialize)]
pub struct StatusView {
    pub node: NodeView,
    pub cluster: ClusterView,
    #[serde(skip_deserializing)]
    raft: RaftView,
    pub store: StoreView,
    #[serde(skip_deserializing)]
    memory: MemoryBudget,
    /// This is `null` with `-inmem`.
    #[serde(skip_deserializing)]
    disk: Option<DiskView>,
    pub zones: Vec<ZoneView>,
    pub follow: FollowStatus,
    pub backup: Option<BackupView>,
    /// The settings that do not have their default.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<SettingView>,
    pub health: HealthReport,
}

impl StatusView {
    pub(crate) fn of(status: NodeStatus) -> Self {
        let cluster = status.cluster.as_ref();
        let NodeInfo { name, haddr, raddr, version } = status.node;
        let StoreStats { revision, oldest_revision, keys_estimate, disk_bytes, cache, .. } = status.store;
        let settings = status.settings.iter().filter(|setting| setting.origin.is_some());
        let state = match cluster.map(|cluster| cluster.state) {
            None => "starting",
            Some(RaftState::Leader) => "leader",
            Some(RaftState::Follower) => "follower",
            Some(RaftState::Candidate) => "candidate",
            Some(RaftState::Learner) => "learner",
        };
        StatusView {
            node: NodeView {
                name,
                id: cluster.map(|cluster| cluster.node.id),
                haddr,
                raddr,
                state: state.into(),
                version: version.into(),
                uptime_ms: status.uptime_ms,
            },
            cluster: cluster.map(ClusterView::of).unwrap_or_default(),
            raft: cluster.map(RaftView::of).unwrap_or_default(),
            store: StoreView { revision, oldest_revision, keys_estimate, disk_bytes, cache },
            memory: status.memory,
            disk: status.disk.map(DiskView::of),
            zones: cluster.into_iter().flat_map(ClusterStatus::zones).map(ZoneView::of).collect(),
            follow: FollowStatus { credentials: None, ..status.follow },
            backup: status.backup.map(BackupView::of),
            settings: settings.map(|setting| SettingView::of(setting, SettingValue::brief)).collect(),
            health: status.health,
        }
    }
}

#[derive(Serialize, Deserialize)]
pub struct NodeView {
    pub name: String,
    id: Option<NodeId>,
    pub haddr: String,
    raddr: String,
    pub state: String,
    pub version: String,
    uptime_ms: u64,
}

#[derive(Default, Serialize, Deserialize)]
pub struct ClusterView {
    id: String,
    /// It is 0 before the node has joined a cluster, and until a new cluster has a version.
    version: u32,
    pub leader: Option<String>,
    pub term: u64,
    pub members: Vec<MemberView>,
}

impl ClusterView {
    fn of(cluster: &ClusterStatus) -> Self {
        ClusterView {
            id: cluster.cluster_id.clone(),
            version: cluster.version,
            leader: cluster.leadership.leader.as_ref().map(|leader| leader.name.clone()),
            term: cluster.leadership.term,
            members: cluster.members.iter().map(MemberView::of).collect(),
        }
    }

    /// Returns the leader. A node without a quorum still names the last leader that it knew.
    pub fn leader(&self) -> Option<&MemberView> {
        self.members.iter().find(|member| self.leader.as_ref() == Some(&member.name))
    }
}

#[derive(Serialize, Deserialize)]
pub struct MemberView {
    pub name: String,
    id: NodeId,
    pub haddr: String,
    pub raddr: String,
    pub role: MemberRole,
    pub reachable: bool,
    /// This is `null` on followers, because only the leader knows it.
    lag_entries: Option<u64>,
    last_contact_ms: Option<u64>,
    /// This is left out unless the member is a learner that is not promoted automatically.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    stays_learner: bool,
    pub zone: Option<String>,
    /// This field and the next are `null` if the member has not reported them.
    pub leader_priority: Option<u64>,
    pub tiebreaker: Option<bool>,
}

impl MemberView {
    pub(crate) fn of(status: &MemberStatus) -> Self {
        MemberView {
            name: status.member.name.clone(),
            id: status.member.id,
            haddr: status.member.addr.http.clone(),
            raddr: status.member.addr.raft.clone(),
            role: status.role,
            reachable: status.reachable,
            lag_entries: status.lag_entries,
            last_contact_ms: status.last_contact_ms,
            stays_learner: status.stays_learner,
            zone: status.zone().map(String::from),
            leader_priority: status.site.as_ref().map(|site| site.leader_priority),
            tiebreaker: status.site.as_ref().map(|site| site.is_tiebreaker),
        }
    }
}

/// The indexes of the log, where `last_log >= committed >= applied >= snapshot >= purged`.
#[derive(Default, Serialize)]
struct RaftView {
    last_log: u64,
    committed: u64,
    applied: u64,
    snapshot: u64,
    purged: u64,
    snapshot_transfers: Vec<TransferStatus>,
    agreement: AgreementStatus,
}

impl RaftView {
    fn of(cluster: &ClusterStatus) -> Self {
        let ClusterStatus { last_log, committed, applied, snapshot, purged, .. } = *cluster;
        let snapshot_transfers = cluster.transfers.clone();
        let agreement = cluster.agreement.clone();
        RaftView { last_log, committed, applied, snapshot, purged, snapshot_transfers, agreement }
    }
}

#[derive(Serialize, Deserialize)]
pub struct StoreView {
    pub revision: Revision,
    oldest_revision: Revision,
    pub keys_estimate: u64,
    pub disk_bytes: u64,
    #[serde(skip_deserializing)]
    cache: CacheStats,
}

#[derive(Serialize)]
struct DiskView {
    state: &'static str,
    free_bytes: u64,
    total_bytes: u64,
    room_bytes: u64,
}

impl DiskView {
    fn of(DiskPlan { state, free_bytes, total_bytes, room_bytes, .. }: DiskPlan) -> Self {
        Self { state: state.as_str(), free_bytes, total_bytes, room_bytes }
    }
}

#[derive(Serialize, Deserialize)]
pub struct ZoneView {
    pub name: String,
    pub voters: usize,
    pub voters_left: usize,
    pub voters_needed: usize,
    pub survives_loss: bool,
}

impl ZoneView {
    fn of(zone: ZoneStatus) -> Self {
        let survives_loss = zone.survives_loss();
        let ZoneStatus { name, voters, voters_left, voters_needed } = zone;
        ZoneView { name, voters, voters_left, voters_needed, survives_loss }
    }
}

#[derive(Serialize, Deserialize)]
pub struct BackupView {
    pub age_seconds: f64,
    pub revision: Option<Revision>,
    problem: Option<String>,
}

impl BackupView {
    fn of(BackupStatus { age, revision, problem, .. }: BackupStatus) -> Self {
        BackupView { age_seconds: age.as_millis() as f64 / 1_000.0, revision, problem }
    }
}

/// The body of `GET /v1/config`.
#[derive(Serialize, Deserialize)]
pub struct SettingsView {
    pub settings: Vec<SettingView>,
}

#[derive(Serialize, Deserialize)]
pub struct SettingView {
    pub name: String,
    pub value: String,
    pub origin: String,
    differing_flags: Vec<FlagView>,
}

#[derive(Serialize, Deserialize)]
struct FlagView {
    node: String,
    value: String,
}

impl SettingView {
    pub(crate) fn of(status: &SettingStatus, show: fn(&SettingValue) -> String) -> Self {
        let flags = status.differing_flags.iter();
        let origin = match status.origin {
            None => "default",
            Some(Origin::Flag) => "flag",
            Some(Origin::Operator) => "operator",
        };
        Self {
            name: status.setting.name().into(),
            value: show(&status.value),
            origin: origin.into(),
            differing_flags: flags
                .map(|(node, flag)| FlagView { node: node.clone(), value: show(flag) })
                .collect(),
        }
    }

    /// Returns a line for each node whose flag the cluster does not follow.
    pub fn differences(&self) -> impl Iterator<Item = String> + '_ {
        let Self { name, value: used, .. } = self;
        self.differing_flags.iter().map(move |FlagView { node, value }| {
            format!("{node} was started with {name} = {value}, but the cluster uses {used}")
        })
    }
}
