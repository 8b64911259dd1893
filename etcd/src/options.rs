//! Security, limits and timeouts of the etcd port.

use std::ops::Deref;
use std::path::PathBuf;
use std::time::Duration;

use vaultdb_edge::PortOptions;

#[derive(Debug, Clone)]
pub struct EtcdOptions {
    pub port: PortOptions,
    /// The `host:port` at which clients reach this node.
    pub advertised: String,
    /// Threads; at least one.
    pub workers: usize,
    /// Of watches, keepalives and elections. Each can have many watches or leases.
    pub streams_max: usize,
    /// Requests and streams of one HTTP/2 connection. Clients queue further ones.
    pub connection_streams_max: u32,
    /// Bytes that a client may send on one of them before they are read. At least 65,535, with which every stream begins.
    pub stream_window_bytes: u32,
    /// What HTTP/2 may hold for the connections of one worker, besides the requests and streams that were admitted.
    pub backlog_bytes_max: usize,
    /// Time without events after which a watch with `progress_notify` reports its revision.
    pub progress_interval: Duration,
    /// Whether `Snapshot` sends a file for etcd's tools instead of a backup.
    pub snapshots_in_etcd_format: bool,
    /// For the temporary file of such a snapshot, which is as large as the data.
    pub scratch_dir: PathBuf,
    pub flags: FlagLimits,
}

impl Deref for EtcdOptions {
    type Target = PortOptions;

    fn deref(&self) -> &PortOptions {
        &self.port
    }
}

/// What etcd's flags forbid. By default that is nothing.
#[derive(Debug, Clone, Default)]
pub struct FlagLimits {
    pub refuses_json: bool,
    /// Unless it is empty, requests with neither TLS nor gRPC must name one of these hosts.
    pub hosts: Vec<String>,
    /// Whether such requests must name this node, as on the HTTP port.
    pub needs_own_host: bool,
    /// Of a request that writes keys, as a message of Protocol Buffers.
    pub write_bytes_max: Option<usize>,
    pub learners_max: Option<usize>,
    pub connection_streams_max: Option<usize>,
}
