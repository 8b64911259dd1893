//! What a node is started with.

use std::fmt::Debug;
use std::io;
use std::net::{IpAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use vaultdb_client::{Bearer, Client, Credentials, Limits};
use vaultdb_kv::{unix_ms, ClusterSecrets, MemberAddr, NodeId};
use vaultdb_storage::StateMachine;
use vaultdb_tls::{Certificates, PeerCertificate, TlsError};

use super::error::BootError;
use super::facts::{Directory, Entry, EtcdDataDir, Facts};
use super::wait_reason::Notice;
use crate::identity::{Identity, Member, Newcomer};
use crate::snapshot::send::STEP_MAX;
use crate::transport::connection::PeerConnection;
use crate::transport::connection_pool::ConnectionPool;
use crate::transport::faults::PeerFaults;
use crate::transport::link::{member_name, Link, NEW_NODE};
use crate::transport::{Tcp, TcpAccept};
use crate::NodeOptions;

/// The status of a node comes from its memory.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct BootOptions {
    pub node: NodeOptions,
    pub name: String,
    /// The addresses that other nodes dial.
    pub addr: MemberAddr,
    pub entry: Entry,
    /// Where the nodes of `entry` admit others: see [`crate::NodeMode::admission_address`]. A member asks them for peers that moved.
    pub peers: Vec<String>,
    /// With it, a cluster that this node proposes is never empty. Needs a data directory.
    pub restorer: Option<Arc<dyn Restorer>>,
    /// Describes what the restorer has, if that is etcd's directory.
    pub foreign: Option<EtcdDataDir>,
    /// Whether the node has `--force-new-cluster`.
    pub forces: bool,
    /// Whether files outside the data directory show that it has had a member.
    pub has_lost_files: bool,
    /// How long a node listens for a cluster that calls it, before it founds one alone.
    pub founding_wait: Duration,
    /// Gets the reason why the node waits.
    pub notice: watch::Sender<Option<Notice>>,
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

/// Knows the backup that a node was told to restore.
pub trait Restorer: Debug + Send + Sync {
    /// Does to this empty directory what [`crate::offline::restore`] does. It blocks.
    ///
    /// # Errors
    /// A sentence for the operator.
    fn restore(&self, dir: &Path, secrets: Option<&ClusterSecrets>) -> Result<(), String>;
}

impl BootOptions {
    /// For a node without security that founds a cluster at once.
    pub fn new(node: NodeOptions, name: String, addr: MemberAddr, raft_listeners: Vec<TcpListener>) -> Self {
        Self {
            node,
            name,
            addr,
            entry: Entry::Alone,
            peers: Vec::new(),
            restorer: None,
            foreign: None,
            forces: false,
            has_lost_files: false,
            founding_wait: Duration::ZERO,
            notice: watch::Sender::default(),
            learner: false,
            raft_listeners,
            rebuild_after_corruption: true,
            cluster_secrets: None,
            certificates: None,
            peer_certificate: None,
        }
    }

    /// As they are before any peer is asked.
    pub(super) fn facts(&self, instance: &str, directory: Directory) -> Facts {
        let is_new = matches!(directory, Directory::Empty | Directory::Joining);
        let me = Newcomer {
            name: self.name.clone(),
            instance: instance.to_owned(),
            addr: self.addr.clone(),
            versions: self.node.store.versions,
            restores: self.restores_backup(),
            foreign: self.foreign.clone().filter(|_| is_new),
            holds_state_of: None,
        };
        let Self { entry, forces, .. } = *self;
        let mode = self.node.mode;
        Facts { me, directory, mode, entry, forces, peers: Vec::new(), has_waited: false, now_ms: unix_ms() }
    }

    pub(super) fn restores_backup(&self) -> bool {
        self.restorer.is_some() && self.foreign.is_none()
    }

    pub(super) fn note_unused_restore(&self, reason: &str) {
        if self.restores_backup() {
            log::warn!("not restoring: {reason}. A restore needs all nodes empty; after one, remove the restore_* settings");
        }
    }

    /// For requests to other nodes. `me`: `None` until this node has an id.
    pub(super) fn client(&self, timeout: Duration, me: Option<NodeId>) -> Client {
        let bearer = self.cluster_secrets.clone().map(|secrets| {
            let bearer: Bearer = Arc::new(move || secrets.node_credential(me, unix_ms()));
            bearer
        });
        let tls = self.certificates.as_ref().map(Certificates::http_client);
        Client::of_node(Limits { timeout, ..Limits::default() }, Credentials { tls, bearer })
    }

    /// For the Raft port. `me` is `None` for the calls of a node that belongs to no cluster.
    pub(super) fn link(&self, me: Option<&Member>) -> Result<Link, TlsError> {
        let name = me.map_or(NEW_NODE.to_owned(), |me| member_name(&me.cluster_id, me.id));
        match self.peer_certificate.clone() {
            Some(certificate) => Ok(Link::OfOperator(certificate)),
            None => Link::new(self.certificates.as_ref(), name),
        }
    }

    pub(super) fn member(&self, identity: &Identity) -> Result<Member, BootError> {
        identity
            .member(self.addr.clone())
            .ok_or_else(|| BootError::Fatal("the identity is incomplete".into()))
    }

    /// A connection to another member, for a node that has no state yet.
    pub(super) fn connect(
        &self,
        me: &Identity,
        (id, address): (NodeId, &str),
    ) -> Result<PeerConnection, BootError> {
        let me = self.member(me)?;
        let no_state = Arc::new(StateMachine::in_memory(self.node.store.clone()));
        let (link, faults) = (self.link(Some(&me))?, PeerFaults::new(self.node.faults.clone()));
        let pool =
            ConnectionPool::new(&me, no_state, Arc::new(Tcp::default()), link, faults, Handle::current());
        Ok(pool.open(id, address, STEP_MAX))
    }

    pub(super) fn raft_port(&self) -> Result<TcpAccept, BootError> {
        let listeners = self.raft_listeners.iter().map(TcpListener::try_clone);
        listeners.collect::<io::Result<Vec<_>>>().map(TcpAccept::new).map_err(BootError::of_raft_port)
    }

    /// Of the Raft port. Loopback is the last choice.
    pub(super) fn listen_ip(&self) -> Option<IpAddr> {
        let addresses = self.raft_listeners.iter().filter_map(|listener| listener.local_addr().ok());
        addresses.map(|address| address.ip()).min_by_key(IpAddr::is_loopback)
    }

    /// Addresses of other nodes, as given at the start.
    pub(super) fn known_peers(&self) -> Vec<String> {
        let own = self.node.mode.admission_address(&self.addr);
        self.peers.iter().filter(|address| *address != own).cloned().collect()
    }
}
