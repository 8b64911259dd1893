//! Security, limits and timeouts of the HTTP server.

use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::rustls::ServerConfig;
use vaultdb_client::Client;
use vaultdb_kv::limits::REQUEST_TIMEOUT_MS_DEFAULT;
use vaultdb_kv::{ClusterSecrets, Consistency, Limits};

/// What a node of a secure cluster needs to serve clients.
#[derive(Debug, Clone)]
pub struct WebSecurity {
    /// Given to nodes that join.
    pub cluster_secrets: Arc<ClusterSecrets>,
    /// By which they recognise the cluster: see [`vaultdb_kv::JoinToken`].
    pub authority_pin: [u8; 32],
    /// By which clients recognise it. Given to them with a client certificate.
    pub authority_pem: String,
}

#[derive(Debug, Clone)]
pub struct WebOptions {
    /// Sent as `Vault-Node`. Must pass [`vaultdb_kv::member::check_node_name`].
    pub node_name: String,
    pub tls: Option<Arc<ServerConfig>>,
    /// Without it, there are no tokens. A node in etcd's place has users all the same.
    pub security: Option<WebSecurity>,
    /// For requests to other members.
    pub client: Client,
    /// Whether `/metrics` needs no token.
    pub metrics_public: bool,
    /// Whether others than users of this machine can use this node without a token. The dashboard then warns.
    pub insecure: bool,
    /// Whether requests for keys, leases and locks are refused.
    pub is_tiebreaker: bool,
    pub limits: Limits,
    /// Consistency level of reads that name none.
    pub read_consistency: Consistency,
    /// Timeout of requests that name none.
    pub request_timeout: Duration,
    /// Further connections serve one probe. The limit of open files may allow fewer.
    pub connections_max: usize,
    /// Bytes of large answers that clients have not read, over all workers. More are refused with 429.
    pub unsent_bytes_max: usize,
    /// Time after which an idle connection is closed.
    pub keep_alive: Duration,
    /// Time in which a client must send the head of a request.
    pub request_head_timeout: Duration,
    /// Time after which a connection is closed whose client takes no data while more waits for it.
    pub stall_timeout: Duration,
    /// Time in which a connection must close, unread bodies included.
    pub disconnect_timeout: Duration,
    /// Time after which a connection is dropped whose client acknowledges no data (`TCP_USER_TIMEOUT`).
    pub tcp_user_timeout: Duration,
    /// Time between two heartbeats on an event stream without events.
    pub event_heartbeat: Duration,
    /// Time that a graceful stop gives to requests in flight. Whole seconds.
    pub shutdown_timeout: Duration,
}

impl WebOptions {
    pub fn new(node_name: impl Into<String>) -> Self {
        Self {
            node_name: node_name.into(),
            tls: None,
            security: None,
            client: Client::new(Default::default(), Default::default()),
            metrics_public: false,
            insecure: false,
            is_tiebreaker: false,
            limits: Limits::default(),
            read_consistency: Consistency::default(),
            request_timeout: Duration::from_millis(REQUEST_TIMEOUT_MS_DEFAULT),
            connections_max: usize::MAX,
            unsent_bytes_max: 128 * 1024 * 1024,
            keep_alive: Duration::from_secs(75),
            request_head_timeout: Duration::from_secs(10),
            stall_timeout: Duration::from_secs(10),
            disconnect_timeout: Duration::from_secs(2),
            tcp_user_timeout: Duration::from_secs(60),
            event_heartbeat: Duration::from_secs(3),
            shutdown_timeout: Duration::from_secs(4),
        }
    }
}
