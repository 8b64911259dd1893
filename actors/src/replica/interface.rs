//! What the actors need of consensus and the store, as an object-safe trait, so that a test can replace a whole
//! cluster.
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

/// When a write is answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ack {
    /// Once it is committed and applied.
    Majority,
    /// Once it is durable in the leader's own log.
    Leader,
}

/// Commands that are replicated and answered together.
#[derive(Debug)]
pub struct Batch {
    pub commands: Vec<Arc<Command>>,
    pub ack: Ack,
    /// The leader to forward to, which does not forward the batch again; `None` if this node leads.
    pub leader: Option<NodeId>,
    /// When the batch left the queue, for the metrics.
    pub since: Instant,
    pub deadline: Instant,
}

/// One outcome for each command of a batch, in its order. With [`Ack::Leader`] only the log id is known.
pub type Outcomes = Vec<Result<Committed, ProposeError>>;

pub type AdminFuture<T> = BoxFuture<'static, Result<T, AdminError>>;

/// The local store as it was at one revision, whatever is written meanwhile. Dropping it does not block.
pub trait View: Send + Sync + 'static {
    fn revision(&self) -> Revision;
    /// The last log entry applied to this state; `None` before the first.
    fn log_id(&self) -> Option<LogId>;
    /// May read the disk: call it on a blocking thread.
    fn page(&self, request: &PageRequest) -> Result<Page, ReadError>;
    /// See [`vaultdb_storage::View::leases`]. Call it on a blocking thread, too.
    fn leases(&self, after: Option<LeaseId>, leases_max: usize) -> Result<Vec<Lease>, ReadError>;
    /// See [`vaultdb_storage::View::blobs`]. Call it on a blocking thread, too.
    fn blobs(&self, ids: &[BlobId]) -> Result<Vec<Value>, ReadError>;
}

/// How long data has been waiting to be written to disk; zero if none waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskWait {
    /// Since the Raft log last made anything durable.
    pub log: Duration,
    /// Since the oldest applied write that is not in the storage engine yet.
    pub store: Duration,
}

/// A node's consensus and the store that it feeds. Usable from any thread. What does not return a future answers from
/// memory, unless it says otherwise.
pub trait Replica: Send + Sync + 'static {
    /// The local store. Keys, tokens and statistics are read through the methods below, in which tests inject faults.
    fn store(&self) -> &StateMachine;
    /// For the questions about peers that no test replaces. `None` in tests without consensus.
    fn consensus(&self) -> Option<&Consensus>;
    fn leadership(&self) -> Arc<Leadership>;
    fn subscribe_leadership(&self) -> watch::Receiver<Arc<Leadership>>;
    /// For how long this node has looked for a leader with a majority; zero while it has one.
    fn leaderless(&self) -> watch::Receiver<Duration>;
    fn replicate(&self, batch: Batch) -> BoxFuture<'static, Outcomes>;
    /// Whether a log entry was committed or lost, as far as this node has applied the log.
    fn commit_status(&self, entry: LogId) -> CommitStatus;
    /// Whether the local store can be read now.
    fn is_fresh(&self, wanted: &Freshness) -> bool;
    /// Waits until the local store is as fresh as wanted.
    fn read_barrier(&self, wanted: Freshness, deadline: Instant)
        -> BoxFuture<'static, Result<(), ReadError>>;
    fn join(&self, request: JoinRequest, deadline: Instant) -> AdminFuture<JoinReply>;
    /// Returns the new leader's name.
    fn transfer_leader(&self, to: Option<String>, deadline: Instant) -> AdminFuture<String>;
    fn change_member(&self, order: MemberOrder, deadline: Instant) -> AdminFuture<MemberReply>;
    fn status(&self) -> ClusterStatus;
    /// Resolves with the reason when consensus has stopped for good.
    fn failed(&self) -> BoxFuture<'static, String>;
    /// The access tokens of the local store. Cheap enough for each request.
    fn tokens(&self) -> Arc<Tokens>;
    fn try_get(&self, key: &Key) -> Result<Lookup, ReadError>;
    /// May read the disk: call it on a blocking thread.
    fn get(&self, key: &Key) -> Result<Option<Versioned>, ReadError>;
    /// The local store as it is now, with every write applied before the call, or as it was at a revision. May wait for the disk:
    /// call it on a blocking thread.
    fn view(&self, revision: Option<Revision>) -> Result<Box<dyn View>, ReadError>;
    /// Asks the leader for the time of a lease, which begins anew with `renew`.
    fn lease_time(
        &self,
        id: LeaseId,
        renew: bool,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<LeaseTime, ReadError>>;
    /// Changes whenever the local store may have a new revision.
    fn subscribe_applied(&self) -> watch::Receiver<u64>;
    /// Changes the local state as a flipped bit would. Only for fault injection. May wait for the disk: call it on a
    /// blocking thread.
    fn flip_state(&self) -> Result<(), ReadError>;
    /// Time that writes spend in each stage. Recording never blocks.
    fn stages(&self) -> &Stages;
    fn store_stats(&self) -> StoreStats;
    fn disk_wait(&self) -> DiskWait;
    /// Cheap enough for each request.
    fn standing(&self) -> Arc<SplitBrainStatus>;
    fn integrity(&self) -> IntegrityStatus;
    /// Cheap enough for each request.
    fn cluster_version(&self) -> u32;
}
