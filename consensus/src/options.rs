//! The options of consensus. Those that are settings are declared in `vaultdb_config`, with their defaults.

use std::path::PathBuf;
use std::sync::Arc;

pub use vaultdb_config::{Autopilot, HistoryOptions, RaftOptions, ScrubOptions, Timing};
pub use vaultdb_kv::NodeMode;
use vaultdb_kv::{DiskBudget, Faults};
use vaultdb_storage::{LogOptions, StoreOptions};

use crate::site::Site;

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
