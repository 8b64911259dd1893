//! What a node is started with.

use std::io;
use std::net::{IpAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use vaultdb_client::{Bearer, Client, Credentials, Limits};
use vaultdb_kv::{unix_ms, ClusterSecrets, MemberAddr, NodeId};
use vaultdb_tls::{Certificates, PeerCertificate, TlsError};

use crate::bootstrap::staged_restore::Restorer;
use crate::transport::link::{Link, NEW_NODE};
use crate::transport::TcpAccept;
use crate::NodeOptions;

/// The status of a node comes from its memory.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct BootOptions {
    pub node: NodeOptions,
    pub name: String,
    /// The addresses that other nodes dial. If this node has no HTTP port, `join` and `form` have Raft addresses.
    pub addr: MemberAddr,
    /// HTTP addresses of members. A new node joins through them; a member asks them for peers that moved.
    /// A new node without `join` and `form` founds a cluster of its own.
    pub join: Vec<String>,
    pub form: Option<FormOptions>,
    /// Whether a node that joins stays a learner.
    pub learner: bool,
    /// The Raft port, already bound to each of its addresses.
    pub raft_listeners: Vec<TcpListener>,
    /// Whether corrupt data is set aside and the node rebuilt from its peers. Otherwise it does not start.
    pub rebuild_after_corruption: bool,
    /// `None` for a cluster without security, as for `certificates`.
    pub cluster_secrets: Option<Arc<ClusterSecrets>>,
    pub certificates: Option<Certificates>,
    /// Takes their place in a node that runs in etcd's place.
    pub peer_certificate: Option<PeerCertificate>,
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

    /// A peer that was given by its HTTP address is asked for it.
    pub(super) async fn raft_address_of(&self, peer: &str) -> Result<String, String> {
        if !self.addr.has_http_port() {
            return Ok(peer.to_owned());
        }
        let status = self.client(STATUS_TIMEOUT, None).status(peer).await;
        Ok(status.map_err(|error| error.kind.to_string())?.node.raddr)
    }

    /// For the Raft port of this node while it belongs to no cluster.
    pub(super) fn newcomer_link(&self) -> Result<Link, TlsError> {
        match self.peer_certificate.clone() {
            Some(certificate) => Ok(Link::of_operator(certificate)),
            None => Link::new(self.certificates.as_ref(), NEW_NODE.to_owned()),
        }
    }

    pub(super) fn raft_port(&self) -> io::Result<TcpAccept> {
        let listeners = self.raft_listeners.iter().map(TcpListener::try_clone);
        listeners.collect::<io::Result<Vec<_>>>().map(TcpAccept::new)
    }

    /// Of the Raft port. Loopback is the last choice.
    pub(super) fn listen_ip(&self) -> Option<IpAddr> {
        let addresses = self.raft_listeners.iter().filter_map(|listener| listener.local_addr().ok());
        addresses.map(|address| address.ip()).min_by_key(IpAddr::is_loopback)
    }

    /// Addresses of other nodes, as given at the start.
    pub(super) fn known_peers(&self) -> Vec<String> {
        let formed = self.form.iter().flat_map(|form| &form.peers);
        self.join.iter().chain(formed).filter(|address| **address != self.addr.http).cloned().collect()
    }
}
