//! Defines what the services work with: one thread's access to the node, and the connection of a client.

use std::cell::OnceCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout_at};
use vaultdb_actors::follow::cluster_number;
use vaultdb_actors::{users, ConnectionLimit, WorkerHandle};
use vaultdb_edge::{Edge, MethodCounters, ShownCertificate, StopSignal, JWT_BYTES_MAX};
use vaultdb_kv::{NodeId, Revision};

use crate::backlog::Pool;
use crate::error::Error;
use crate::options::EtcdOptions;
use crate::outbox::{Outbox, Traffic};
use crate::proto::etcdserverpb::ResponseHeader;

/// How often a request checks whether a starting node has joined its cluster.
const START_POLL: Duration = Duration::from_millis(100);
/// The limit for sign-ins in flight on one connection. Anyone can send them, so a limit for the node would let anyone keep others out.
const SIGN_INS_MAX: usize = 16;
/// The limit for checks and watches of the gRPC health service on one connection. Anyone can send them, too.
const HEALTH_CALLS_MAX: usize = 16;
/// The size limit for the headers of a request, without the room for a JWT.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// The state that all workers of the port share.
pub(crate) struct Shared {
    pub(crate) options: EtcdOptions,
    pub(crate) edge: Edge,
    /// The counters of each method.
    pub(crate) counters: Vec<Arc<MethodCounters>>,
    pub(crate) connections: Arc<Semaphore>,
    pub(crate) connection_limit: Arc<ConnectionLimit>,
    pub(crate) streams: Arc<Semaphore>,
    pub(crate) keepalive_streams: Arc<Semaphore>,
    /// One snapshot at a time is converted into etcd's format, which bounds the memory and the disk space for that.
    pub(crate) snapshot_turn: Arc<Mutex<()>>,
    pub(crate) traffic: Arc<Traffic>,
    /// After this signal, the port takes no new requests.
    pub(crate) stop: StopSignal,
    /// After this signal, the port drops the requests in flight.
    pub(crate) abort: StopSignal,
}

pub(crate) struct Worker {
    pub(crate) node: WorkerHandle,
    pub(crate) shared: Arc<Shared>,
    pub(crate) pool: Rc<Pool>,
    /// The memory for the keepalives in flight. They take all room that they find, so they have a pool of their own.
    pub(crate) keepalive_pool: Rc<Pool>,
    /// The ids of the cluster and of this member.
    ids: OnceCell<(u64, NodeId)>,
}

/// The state of one connection.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) address: SocketAddr,
    /// The unsent responses. Each request and each unsent message holds a reference to the outbox.
    pub(crate) outbox: Rc<Outbox>,
    pub(crate) certificate: Option<Rc<ShownCertificate>>,
    /// Whether the port of this connection serves only probes and metrics.
    pub(crate) is_for_metrics: bool,
    pub(crate) has_tls: bool,
    health_calls: Arc<Semaphore>,
    sign_ins: Arc<Semaphore>,
}

impl Client {
    pub(crate) fn new(address: SocketAddr, outbox: Outbox) -> Self {
        Self {
            address,
            outbox: outbox.into(),
            certificate: None,
            is_for_metrics: false,
            has_tls: false,
            health_calls: Semaphore::new(HEALTH_CALLS_MAX).into(),
            sign_ins: Semaphore::new(SIGN_INS_MAX).into(),
        }
    }

    pub(crate) fn admit_health_call(&self) -> Result<OwnedSemaphorePermit, Error> {
        self.health_calls.clone().try_acquire_owned().map_err(|_| Error::TOO_MANY_REQUESTS)
    }

    pub(crate) fn admit_sign_in(&self) -> Result<OwnedSemaphorePermit, Error> {
        self.sign_ins.clone().try_acquire_owned().map_err(|_| Error::TOO_MANY_REQUESTS)
    }
}

impl Worker {
    pub(crate) fn new(node: WorkerHandle, shared: Arc<Shared>) -> Self {
        let bytes_max = shared.options.backlog_bytes_max;
        let pool = Pool::new(bytes_max).into();
        let keepalive_pool = Pool::new(bytes_max / 4).into();
        Self { node, shared, pool, keepalive_pool, ids: OnceCell::new() }
    }

    /// Returns whether the node has rules of access. In etcd mode, they apply only while authentication is enabled.
    pub(crate) fn is_secure(&self) -> bool {
        self.shared.options.tls.is_some() || self.node.mode().is_etcd()
    }

    /// Returns the size limit for the headers of a request. Only a node that accepts JWTs spends memory on them.
    pub(crate) fn head_bytes_max(&self) -> usize {
        HEAD_BYTES_MAX + self.shared.edge.jwt.as_ref().map_or(0, |_| JWT_BYTES_MAX)
    }

    /// Returns whether authentication is enabled, as far as this node knows.
    pub(crate) fn is_auth_enabled(&self) -> bool {
        self.shared.options.tls.is_some()
            || (self.node.mode().is_etcd() && users::known(&self.node).is_auth_enabled())
    }

    /// Waits until the node has a cluster, and its data: etcd's clients do not expect a member without them. This must succeed once
    /// before [`Worker::header`] is used.
    pub(crate) async fn await_start(&self, deadline: Instant) -> Result<(), Error> {
        while self.ids.get().is_none() {
            let obstacle = match Box::pin(self.node.status()).await.cluster {
                Some(cluster) if self.node.has_initial_data() => {
                    self.ids.get_or_init(|| (cluster_number(&cluster.cluster_id), cluster.node.id));
                    continue;
                }
                Some(cluster) if cluster.has_leader() => Error::NO_DATA_YET,
                Some(_) | None => Error::NO_LEADER,
            };
            timeout_at(deadline.into(), sleep(START_POLL)).await.map_err(|_| obstacle)?;
        }
        Ok(())
    }

    pub(crate) fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        self.header_in(self.node.applied_term(), revision)
    }

    /// Returns the header of a response from a state that has an entry of `applied_term`.
    ///
    /// A response has everything that was committed before the term in its header. Patroni relies on that to skip a member that is
    /// behind. The current term of such a member is already the newest one, so it must not be used.
    pub(crate) fn header_in(&self, applied_term: u64, revision: Revision) -> Option<ResponseHeader> {
        let (cluster_id, member_id) = *self.ids.get()?;
        Some(ResponseHeader {
            cluster_id,
            member_id,
            revision: revision as i64,
            raft_term: applied_term.max(self.node.acknowledged_term(revision)),
        })
    }
}
