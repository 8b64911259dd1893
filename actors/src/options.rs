//! All limits and timeouts of the actors, with their defaults.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use vaultdb_consensus::bootstrap::Notice;
use vaultdb_kv::{ClusterSecrets, DiskBudget, Faults, Limits};
use vaultdb_tls::Certificates;

use crate::cluster_settings::LocalSettings;
use crate::continuous_backup::BackupProgress;
use crate::memory_budget::MemoryBudget;
use crate::runtime::process_stats::{LinuxStats, SystemStats};
use crate::session_expiry::SessionTtl;
use crate::source::interface::Connector;

/// Most listings that are streamed at once.
pub const STREAMED_LISTINGS_MAX: usize = 64;

#[derive(Debug, Clone)]
pub struct Options {
    /// For status and metrics. The limits below are its shares.
    pub memory: MemoryBudget,
    /// Most writes admitted and not answered yet; another one is refused as overloaded.
    pub pending_commands_max: usize,
    /// Most bytes of keys and values in those writes.
    pub pending_bytes_max: usize,
    /// Most writes in one batch.
    pub batch_commands_max: usize,
    /// Most reads of one web worker that wait for the disk at once.
    pub disk_reads_max: usize,
    /// Most pages of listings that one web worker reads and encodes at once. Few, because each takes a processor and
    /// megabytes of memory; the others wait.
    pub scans_max: usize,
    /// Most listings that are streamed at once.
    pub streamed_listings_max: usize,
    /// Most watches of the node, over all front ends.
    pub watchers_max: usize,
    /// Most bytes of events that the watchers of one worker hold in memory, encoded copies included.
    pub watch_bytes_max: usize,
    /// Most bytes in all answers to transactions and ranges that are being read or sent, encoded copies included.
    pub answer_bytes_max: usize,
    /// Most leases; a further grant is refused before it reaches the log.
    pub leases_max: usize,
    /// Whether concurrent reads share one request to the leader.
    pub share_reads: bool,
    pub health: HealthOptions,
    pub system_stats: Arc<dyn SystemStats>,
    /// Most restarts of one component within `restart_window`; at the next failure the node exits.
    pub restarts_max: usize,
    pub restart_window: Duration,
    /// Delay of the first restart in a window; doubles with each further one.
    pub restart_backoff: Duration,
    /// How long a leader that is about to exit waits for another node to take over.
    pub handover_timeout: Duration,
    /// Most threads that hung actors still block; with one more, the node exits.
    pub abandoned_threads_max: usize,
    /// `None` if the node keeps everything in memory.
    pub space: Option<SpaceOptions>,
    /// Whether the node may store more data. Consensus and the store share it.
    pub disk_budget: Arc<DiskBudget>,
    /// Enables [`crate::WorkerHandle::inject_fault`]. For tests and demonstrations only.
    pub fault_injection: bool,
    /// The active faults. Consensus and the log share them.
    pub faults: Arc<Faults>,
    /// Where fault injection corrupts files; `None` if the node keeps everything in memory.
    pub data_dir: Option<PathBuf>,
    /// `None` if the cluster has no security.
    pub cluster_secrets: Option<Arc<ClusterSecrets>>,
    /// As for `cluster_secrets`.
    pub certificates: Option<Certificates>,
    /// Whether the node runs in etcd's place. It then has no cluster secret, and `etcdctl auth enable` decides about access.
    pub replaces_etcd: bool,
    /// Counts only in etcd's place.
    pub session_ttl: SessionTtl,
    /// Why the node has not started yet, if it waits for other nodes or for its operator.
    pub start_notice: watch::Sender<Option<Notice>>,
    /// Reaches the source of a following cluster. Without one, the node has no actor for that.
    pub source_connector: Option<Arc<dyn Connector>>,
    /// For the keys of the source. The ports check those of their clients.
    pub limits: Limits,
    pub backup: Arc<BackupProgress>,
    pub settings: LocalSettings,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            memory: MemoryBudget::default(),
            pending_commands_max: 16 * 1024,
            pending_bytes_max: 64 * 1024 * 1024,
            batch_commands_max: 512,
            disk_reads_max: 64,
            scans_max: 4,
            streamed_listings_max: STREAMED_LISTINGS_MAX,
            watchers_max: 65_536,
            watch_bytes_max: 32 * 1024 * 1024,
            answer_bytes_max: 512 * 1024 * 1024,
            leases_max: usize::MAX,
            share_reads: true,
            health: HealthOptions::default(),
            system_stats: Arc::new(LinuxStats),
            restarts_max: 3,
            restart_window: Duration::from_secs(60),
            restart_backoff: Duration::from_millis(20),
            handover_timeout: Duration::from_secs(1),
            abandoned_threads_max: 4,
            space: None,
            disk_budget: Arc::default(),
            fault_injection: false,
            faults: Arc::default(),
            data_dir: None,
            cluster_secrets: None,
            certificates: None,
            replaces_etcd: false,
            session_ttl: SessionTtl::AfterLastUse(SessionTtl::DEFAULT),
            start_notice: watch::Sender::default(),
            source_connector: None,
            limits: Limits::default(),
            backup: Arc::default(),
            settings: LocalSettings::default(),
        }
    }
}

/// Thresholds of the health monitor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HealthOptions {
    /// Time between two checks of all components.
    pub probe_interval: Duration,
    /// An actor is degraded if a probe waits this long for its answer.
    pub probe_degraded: Duration,
    /// An actor has failed, and is restarted, if a probe waits this long for its answer while the actor's thread stands
    /// still.
    pub probe_failed: Duration,
    /// How many better checks in a row it takes until a component is reported as better.
    pub good_looks_min: u32,
    /// Duration of a read from the storage engine.
    pub store_read_degraded: Duration,
    /// Age of the oldest applied write that is not in the storage engine yet. Usually all are written within a second.
    pub store_write_degraded: Duration,
    /// For both of the above.
    pub store_failed: Duration,
    /// Duration of an fsync of the log that has not ended, and of the 99th percentile of recent ones.
    pub fsync_degraded: Duration,
    /// Duration of an fsync of the log that has not ended.
    pub fsync_failed: Duration,
    /// Period whose fsyncs count as recent.
    pub fsync_window: Duration,
    /// Time without a leader, or without a quorum for this leader.
    pub leaderless_degraded: Duration,
    /// Time since the last message from a peer.
    pub peer_silent_degraded: Duration,
    /// Log entries that a peer lacks, as its leader sees it.
    pub peer_lag_entries_degraded: u64,
    /// Committed entries that this node has not applied.
    pub apply_lag_entries_degraded: u64,
    /// How long a lag must last before it is reported.
    pub lag_degraded: Duration,
    /// Time that a following cluster is behind its source.
    pub follow_lag_degraded: Duration,
    /// Open files, in percent of the limit.
    pub open_files_percent_degraded: u64,
    /// Memory available to the process, in bytes; 0: the limit of its control group or the memory of the machine.
    pub memory_bytes_max: u64,
    /// Memory in use, in percent of that; 0: not checked.
    pub memory_percent_degraded: u64,
    /// Difference between the progress of the wall clock and of the monotonic clock.
    pub clock_jump_degraded: Duration,
    /// Time during which the process was not run.
    pub pause_degraded: Duration,
    /// How long a clock jump, a pause or a connection above a limit is reported after it happened.
    pub incident_shown: Duration,
}

impl Default for HealthOptions {
    fn default() -> Self {
        Self {
            probe_interval: Duration::from_millis(100),
            probe_degraded: Duration::from_millis(250),
            probe_failed: Duration::from_millis(700),
            good_looks_min: 3,
            store_read_degraded: Duration::from_secs(1),
            store_write_degraded: Duration::from_secs(3),
            store_failed: Duration::from_secs(10),
            fsync_degraded: Duration::from_millis(250),
            fsync_failed: Duration::from_secs(2),
            fsync_window: Duration::from_secs(5),
            leaderless_degraded: Duration::from_secs(1),
            peer_silent_degraded: Duration::from_secs(1),
            peer_lag_entries_degraded: 10_000,
            apply_lag_entries_degraded: 10_000,
            lag_degraded: Duration::from_secs(1),
            follow_lag_degraded: Duration::from_secs(10),
            open_files_percent_degraded: 80,
            memory_bytes_max: 0,
            memory_percent_degraded: 90,
            clock_jump_degraded: Duration::from_millis(500),
            pause_degraded: Duration::from_secs(1),
            incident_shown: Duration::from_secs(30),
        }
    }
}

/// When a nearly full disk makes the node refuse data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpaceOptions {
    /// Must exist.
    pub data_dir: PathBuf,
    /// With less free space than this, or than a twentieth of the filesystem if that is less, besides what the store needs
    /// for its compactions, writes that set a value are refused. 0 disables both this and the ballast.
    pub free_bytes_min: u64,
    /// Largest size of the ballast file; 0: none.
    pub ballast_bytes: u64,
    /// While the store is larger, writes that set a value are refused.
    pub quota_bytes: Option<u64>,
    /// Longest time between two measurements; a burst of writes triggers one earlier.
    pub interval: Duration,
}

impl SpaceOptions {
    /// Measures at least once a second.
    pub fn new(data_dir: PathBuf, free_bytes_min: u64, ballast_bytes: u64) -> Self {
        Self { data_dir, free_bytes_min, ballast_bytes, quota_bytes: None, interval: Duration::from_secs(1) }
    }
}
