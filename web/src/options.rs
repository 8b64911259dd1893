//! Security, limits and timeouts of the HTTP server.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use vaultdb_client::Client;
use vaultdb_edge::PortOptions;
use vaultdb_kv::{ClusterSecrets, Consistency};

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
    pub port: PortOptions,
    /// Sent as `Vault-Node`. Must pass [`vaultdb_kv::member::check_node_name`].
    pub node_name: String,
    /// Without it, there are no tokens. A node in etcd mode has users all the same.
    pub security: Option<WebSecurity>,
    /// For requests to other members.
    pub client: Client,
    /// Whether others than users of this machine can use this node without a token. The dashboard then warns.
    pub insecure: bool,
    /// Consistency level of reads that name none.
    pub read_consistency: Consistency,
    /// Time in which a connection must close, unread bodies included.
    pub disconnect_timeout: Duration,
    /// Time between two heartbeats on an event stream without events.
    pub event_heartbeat: Duration,
}

impl Deref for WebOptions {
    type Target = PortOptions;

    fn deref(&self) -> &PortOptions {
        &self.port
    }
}

impl WebOptions {
    pub fn new(node_name: impl Into<String>) -> Self {
        Self {
            port: PortOptions::default(),
            node_name: node_name.into(),
            security: None,
            client: Client::new(Default::default(), Default::default()),
            insecure: false,
            read_consistency: Consistency::default(),
            disconnect_timeout: Duration::from_secs(2),
            event_heartbeat: Duration::from_secs(3),
        }
    }
}
