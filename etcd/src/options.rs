//! Security, limits and timeouts of the etcd port.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use vaultdb_kv::Limits;

#[derive(Debug, Clone)]
pub struct EtcdOptions {
    /// The `host:port` at which clients reach this node.
    pub advertised: String,
    /// Provides the certificate of a secure cluster. In etcd's place, each [`Port`](crate::Port) has its own.
    pub tls: Option<Arc<ServerConfig>>,
    /// Threads; at least one.
    pub workers: usize,
    pub limits: Limits,
    /// Whether `/metrics` needs no token.
    pub metrics_public: bool,
    /// Serves no keys, leases or locks.
    pub is_tiebreaker: bool,
    /// Further connections serve only probes and metrics.
    pub connections_max: usize,
    /// Of watches, keepalives and elections. Each can have many watches or leases.
    pub streams_max: usize,
    /// Requests and streams of one HTTP/2 connection. Clients queue further ones.
    pub connection_streams_max: u32,
    /// Bytes that a client may send on one of them before they are read. At least 65,535, with which every stream begins.
    pub stream_window_bytes: u32,
    /// What HTTP/2 may hold for the connections of one worker, besides the requests and streams that were admitted.
    pub backlog_bytes_max: usize,
    /// Bytes of events and small answers that clients have not read. Further ones wait.
    pub unsent_bytes_max: usize,
    /// Of requests without a `grpc-timeout`.
    pub request_timeout: Duration,
    pub handshake_timeout: Duration,
    /// Time without a request or a stream after which a connection is closed.
    pub idle_timeout: Duration,
    /// A client counts as stalled if it does not read one of its answers for this long, or at most twice as long.
    pub stall_timeout: Duration,
    /// Time after which a connection is dropped whose client acknowledges no data.
    pub tcp_user_timeout: Duration,
    /// Time that a graceful stop gives to requests in flight.
    pub shutdown_timeout: Duration,
    /// Time without events after which a watch with `progress_notify` reports its revision.
    pub progress_interval: Duration,
    /// Whether `Snapshot` sends a file for etcd's tools instead of a backup.
    pub snapshots_in_etcd_format: bool,
    /// For the temporary file of such a snapshot, which is as large as the data.
    pub scratch_dir: PathBuf,
    pub flags: FlagLimits,
}

/// What etcd's flags forbid. By default that is nothing.
#[derive(Debug, Clone, Default)]
pub struct FlagLimits {
    pub refuses_json: bool,
    /// Unless it is empty, requests with neither TLS nor gRPC must name one of these hosts.
    pub hosts: Vec<String>,
    /// Of a request that writes keys, as a message of Protocol Buffers.
    pub write_bytes_max: Option<usize>,
    pub learners_max: Option<usize>,
    pub connection_streams_max: Option<usize>,
}
