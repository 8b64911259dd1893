//! The durable state of a node: the Raft log, the state machine on RocksDB with its cache, and snapshots. This crate depends on neither
//! openraft nor actix.
//!
//! Invariant: the data and the id of the last applied log entry change in one atomic write, so the state after a crash is always that of a
//! prefix of the log.
//!
//! Where to start reading:
//!
//! - `state_machine/mod.rs` is the replicated state, `state_machine/apply.rs` what each command does to it.
//! - `engine/` stores it: `engine/key_layout.rs` shows how (ADR 26).
//! - `engine/summaries.rs` makes counts cheap, and `state_machine/large_txn.rs` deletes any number of keys (ADR 27).
//! - `state_machine/conversion.rs` brings the data of earlier releases into that layout.
//! - `history/` reads old versions and events (ADR 18), and `state/timeline.rs` decides which of their times can be trusted.
//! - `usage/` adds up keys, bytes and writes for `vaultdb du`.
//! - `wal/mod.rs` explains the Raft log.

// This name is for the helpers in `tests/storage/common`, which unit tests use as well.
#[cfg(test)]
extern crate self as vaultdb_storage;

mod backup;
mod cache;
mod damage;
mod disk_space;
mod durable_fs;
mod engine;
mod error;
mod history;
pub mod migration;
mod options;
mod page_cache;
mod snapshot;
mod state;
mod state_files;
mod state_machine;
mod types;
mod usage;
mod versioned_file;
mod wal;
mod worker;

pub use backup::{BackupError, BackupFile};
pub use cache::CacheStats;
pub use damage::{Damage, DamageKind};
pub use disk_space::{check_space_to_start, is_disk_full, measure_volume, Ballast};
pub use durable_fs::{create_dir, remove, rename, sync, write_atomic};
pub use error::{ReadFailure, StorageError};
pub use history::change_log::{ChangeFilter, RevisionSummary};
pub use history::pins::HistoryPin;
pub use history::reader::{ScanProgress, StoredKey};
pub use history::value_batch::ValueBatch;
pub use options::{StoreOptions, Thresholds};
pub use page_cache::evict_from_page_cache;
pub use snapshot::content::Snapshot;
pub use snapshot::description::{SnapshotFile, SnapshotMeta};
pub use snapshot::directory::remove_incoming_snapshots;
pub use snapshot::receiver::SnapshotReceiver;
pub use state::idempotency::IdempotencyLimits;
pub use state::leases::{Leases, LeasesGuard};
pub use state::size::Size;
pub use state::state_hash::{Checkpoint, StateHash};
pub use state::term_history::CommitStatus;
pub use state::timeline::UnsafeTime;
pub use state_files::StateFiles;
pub use state_machine::{Cleanup, History, StateMachine, StoreStats, View};
pub use types::{AppliedState, LogId, Lookup, Op, Throttle, Vote};
pub use usage::report::{Measure, UsagePart, UsageReport, UsageRequest, USAGE_SCAN_BYTES};
pub use versioned_file::VersionedFile;
pub use wal::disk_log::DiskLog;
pub use wal::end_mark::END_MARK;
pub use wal::memory_log::MemLog;
pub use wal::options::LogOptions;
pub use wal::recover::{IntactLog, LogReport};
pub use wal::{fuzzing, log_store as log, sim_disk};
