//! Defines what the actors need of consensus and the store. It is an object-safe trait, so that a test can replace a whole cluster.
//!
//! Invariant: every future returned here ends by its deadline, and an outcome never claims more than is known.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use tokio::sync::watch;
use vaultdb_consensus::api::{
    ClusterStatus, Committed, JoinReply, JoinRequest, Leadership, MemberOrder, MemberReply, ProposeError,
};
use vaultdb_consensus::write_latency::Stages;
use vaultdb_consensus::{Consensus, IntegrityStatus, SplitBrainStatus};
use vaultdb_kv::{
    AdminError, BlobId, Command, Freshness, Key, Lease, LeaseId, LeaseTime, NodeId, Page, PageRequest,
    ReadError, Revision, Tokens, Value, Versioned,
};
use vaultdb_storage::{CommitStatus, LogId, Lookup, StateMachine, StoreStats};

/// The point at which a write is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ack {
    /// The write is acknowledged once it is committed, and applied on the leader.
    Majority,
    /// The write is acknowledged once it is durable in the leader's own log.
    Leader,
}

/// Commands that are replicated and acknowledged together.
#[derive(Debug)]
pub struct Batch {
    pub commands: Vec<Arc<Command>>,
    pub ack: Ack,
    /// The leader to forward the batch to, or `None` if this node leads. The leader does not forward the batch again.
    pub leader: Option<NodeId>,
    /// The time at which the batch left the queue. Only the metrics use it.
    pub since: Instant,
    pub deadline: Instant,
}

/// One outcome for each command of a batch, in its order. With [`Ack::Leader`] only the log id is known.
pub type Outcomes = Vec<Result<Committed, ProposeError>>;

pub type AdminFuture<T> = BoxFuture<'static, Result<T, AdminError>>;

/// The local store as it was at one revision, whatever is written meanwhile. Dropping it does not block.
pub trait View: Send + Sync + 'static {
    fn revision(&self) -> Revision;
    /// Returns the last log entry that was applied to this state, or `None` before the first.
    fn log_id(&self) -> Option<LogId>;
    /// Reads one page. This may read the disk, so call it on a blocking thread.
    fn page(&self, request: &PageRequest) -> Result<Page, ReadError>;
    /// See [`vaultdb_storage::View::leases`]. Call it on a blocking thread.
    fn leases(&self, after: Option<LeaseId>, leases_max: usize) -> Result<Vec<Lease>, ReadError>;
    /// See [`vaultdb_storage::View::blobs`]. Call it on a blocking thread.
    fn blobs(&self, ids: &[BlobId]) -> Result<Vec<Value>, ReadError>;
}

/// How long data has been waiting to be written to disk. A time is zero if no data waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskWait {
    /// The time since the Raft log last made anything durable.
    pub log: Duration,
    /// The age of the oldest applied write that is not in the storage engine yet.
    pub store: Duration,
}

/// A node's consensus and the store that it feeds. Any thread can use it.
///
/// A method that does not return a future reads only memory, unless its comment says otherwise.
pub trait Replica: Send + Sync + 'static {
    /// Returns the local store. Read keys, tokens and statistics through the methods below, in which tests inject faults.
    fn store(&self) -> &StateMachine;
    /// Returns consensus itself, for the queries about peers that no test replaces. It is `None` in tests without consensus.
    fn consensus(&self) -> Option<&Consensus>;
    fn leadership(&self) -> Arc<Leadership>;
    fn subscribe_leadership(&self) -> watch::Receiver<Arc<Leadership>>;
    /// Subscribes to the time for which this node has looked for a leader with a majority. It is zero while there is one.
    fn leaderless(&self) -> watch::Receiver<Duration>;
    /// Proposes a batch on this node, or forwards it to the leader that the batch names.
    fn replicate(&self, batch: Batch) -> BoxFuture<'static, Outcomes>;
    /// Returns whether a log entry was committed or lost, as far as this node has applied the log.
    fn commit_status(&self, entry: LogId) -> CommitStatus;
    /// Returns whether the local store can be read now, without a read barrier.
    fn is_fresh(&self, wanted: &Freshness) -> bool;
    /// Waits until the local store is as fresh as wanted.
    fn read_barrier(&self, wanted: Freshness, deadline: Instant)
        -> BoxFuture<'static, Result<(), ReadError>>;
    fn join(&self, request: JoinRequest, deadline: Instant) -> AdminFuture<JoinReply>;
    /// Transfers leadership, and returns the name of the new leader.
    fn transfer_leader(&self, to: Option<String>, deadline: Instant) -> AdminFuture<String>;
    fn change_member(&self, order: MemberOrder, deadline: Instant) -> AdminFuture<MemberReply>;
    fn status(&self) -> ClusterStatus;
    /// Resolves with the reason when consensus has stopped for good.
    fn failed(&self) -> BoxFuture<'static, String>;
    /// Returns the access tokens of the local store. This is cheap enough for each request.
    fn tokens(&self) -> Arc<Tokens>;
    /// Looks a key up without reading the disk.
    fn try_get(&self, key: &Key) -> Result<Lookup, ReadError>;
    /// Looks a key up. This may read the disk, so call it on a blocking thread.
    fn get(&self, key: &Key) -> Result<Option<Versioned>, ReadError>;
    /// Returns a view of the local store at a revision. Without a revision, the view has every write that was applied before the call. This
    /// may wait for the disk, so call it on a blocking thread.
    fn view(&self, revision: Option<Revision>) -> Result<Box<dyn View>, ReadError>;
    /// Asks the leader for the remaining time of a lease. With `renew`, that time starts again.
    fn lease_time(
        &self,
        id: LeaseId,
        renew: bool,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<LeaseTime, ReadError>>;
    /// Returns a receiver that is notified whenever the local store may have a new revision.
    fn subscribe_applied(&self) -> watch::Receiver<u64>;
    /// Changes the local state as a flipped bit would, for fault injection. This may wait for the disk, so call it on a blocking thread.
    fn flip_state(&self) -> Result<(), ReadError>;
    /// Returns the times that writes spend in each stage. Recording a time never blocks.
    fn stages(&self) -> &Stages;
    fn store_stats(&self) -> StoreStats;
    fn disk_wait(&self) -> DiskWait;
    /// Returns whether this node is part of a split brain. This is cheap enough for each request.
    fn standing(&self) -> Arc<SplitBrainStatus>;
    fn integrity(&self) -> IntegrityStatus;
    /// Returns the cluster version. This is cheap enough for each request.
    fn cluster_version(&self) -> u32;
}
