//! Defines all limits and timeouts of the actors.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use vaultdb_config::{Config, HealthOptions, MemoryShares};
use vaultdb_consensus::bootstrap::Notice;
use vaultdb_kv::disk::DiskSettings;
use vaultdb_kv::limits::LEASES_MAX;
use vaultdb_kv::{ClusterSecrets, DiskBudget, Faults, Limits, NodeMode};
use vaultdb_tls::Certificates;

use crate::cluster_settings::LocalSettings;
use crate::continuous_backup::BackupProgress;
use crate::memory_budget::MemoryBudget;
use crate::runtime::process_stats::{LinuxStats, SystemStats};
use crate::session_expiry::SessionTtl;
use crate::source::interface::Connector;

/// The limit for listings that are streamed at once.
pub const STREAMED_LISTINGS_MAX: usize = 64;

#[derive(Debug, Clone)]
pub struct Options {
    /// The memory budget, as the status and the metrics show it.
    pub memory: MemoryBudget,
    pub shares: MemoryShares,
    /// The limit for writes that are admitted and have no result yet. Further writes are refused as overloaded.
    pub pending_commands_max: usize,
    /// The limit for the writes in one batch.
    pub batch_commands_max: usize,
    /// Whether concurrent reads share one request to the leader.
    pub share_reads: bool,
    pub health: HealthOptions,
    pub system_stats: Arc<dyn SystemStats>,
    /// The limit for restarts of one component within `restart_window`. At the next failure, the node exits.
    pub restarts_max: usize,
    pub restart_window: Duration,
    /// The delay of the first restart in a window. It doubles with each further restart.
    pub restart_backoff: Duration,
    /// How long a leader that is about to exit waits for another node to take over.
    pub handover_timeout: Duration,
    /// The limit for threads that hung actors still block. With one more, the node exits.
    pub abandoned_threads_max: usize,
    /// This is `None` if the node keeps everything in memory.
    pub space: Option<SpaceOptions>,
    /// Decides whether the node may store more data. Consensus and the store share it.
    pub disk_budget: Arc<DiskBudget>,
    /// Enables [`crate::WorkerHandle::inject_fault`]. It is meant only for tests and demonstrations.
    pub fault_injection: bool,
    /// The active faults. Consensus and the log share them.
    pub faults: Arc<Faults>,
    /// The directory in which fault injection corrupts files. It is `None` if the node keeps everything in memory.
    pub data_dir: Option<PathBuf>,
    /// This is `None` if the cluster has no security.
    pub cluster_secrets: Option<Arc<ClusterSecrets>>,
    /// This is `None` if the cluster has no security.
    pub certificates: Option<Certificates>,
    /// The channel has a sentence for each file whose keys for JWTs cannot be used. It is `None` if the node watches no such files.
    pub jwt_concerns: Option<watch::Receiver<Vec<String>>>,
    pub mode: NodeMode,
    /// The lifetime of sessions. It applies only in etcd mode.
    pub session_ttl: SessionTtl,
    /// Whether all sign-ins with a password are refused, as by an etcd that has only the public key for its JWTs.
    pub refuses_passwords: bool,
    /// Why the node has not started yet, if it waits for other nodes or for its operator.
    pub start_notice: watch::Sender<Option<Notice>>,
    /// Connects to the source of a following cluster. Without a connector, the node has no `FollowActor`.
    pub source_connector: Option<Arc<dyn Connector>>,
    /// The limits for the keys of the source. The ports check those of their clients.
    pub limits: Limits,
    pub backup: Arc<BackupProgress>,
    pub settings: LocalSettings,
}

impl Default for Options {
    fn default() -> Self {
        Self::new(&Config::default(), MemoryShares::default())
    }
}

impl Options {
    /// Returns the number of leases at which the memory of this node is used up, or the cluster has reached its limit.
    pub(crate) fn leases_max(&self) -> usize {
        self.shares.leases.min(LEASES_MAX)
    }

    /// Returns the options of a node without a disk and without security.
    pub fn new(config: &Config, shares: MemoryShares) -> Self {
        Self {
            shares,
            memory: MemoryBudget::default(),
            pending_commands_max: 16 * 1024,
            batch_commands_max: 512,
            share_reads: config.read_sharing,
            health: config.health,
            system_stats: Arc::new(LinuxStats),
            restarts_max: config.restarts_max as usize,
            restart_window: Duration::from_millis(config.restart_window_ms),
            restart_backoff: Duration::from_millis(20),
            handover_timeout: Duration::from_secs(1),
            abandoned_threads_max: 4,
            space: None,
            disk_budget: Arc::default(),
            fault_injection: config.enable_fault_injection,
            faults: Arc::default(),
            data_dir: None,
            cluster_secrets: None,
            certificates: None,
            jwt_concerns: None,
            mode: config.mode,
            session_ttl: SessionTtl::AfterLastUse(SessionTtl::DEFAULT),
            refuses_passwords: false,
            start_notice: watch::Sender::default(),
            source_connector: None,
            limits: config.limits(),
            backup: Arc::default(),
            settings: LocalSettings::default(),
        }
    }
}

/// How a node measures and divides its disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpaceOptions {
    /// The data directory, which must exist.
    pub data_dir: PathBuf,
    pub settings: DiskSettings,
    /// The longest time between two measurements. A burst of writes triggers one earlier.
    pub interval: Duration,
}

impl SpaceOptions {
    /// Returns options that measure the disk at least once a second.
    pub fn new(data_dir: PathBuf, settings: DiskSettings) -> Self {
        Self { data_dir, settings, interval: Duration::from_secs(1) }
    }
}
