//! VaultDB's actors. They own lifecycles and decisions; data is passed through shared handles.
//!
//! The ports use the actors through [`WorkerHandle`]. Nothing here depends on an HTTP library, openraft or RocksDB. Invariant: every caller
//! gets a response by its deadline, and a write that may be in a log is never reported as "not applied".
//!
//! Where to start reading:
//!
//! - `system.rs` creates the actors, each of which has a file or folder with its name.
//! - `runtime/` is what they run on.
//! - `handle.rs` sends them messages, and `api/` builds transactions, leases, locks, watches and backups on that, as well as undo, copies
//!   and moves (ADR 53).

mod acknowledged;
mod announcements;
mod api;
mod batch_scheduler;
mod cluster_settings;
mod connection_limit;
mod continuous_backup;
mod events;
pub mod fairness;
mod fault_board;
mod fault_injection;
mod follow_actor;
mod handle;
mod health_monitor;
mod memory_budget;
mod node_handle;
mod node_state;
mod options;
mod passwords;
mod raft_node;
mod registry;
pub mod replica;
mod replication_dispatcher;
mod runtime;
mod session_expiry;
mod source;
mod status;
mod store;
mod supervisor;
mod system;
mod watchers;

pub use api::backup::{Backup, BackupPart, BlobReader, Padding};
pub use api::copy::{copy_part, CopiedPart, CopyObstacle, CopyOrder};
pub use api::leader_contact::{leader_lost, leaderless, LagCheck, LEADERLESS_BRIEFLY, LEADERLESS_MAX};
pub use api::own_writes::await_own_writes;
pub use api::page_stream::PageStream;
pub use api::probes::{
    certificate_expiry, connection_usage, has_withdrawn, is_short_of_answer_memory, liveness, readiness,
    serves_reads, standing, start_obstacle, withdrawn, SECOND_CLUSTER,
};
pub use api::range_pages::{ItemFormat, RangePage, RangePages, RangeRest};
pub use api::transactions::{
    clean_history, compact, read_history, replicate, transact, Transacted, TxnOptions, SMALL_ANSWER_BYTES,
};
pub use api::undo::{Undo, UndoCursor, UndoOutcome, UndoneBatch};
pub use api::watch::{reserve_message, watch, watch_stats, Watch};
pub use api::{etcd_members, follow, leases, locks, quotas, settings, tokens, users};
pub use cluster_settings::{LocalSettings, SettingStatus};
pub use connection_limit::{connections_max, ConnectionLimit, ConnectionUsage, Place, Spare};
pub use continuous_backup::{BackupProgress, BackupReport, BackupStatus};
pub use events::{EventCount, EventPage, EventRing, EVENTS_MAX};
pub use fault_injection::{DataFile, FaultError, FaultRequest};
pub use handle::WorkerHandle;
pub use memory_budget::{MemoryBudget, MemorySource};
pub use node_handle::NodeHandle;
pub use options::{Options, SpaceOptions, STREAMED_LISTINGS_MAX};
pub use runtime::lifecycle::ActorFault;
pub use runtime::process_stats;
pub use session_expiry::SessionTtl;
pub use status::{
    CheckResult, ComponentHealth, Event, EventKind, EventSubject, Finding, HealthReport, NodeInfo,
    NodeStatus, ReplicationStatus, ReplicationTotals, LINEARIZABLE_READ,
};
pub use store::deadline::Deadline;
pub use store::listings::{
    Listing, ListingId, Listings, BACKUP_STREAMS_RESERVED, LISTING_IDLE_MAX, PAGED_LISTINGS_MAX,
};
pub use store::{ReadAnswer, ScanFrom};
pub use system::System;
pub use watchers::{WatchEvent, WatchEvents, WatchRequest, WatchStats};

// These types of other crates are part of the API above.
pub use vaultdb_config::HealthOptions;
pub use vaultdb_consensus::api::{
    AgreementStatus, Alarms, ClusterStatus, Committed, Divergence, JoinReply, JoinRequest, Leader,
    Leadership, Member, MemberOrder, MemberReply, MemberStatus, ProposeError, RaftState, TransferDirection,
    TransferStatus, TransferTotals,
};
pub use vaultdb_consensus::write_latency::{Stage, Stages, WriteTimes};
pub use vaultdb_consensus::{IntegrityStatus, Site, SplitBrainStatus, ZoneStatus};
pub use vaultdb_storage::{
    CacheStats, ChangeFilter, CommitStatus, History, LogId, Lookup, Measure, ReadFailure, RevisionSummary,
    StoreStats, UnsafeTime, UsagePart, UsageReport, UsageRequest, USAGE_SCAN_BYTES,
};
