//! What a node is started with.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use vaultdb_client::{Bearer, Client, Credentials, Limits};
use vaultdb_kv::{unix_ms, ClusterSecrets, MemberAddr, NodeId};

use crate::bootstrap::staged_restore::Restorer;
use crate::tls::Certificates;
use crate::NodeOptions;

#[derive(Debug)]
pub struct BootOptions {
    pub node: NodeOptions,
    pub name: String,
    /// The addresses that other nodes dial.
    pub addr: MemberAddr,
    /// HTTP addresses of members. A new node joins through them; a member asks them for peers that moved.
    /// A new node without `join` and `form` founds a cluster of its own.
    pub join: Vec<String>,
    pub form: Option<FormOptions>,
    /// Whether a node that joins stays a learner.
    pub learner: bool,
    /// The Raft port, already bound.
    pub raft_listener: TcpListener,
    /// Whether corrupt data is set aside and the node rebuilt from its peers. Otherwise it does not start.
    pub rebuild_after_corruption: bool,
    /// `None` for a cluster without security, as for `certificates`.
    pub cluster_secrets: Option<Arc<ClusterSecrets>>,
    pub certificates: Option<Certificates>,
}

/// The nodes with which a new node forms a cluster.
#[derive(Debug, Clone)]
pub struct FormOptions {
    /// Number of founders, this node included.
    pub expect: usize,
    /// HTTP addresses of all founders, or of all others.
    pub peers: Vec<String>,
    /// With it, the new cluster is restored from a backup, and never empty. Needs a data directory.
    pub restorer: Option<Arc<dyn Restorer>>,
}

impl BootOptions {
    /// For requests to other nodes. `me`: `None` until this node has an id.
    pub(super) fn client(&self, timeout: Duration, me: Option<NodeId>) -> Client {
        let bearer = self.cluster_secrets.clone().map(|secrets| {
            let bearer: Bearer = Arc::new(move || secrets.node_credential(me, unix_ms()));
            bearer
        });
        let tls = self.certificates.as_ref().map(Certificates::http_client);
        Client::of_node(Limits { timeout, ..Limits::default() }, Credentials { tls, bearer })
    }

    /// HTTP addresses of other nodes, as given at the start.
    pub(super) fn known_peers(&self) -> Vec<String> {
        let formed = self.form.iter().flat_map(|form| &form.peers);
        self.join.iter().chain(formed).filter(|address| **address != self.addr.http).cloned().collect()
    }
}
