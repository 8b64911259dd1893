//! The consensus of a VaultDB cluster: openraft with its log, state machine and network, and everything around it, such as fresh reads,
//! membership and repair. This crate does not depend on actix.
//!
//! Invariant: a write is acknowledged only once it is applied here or on the leader, and a failure is reported as definite only
//! if no log can contain the command.
//!
//! Each module uses only those before it in this order: `tasks`, `site`, `zones`, `api`, `etcd_data_dir`, `cluster_id`, `identity`,
//! `log_entry`, `transport`, `bulk_pace`, `write_latency`, `snapshot`, `raft`, `options`, `network_fault`, `context`,
//! `peer_status`, `split_brain`, `write`, `read_index`, `lease`,
//! `leader_call`, `leadership`, `membership`, `repair`, `hint_files`, `status`, `log_compaction`, `migration`, `stores`, `offline`, `raft_service`,
//! `start`, `handle`, `bootstrap`.
//!
//! Where to start reading:
//!
//! - `handle.rs` is the public API, `start.rs` connects the parts.
//! - Each flow has a folder: `write/`, `read_index/`, `lease/`, `leadership/`, `membership/`, `snapshot/`, `repair/` (corrupt or
//!   differing data), `bootstrap/` (start; join, form or restore a cluster), `offline/` (`vaultdb check`, `restore` and `recover`).
//! - `migration.rs` converts data of release 0.1.0.
//! - `peer_status/` exchanges health, addresses and sites, which `transport/peer_table.rs` keeps (ADR 34).
//! - `raft/` implements openraft's traits, `transport/` connects peers, with certificates from the crate `tls/` (ADR 15).

pub mod api;
pub mod bootstrap;
pub mod bulk_pace;
pub mod cluster_id;
mod context;
mod etcd_data_dir;
mod handle;
mod hint_files;
mod history_compaction;
mod history_time;
pub mod identity;
mod leader_call;
mod leadership;
mod lease;
mod library_logs;
mod log_compaction;
mod log_entry;
mod log_place;
mod member_reports;
mod membership;
mod migration;
mod network_fault;
pub mod offline;
mod options;
mod paused_members;
mod peer_status;
mod raft;
mod raft_service;
mod read_index;
mod repair;
mod site;
mod snapshot;
mod split_brain;
mod start;
mod status;
mod stores;
pub mod tasks;
pub mod transport;
mod value_conversion;
mod write;
pub mod write_latency;
mod zones;

pub use api::IntegrityStatus;
pub use context::ShutdownReason;
pub use handle::Consensus;
pub use library_logs::forward_library_logs;
pub use log_entry::LogPayload;
pub use log_place::wal_dir;
pub use member_reports::ReportRequest;
pub use options::{Autopilot, HistoryOptions, NodeMode, NodeOptions, RaftOptions, ScrubOptions, Timing};
pub use site::Site;
pub use split_brain::foreign_calls::ForeignCaller;
pub use split_brain::status::SplitBrainStatus;
pub use start::ConsensusConfig;
pub use stores::{create_log, StartError, Stores};
pub use transport::peer_table::OtherCluster;
pub use zones::ZoneStatus;
