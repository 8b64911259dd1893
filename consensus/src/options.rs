//! All tuning options of consensus.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use vaultdb_kv::settings::{Setting, Settings};
use vaultdb_kv::{DiskBudget, Faults, MemberAddr};
use vaultdb_storage::{LogOptions, StoreOptions};

use crate::site::Site;

/// Which flags and ports a node has. All members of a cluster have the same mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum NodeMode {
    #[default]
    Native,
    /// In etcd's place (ADR 48).
    Etcd,
}

impl NodeMode {
    /// Where a member admits nodes: on its HTTP port, or in etcd's place on its Raft port.
    pub fn admission_address(self, addr: &MemberAddr) -> &str {
        match self {
            Self::Native => &addr.http,
            Self::Etcd => &addr.raft,
        }
    }

    /// Tells an operator how a stopped member becomes a cluster of its own.
    pub(crate) fn how_to_force(self) -> &'static str {
        match self {
            Self::Native => "run `vaultdb recover --force-new-cluster -id NAME DATA-DIR`",
            Self::Etcd => "start it with --force-new-cluster",
        }
    }

    /// Tells an operator how a node finds its cluster without being called.
    pub fn how_to_name_peers(self) -> &'static str {
        match self {
            Self::Native => "-join ADDRESS",
            Self::Etcd => "another member in --initial-cluster",
        }
    }

    pub(crate) fn ways_out_of_a_copy(self) -> String {
        let (reset, force) = (self.how_to_reset(), self.how_to_force());
        format!(
            "To move the node, stop the original and copy its directory again. To add a node, {reset}. \
             To make another cluster of the copy, {force}"
        )
    }

    /// Tells an operator how a stopped node becomes an empty one.
    pub(crate) fn how_to_reset(self) -> &'static str {
        match self {
            Self::Native => "start it with an empty data directory",
            Self::Etcd => "start it with an empty --data-dir",
        }
    }
}

/// What a node needs whether it is new or a member.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// Exists and is locked. `None` keeps everything in memory.
    pub data_dir: Option<PathBuf>,
    pub mode: NodeMode,
    pub site: Site,
    pub raft: RaftOptions,
    pub store: StoreOptions,
    pub log: LogOptions,
    /// Whether reads share requests for a read index. Off only in benchmarks.
    pub share_reads: bool,
    /// Whether this node, as the leader, has disk space for the writes of its peers. Shared with the actors, which measure the
    /// disk.
    pub disk_budget: Arc<DiskBudget>,
    /// Injected between this node and its peers, for tests and demonstrations.
    pub faults: Arc<Faults>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftOptions {
    pub timing: Timing,
    /// Without pre-vote, a node that loses the leader raises the term at once. Off only in benchmarks.
    pub pre_vote: bool,
    /// Log entries between two snapshots.
    pub snapshot_logs_since_last: u64,
    /// Log bytes between two snapshots, if that limit is reached sooner.
    pub snapshot_bytes_since_last: u64,
    /// Log entries kept from before a snapshot, so that a follower that is slightly behind needs no snapshot.
    pub snapshot_logs_to_keep: u64,
    /// Log bytes kept from before a snapshot, if that is less.
    pub snapshot_bytes_to_keep: u64,
    /// Limit for sending snapshots to all peers together; 0 is no limit.
    pub snapshot_bytes_per_second_max: u64,
    /// Most entries in one append request.
    pub append_entries_max: u64,
    /// The bytes in flight to one peer are limited to those of this many appends of the largest size.
    pub appends_in_flight_max: usize,
    pub autopilot: Autopilot,
    /// How long a voter of higher priority must have been fit to lead before leadership moves to it, in milliseconds.
    pub priority_delay_ms: u64,
    /// Time between two comparisons of this node's state with the others', in milliseconds; 0 turns them off.
    pub consistency_check_interval_ms: u64,
    pub scrub: ScrubOptions,
    pub history: HistoryOptions,
}

/// How much history of the keys the leader keeps, unless the cluster has these settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryOptions {
    pub retention_ms: u64,
    /// Kept whatever their age.
    pub revisions_min: u64,
    /// Wins over both. Half of it is readable.
    pub bytes_max: u64,
    /// What this node can hold, whatever the settings allow.
    pub capacity_bytes: u64,
}

impl HistoryOptions {
    pub(crate) fn with(self, settings: &Settings) -> Self {
        let number =
            |setting, own| settings.get(setting).and_then(|(value, _)| value.number()).unwrap_or(own);
        Self {
            retention_ms: number(Setting::HistoryRetention, self.retention_ms),
            revisions_min: number(Setting::HistoryRevisionsMin, self.revisions_min),
            bytes_max: number(Setting::HistoryBytesMax, self.bytes_max).min(self.capacity_bytes),
            ..self
        }
    }
}

impl Default for HistoryOptions {
    fn default() -> Self {
        Self { retention_ms: 3_600_000, revisions_min: 10_000, bytes_max: 2 << 30, capacity_bytes: u64::MAX }
    }
}

/// Raft's timeouts, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    pub heartbeat_interval_ms: u64,
    pub election_timeout_ms_min: u64,
    pub election_timeout_ms_max: u64,
}

impl Timing {
    /// How long a leader answers [`vaultdb_kv::Consistency::Lease`] reads after a quorum confirmed it. A quarter shorter
    /// than [`Timing::vote_pause`], which allows one node's clock to run that much faster than another's.
    pub fn read_lease(&self) -> Duration {
        self.vote_pause() * 3 / 4
    }

    /// How long a node votes for nobody else after it heard from a leader. That moment is not
    /// stored, so a restarted node waits as long before its first vote.
    pub fn vote_pause(&self) -> Duration {
        Duration::from_millis(self.election_timeout_ms_min)
    }

    pub fn election_timeout_max(&self) -> Duration {
        Duration::from_millis(self.election_timeout_ms_max)
    }
}

/// The rules by which the leader changes the membership by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Autopilot {
    /// A learner may be promoted if its last contact was at most this long ago, in milliseconds.
    pub contact_ms_max: u64,
    /// A learner that lacks at most this many entries has caught up.
    pub trailing_entries_max: u64,
    /// How long a learner must have met both conditions without interruption, in milliseconds.
    pub stable_ms_min: u64,
    /// Members without contact for this long are removed, in milliseconds; `None`: never.
    pub dead_member_timeout_ms: Option<u64>,
}

impl Default for Autopilot {
    fn default() -> Self {
        Self {
            contact_ms_max: 2_000,
            // A follower that keeps up lacks the entries of one round trip: 80 ms of 50,000 writes per second.
            trailing_entries_max: 4_096,
            stable_ms_min: 0,
            dead_member_timeout_ms: None,
        }
    }
}

/// How data at rest are verified in the background.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubOptions {
    /// Time between two verifications, in milliseconds; 0 turns them off.
    pub interval_ms: u64,
    pub bytes_per_second_max: u64,
}
