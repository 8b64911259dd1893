//! Defines what a following cluster needs of its source, as object-safe traits. The source is an etcd, or the etcd port of another VaultDB.
//!
//! The caller limits the time of each call by dropping it, and decides about retries. After an error or a timeout it drops the
//! [`SourceClient`] and opens another one, so an implementation need not reconnect.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use thiserror::Error;
use vaultdb_kv::follow::Credentials;
use vaultdb_kv::{LeaseId, Revision, Tokens, Ttl, Versioned};

pub type SourceFuture<T> = BoxFuture<'static, Result<T, SourceError>>;
/// A stream that ends after its first error, and reads only a limited amount ahead.
pub type SourceStream<T> = BoxStream<'static, Result<T, SourceError>>;

pub trait Connector: fmt::Debug + Send + Sync + 'static {
    /// Connects to the member at `url`, and logs in.
    fn connect(&self, url: &str, credentials: &Credentials) -> SourceFuture<Arc<dyn SourceClient>>;
}

/// One connection to one member of the source. Calls may overlap.
///
/// Each key and value has its own allocation: in a cache, a slice would keep its whole message alive.
pub trait SourceClient: Send + Sync + 'static {
    /// Returns how many bytes the connection has received, for all calls together.
    fn received_bytes(&self) -> u64;

    /// Returns the identity and the current revision of the source, with a linearizable read.
    fn head(&self) -> SourceFuture<SourceHead>;
    /// Streams the keys from `from` on, in order, as they were at `revision`. `from` is empty for all keys. There is at least one page.
    fn pages(&self, revision: Revision, from: Bytes) -> SourceStream<SourcePage>;
    /// Streams all changes of all keys from `revision` on. The stream never ends without an error, and fails if the member loses its
    /// leader.
    fn watch(&self, revision: Revision) -> SourceStream<WatchPart>;
    /// Returns the TTL with which the lease was granted, or `None` if it has ended.
    fn lease(&self, id: LeaseId) -> SourceFuture<Option<Ttl>>;
    /// Returns the ids of all leases, in any order.
    fn leases(&self) -> SourceFuture<Vec<LeaseId>>;
    /// Reads the credentials with a linearizable read. Returns `None` if they still have this [version](SourceCredentials::version).
    fn credentials(&self, known_version: Option<u64>) -> SourceFuture<Option<SourceCredentials>>;
}

#[derive(Debug, Clone, Default)]
pub struct SourceCredentials {
    /// An etcd has no tokens, and hands out no passwords.
    pub all: Tokens,
    /// A number that changes with the credentials. It is `None` if the source has no such number.
    pub version: Option<u64>,
    /// The names of users and roles that are beyond this cluster's limits.
    pub too_large: Vec<String>,
    /// The mark of the cluster secret, if the source is a VaultDB.
    pub secret_mark: Option<[u8; 8]>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceHead {
    /// The id of the cluster, as in the header of etcd's responses.
    pub cluster_id: u64,
    pub revision: Revision,
    /// The clusters that the source follows, directly or through others.
    pub upstream: Vec<u64>,
    /// VaultDB has revisions without events, and its progress notices can be trusted. Neither is true of etcd.
    pub is_vaultdb: bool,
}

/// A page of keys. It has a few megabytes at most, unless one value is larger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourcePage {
    /// The keys may be beyond this cluster's limits.
    pub records: Vec<(Bytes, Versioned)>,
    /// The number of keys from the first one of this page to the end of all keys. Only that of the first page is used.
    pub remaining: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceEvent {
    /// The key may be beyond this cluster's limits.
    pub key: Bytes,
    pub revision: Revision,
    /// This is `None` if the key was deleted.
    pub after: Option<Versioned>,
    /// The TTL of [`KeyEvent::new_lease`](vaultdb_kv::KeyEvent::new_lease), if the source is a VaultDB.
    pub implicit_ttl: Option<Ttl>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchPart {
    /// Events in the order of the source. They have a few megabytes at most, unless one value is larger.
    Events {
        events: Vec<SourceEvent>,
        /// The next part may have further events of the last revision.
        is_fragment: bool,
    },
    /// All events up to this revision were sent. A VaultDB is asked for it whenever the watch has been silent for a moment.
    Progress(Revision),
}

const CHECK_URL: &str = "Check that the URL is that of the port for etcd clients, and whether it needs https";

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SourceError {
    /// A retry, or another member, may help. The reason never contains credentials.
    #[error("{reason}")]
    Unavailable { reason: String },
    /// A retry does not help, as with wrong credentials, missing permissions or unusable certificates. The reason never contains
    /// credentials.
    #[error("{reason}")]
    Refused { reason: String },
    /// Like `Refused`, for a missing permission.
    #[error("{0}. The user must be able to read all keys. In VaultDB it also needs the grant `operator`")]
    PermissionDenied(String),
    /// Like `Refused`, for a port that has another protocol or lacks the method.
    #[error("{0}. {CHECK_URL}")]
    NotEtcd(String),
    /// Like `Unavailable`, for a port that accepts connections but has never responded in gRPC.
    #[error("{0}. {CHECK_URL}")]
    NoGrpc(String),
    #[error("the source has compacted a revision that is needed")]
    Compacted,
    #[error("the source has not reached a revision that is needed")]
    FutureRevision,
}
