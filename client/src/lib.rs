//! The client for VaultDB. Applications use [`Cluster`], which fails over and retries. Nodes use [`Client`] to ask one
//! particular node. README.md has an example.
//!
//! Invariant: an answer that was cut off or exceeds a limit is an error, never a shorter answer.

// Where to start reading:
//
// - `cluster.rs` is the API for applications and client commands.
// - `failover.rs` decides where a request goes next and whether a write may have been applied.
// - `own_cluster.rs` keeps it with one cluster.
// - `client.rs` asks one node.
// - `resolver.rs` remembers the addresses of names for all calls between nodes (ADR 37).
// - `tls/verifier.rs` checks the certificates of nodes, sources and object stores.
// - `value_diff.rs` compares values for the command line and the dashboard.

mod authors;
mod callers;
mod changed_words;
mod client;
mod cluster;
mod copy;
mod error;
mod failover;
mod follow;
mod history;
mod item;
mod json_layout;
mod lease;
mod listing;
mod login;
mod messages;
mod own_cluster;
mod permission;
mod quotas;
mod request;
/// For nodes only. It may change in any release.
#[doc(hidden)]
pub mod resolver;
mod settings;
pub mod tls;
mod tls_failure;
mod txn;
mod usage;
mod users;
mod value_diff;
mod watch;
mod watch_stream;

pub use authors::{ChangeLog, ChangedKey, LogEntry, LogPage};
pub use callers::{BusiestCallers, CallerLoad, SlowRequest, SlowRequests, StageTime};
pub use client::{Bearer, Client, Credentials, Download, Limits, Response};
pub use cluster::{Cluster, Condition, Options};
pub use copy::{CopyOptions, CopyReport, Copying, Shortfall};
pub use error::{ClientError, ErrorKind, RequestError, WriteError};
pub use follow::{Follow, FollowSource};
pub use history::{
    Compacted, Diff, DiffPage, KeyDiff, KeyHistory, KeyVersion, Moment, PartError, Revisions, Times, Undo,
    UndoPart, UndoReport,
};
pub use hyper::Method;
pub use item::{decode_field, Entry, Item, Versioned};
pub use lease::{Expiry, Lease, LeasedWrite, Lock, LockHolder};
pub use listing::Listing;
pub use messages::{
    CertifiedToken, ClientCertificate, ClusterStatus, CreatedToken, Deleted, JoinRequest, JoinResponse,
    NewToken, NodeStatus, Status, TokenInfo,
};
pub use permission::{Permission, Scope};
pub use quotas::{Quota, QuotaChanged, QuotaList, QuotaUsage, Quotas};
pub use settings::Settings;
#[doc(hidden)]
pub use tls_failure::TlsFailure;
pub use txn::{Compare, Counted, DeletedKeys, Keys, OpResult, Operation, Txn, TxnResponse};
pub use usage::{PartUsage, Usage, UsageAmount, UsageOrder, UsageQuery, UsageSize, UsageTotal};
pub use users::{RoleInfo, UserInfo, Users};
pub use value_diff::{DiffLine, LineKind, ValueDiff};
pub use vaultdb_kv::transaction::Relation;
pub use vaultdb_kv::users::Rights;
pub use vaultdb_kv::{BadInput, Consistency, Grants, LeaseId, Revision};
pub use watch::{Watch, WatchOptions};
pub use watch_stream::Event;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
