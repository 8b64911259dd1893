//! The data that this crate exchanges with the rest of the node. Contains no openraft types.

use serde::{Deserialize, Serialize};
use vaultdb_kv::member::{decode_instance, decode_member_addr, decode_node_name};
use vaultdb_kv::{Applied, HistogramSnapshot, MemberAddr, MemberRole, NodeId, Revision, Shortage, Versions};
use vaultdb_storage::LogId;

use crate::site::Site;
use crate::zones::{zones_of, Placement, ZoneStatus};

/// A command that is committed and applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    pub log_id: LogId,
    pub applied: Applied,
}

/// Why a proposal failed. After [`ProposeError::Unknown`] it may still be committed; after every other error it is
/// certainly in no log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ProposeError {
    #[error("not the leader")]
    NotLeader,
    #[error("the leader could not be reached: {reason}")]
    Unreachable { reason: String },
    #[error("the outcome is unknown: {reason}")]
    Unknown { reason: String },
    #[error("the node is stopping")]
    Stopping,
    #[error("too many writes are waiting for the leader's disk or for a majority")]
    Overloaded,
    /// It sets a value, and the leader's disk is nearly full.
    #[error("{0}")]
    OutOfSpace(Shortage),
    /// Only of writes with an early acknowledgement. It may be in the log, but is never applied.
    #[error("{reason}")]
    Following { reason: String },
}

/// Who leads, as seen by this node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Leadership {
    pub term: u64,
    /// `None` during an election.
    pub leader: Option<Leader>,
    /// Whether this node is the leader.
    pub is_local: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    pub id: NodeId,
    pub name: String,
    pub addr: MemberAddr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RaftState {
    Leader,
    Follower,
    Candidate,
    Learner,
}

/// The cluster as seen by this node. Indexes obey `last_log >= committed >= applied >= snapshot >= purged`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterStatus {
    pub cluster_id: String,
    /// The cluster version: see [`vaultdb_kv::version`].
    pub version: u32,
    pub node: Member,
    pub state: RaftState,
    pub leadership: Leadership,
    /// This node leads, but no quorum has answered it for longer than an election takes: another node may lead by now.
    /// Until a quorum answers, nothing is committed here and no linearizable read is answered.
    pub leads_alone: bool,
    /// This node has looked for a leader with a quorum for longer than an election takes. It still knows the name of its last one.
    pub is_cut_off: bool,
    /// What is wrong with this node's network although heartbeats pass.
    pub network_fault: Option<String>,
    pub members: Vec<MemberStatus>,
    pub last_log: u64,
    pub committed: u64,
    /// What the leader has committed, even if this node lacks it.
    pub leader_committed: u64,
    pub applied: u64,
    pub snapshot: u64,
    pub purged: u64,
    /// Snapshot transfers in progress, in both directions.
    pub transfers: Vec<TransferStatus>,
    pub transfer_totals: TransferTotals,
    pub agreement: AgreementStatus,
    /// Set once consensus has stopped for good; the process must then exit with code 70.
    pub fatal: Option<String>,
}

impl ClusterStatus {
    /// A leader without a quorum does not count, nor one that this node has lost.
    pub fn has_leader(&self) -> bool {
        self.leadership.leader.is_some() && !self.leads_alone && !self.is_cut_off
    }

    /// The zones of all members, by name. Empty if no member has one.
    pub fn zones(&self) -> Vec<ZoneStatus> {
        let members = self.members.iter().map(|member| Placement {
            zone: member.zone(),
            is_voter: member.role == MemberRole::Voter,
            is_reachable: member.reachable,
        });
        zones_of(&members.collect::<Vec<_>>())
    }
}

/// How this node's state compares with that of the other voters, by hashes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct AgreementStatus {
    /// The last log index at which this node agreed with a majority; 0 before the first comparison.
    pub compared_index: u64,
    /// Members whose state differs from this node's.
    pub diverged: Vec<Divergence>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Divergence {
    /// Name of the member.
    pub peer: String,
    /// The first log index at which the states differ.
    pub index: u64,
    /// Whether a majority, this node included, agrees on another state. If not, it is unknown which of the two is wrong.
    pub is_minority: bool,
}

impl AgreementStatus {
    /// Describes the differences; `None` if there are none.
    pub fn concern(&self) -> Option<String> {
        let describe = |Divergence { peer, index, is_minority }: &Divergence| match is_minority {
            true => format!("the state of {peer} differs from the majority's at log index {index}"),
            false => format!(
                "the state of {peer} differs from this node's at log index {index}, no majority agrees"
            ),
        };
        let differences: Vec<String> = self.diverged.iter().map(describe).collect();
        (!differences.is_empty()).then(|| differences.join("; "))
    }
}

/// The condition of this node's data.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IntegrityStatus {
    /// Bytes verified since the process started.
    pub scrubbed_bytes: u64,
    /// Unix time in milliseconds at which the last complete verification ended.
    pub last_scrub_ms: Option<u64>,
    /// Corruptions found, including the one that caused a rebuild in progress, and verifications that failed.
    pub errors: u64,
    /// The corruption because of which the node is about to exit.
    pub corruption: Option<String>,
    /// The corruption because of which an earlier process exited, until the rebuilt node is a full member again.
    pub rebuilding: Option<String>,
    /// Why the last verification could not read all data, although it found no damage.
    pub failed_scrub: Option<String>,
    pub last_repair: Option<Repair>,
}

/// A damaged part of a node's data was replaced, and the node has kept its id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repair {
    pub part: DataPart,
    /// The name of a member, or words for another part of this node.
    pub source: String,
    /// The damage.
    pub reason: String,
    /// Unix time.
    pub at_ms: u64,
}

impl Repair {
    pub(crate) const OWN_STATE: &str = "its own state";
}

impl std::fmt::Display for Repair {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the {} of this node was repaired from {}: {}", self.part.name(), self.source, self.reason)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataPart {
    Log,
    State,
    Snapshot,
}

impl DataPart {
    pub fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::State => "state",
            Self::Snapshot => "snapshot",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum TransferDirection {
    Send,
    Receive,
}

/// A snapshot transfer in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct TransferStatus {
    /// Name of the other node; empty if it is no longer a member.
    pub peer: String,
    pub direction: TransferDirection,
    /// Bytes that the receiver has, including those of an earlier, interrupted transfer.
    pub bytes_done: u64,
    pub bytes_total: u64,
}

/// Snapshot transfers since the process started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TransferTotals {
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// Snapshots of other nodes that were installed here.
    pub installed: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: NodeId,
    pub name: String,
    pub addr: MemberAddr,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    pub member: Member,
    /// A new voter counts as one only once the change is complete: from then on a majority with it suffices.
    pub role: MemberRole,
    /// Whether the node was in contact with it within the last two seconds.
    pub reachable: bool,
    /// Known only to the leader. It is the whole log until the member has confirmed an entry to this leader.
    pub lag_entries: Option<u64>,
    /// Milliseconds since the last contact; `None` if there was none.
    pub last_contact_ms: Option<u64>,
    /// A learner that is never promoted automatically.
    pub stays_learner: bool,
    /// `None` for this node, and before the first connection.
    pub traffic: Option<PeerTotals>,
    /// As it last told, even if it is down now. `None` if it never did.
    pub site: Option<Site>,
}

impl MemberStatus {
    /// `None` if it has none, or if its site is not known.
    pub fn zone(&self) -> Option<&str> {
        self.site.as_ref()?.zone.as_deref()
    }
}

/// What this node has exchanged with a peer since the process started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerTotals {
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// Requests that could not be sent, or got no answer.
    pub failures: u64,
    /// Of the heartbeats of this node as the leader.
    pub round_trips: HistogramSnapshot,
}

/// A node's request to become a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    #[serde(deserialize_with = "decode_node_name")]
    pub name: String,
    #[serde(deserialize_with = "decode_member_addr")]
    pub addr: MemberAddr,
    /// Drawn at random for each data directory; tells a repeated request from one of a node that lost its disk.
    /// `None` in a request made by a person.
    #[serde(deserialize_with = "decode_instance")]
    pub instance: Option<String>,
    /// Whether it is never promoted automatically.
    pub stays_learner: bool,
    /// What it supports. `None` in a request made by a person.
    pub versions: Option<Versions>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinReply {
    pub cluster_id: String,
    pub id: NodeId,
    pub revision: Revision,
}

/// A requested change of one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberOrder {
    /// Removes all ids with this name.
    Remove {
        #[serde(deserialize_with = "decode_node_name")]
        name: String,
    },
    /// Makes it a voter, even if it was to stay a learner.
    Promote {
        #[serde(deserialize_with = "decode_node_name")]
        name: String,
    },
    /// Changes its address. Requested by the member itself.
    Move { id: NodeId, member: JoinRequest },
}

/// Answer to a completed [`MemberOrder`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReply {
    pub name: String,
    pub id: NodeId,
    /// Whether anything had to be changed.
    pub changed: bool,
}

/// Where a member says that it can be reached. Not replicated, only a hint for dialling.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub id: NodeId,
    pub addr: MemberAddr,
    /// Unix time in milliseconds at which its process started: the claim of the later process is valid.
    pub since_ms: u64,
}

/// The conditions of a node for which etcd raises an alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarms {
    pub is_full: bool,
    pub is_corrupt: bool,
}
