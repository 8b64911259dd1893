//! Converts etcd's snapshots and data directories into the pieces of a backup, and a backup into a snapshot (ADR 47).
//!
//! Invariant: etcd's files are only read, and neither their size nor their damage decides how much memory that takes.
//!
//! Where to start reading:
//!
//! - `database.rs` and `directory.rs` turn etcd's data into the pieces of a backup, `snapshot_writer.rs` a backup into a snapshot.
//! - `bbolt/` has the file format, `schema.rs` what etcd stores in it (ADR 47).

mod auth;
mod bbolt;
mod changes;
mod database;
mod directory;
mod error;
mod hashed_output;
mod members;
mod records;
mod schema;
mod section;
mod snapshot_writer;
mod sort;
mod wal;

pub use auth::Auth;
pub use bbolt::{is_database, MAGIC_END};
pub use changes::ReadBlobs;
pub use database::Database;
pub use directory::{is_data_directory, DataDirectory, Membership};
pub use error::EtcdDataError;
pub use members::Member;
pub use snapshot_writer::{SnapshotWriter, Written};
pub use sort::{Sorted, Sorter};
