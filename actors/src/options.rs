//! All limits and timeouts of the actors.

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

/// Most listings that are streamed at once.
pub const STREAMED_LISTINGS_MAX: usize = 64;

#[derive(Debug, Clone)]
pub struct Options {
    /// For status and metrics.
    pub memory: MemoryBudget,
    pub shares: MemoryShares,
    /// Most writes admitted and not answered yet; another one is refused as overloaded.
    pub pending_commands_max: usize,
    /// Most writes in one batch.
    pub batch_commands_max: usize,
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
    /// The channel has a sentence for each file whose keys for JWTs cannot be used. `None` if the node watches no such files.
    pub jwt_concerns: Option<watch::Receiver<Vec<String>>>,
    pub mode: NodeMode,
    /// Counts only in etcd mode.
    pub session_ttl: SessionTtl,
    /// Nobody signs in with a password, as with an etcd that has only the public key for its JWTs.
    pub refuses_passwords: bool,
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
        Self::new(&Config::default(), MemoryShares::default())
    }
}

impl Options {
    /// The number of leases at which the memory of this node is used up, or the cluster has reached its limit.
    pub(crate) fn leases_max(&self) -> usize {
        self.shares.leases.min(LEASES_MAX)
    }

    /// The options of a node without a disk and without security.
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
    /// Must exist.
    pub data_dir: PathBuf,
    pub settings: DiskSettings,
    /// Longest time between two measurements; a burst of writes triggers one earlier.
    pub interval: Duration,
}

impl SpaceOptions {
    /// Measures at least once a second.
    pub fn new(data_dir: PathBuf, settings: DiskSettings) -> Self {
        Self { data_dir, settings, interval: Duration::from_secs(1) }
    }
}
