//! What the actors need of consensus and the store, as an object-safe trait, so that a test can replace a whole
//! cluster.
//!
//! Invariant: every future returned here ends by its deadline, and an outcome never claims more than is known.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::watch;
use vaultdb_consensus::api::{
    Alarms, ClusterStatus, Committed, JoinReply, JoinRequest, Leadership, MemberOrder, MemberReply,
    ProposeError,
};
use vaultdb_consensus::write_latency::Stages;
use vaultdb_consensus::{IntegrityStatus, ReportRequest, Standing};
use vaultdb_kv::follow::FollowState;
use vaultdb_kv::{
    AdminError, Command, Freshness, Key, LeaseId, LeaseTime, NodeId, Page, PageRequest, ReadError, Revision,
    Settings, Tokens, Versioned,
};
use vaultdb_storage::{EntryFate, History, LeasesGuard, LogId, Lookup, ReadFailure, StoreStats};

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
    fn leadership(&self) -> Arc<Leadership>;
    fn subscribe_leadership(&self) -> watch::Receiver<Arc<Leadership>>;
    /// For how long this node has looked for a leader with a majority; zero while it has one.
    fn leaderless(&self) -> watch::Receiver<Duration>;
    fn replicate(&self, batch: Batch) -> BoxFuture<'static, Outcomes>;
    /// Whether a log entry was committed or lost, as far as this node has applied the log.
    fn fate(&self, entry: LogId) -> EntryFate;
    /// Whether the local store can be read now.
    fn is_fresh(&self, wanted: &Freshness) -> bool;
    /// Waits until the local store is as fresh as wanted.
    fn freshen(&self, wanted: Freshness, deadline: Instant) -> BoxFuture<'static, Result<(), ReadError>>;
    fn join(&self, request: JoinRequest, deadline: Instant) -> AdminFuture<JoinReply>;
    /// Returns the new leader's name.
    fn transfer_leader(&self, to: Option<String>, deadline: Instant) -> AdminFuture<String>;
    fn change_member(&self, order: MemberOrder, deadline: Instant) -> AdminFuture<MemberReply>;
    fn status(&self) -> ClusterStatus;
    /// Resolves with the reason when consensus has stopped for good.
    fn failed(&self) -> BoxFuture<'static, String>;
    fn revision(&self) -> Revision;
    /// The access tokens of the local store. Cheap enough for each request.
    fn tokens(&self) -> Arc<Tokens>;
    /// Whether the cluster follows another one. Cheap enough for each read, and never older than [`Replica::revision`].
    fn follow(&self) -> Arc<FollowState>;
    /// Of the cluster. Never older than [`Replica::revision`].
    fn settings(&self) -> Arc<Settings>;
    fn try_get(&self, key: &Key) -> Result<Lookup, ReadError>;
    /// May read the disk: call it on a blocking thread.
    fn get(&self, key: &Key) -> Result<Option<Versioned>, ReadError>;
    /// The local store as it is now, with every write applied before the call, or as it was at a revision. May wait for the disk:
    /// call it on a blocking thread.
    fn view(&self, revision: Option<Revision>) -> Result<Box<dyn View>, ReadError>;
    /// With `may_wait`, call it on a blocking thread.
    fn history(&self, may_wait: bool) -> Result<History<'_>, ReadFailure>;
    fn leases(&self) -> LeasesGuard<'_>;
    /// Asks the leader for the time of a lease, which begins anew with `renew`.
    fn lease_time(
        &self,
        id: LeaseId,
        renew: bool,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<LeaseTime, ReadError>>;
    /// Changes whenever the local store may have a new revision.
    fn subscribe_applied(&self) -> watch::Receiver<u64>;
    /// Where the member with this name serves etcd clients.
    fn etcd_address(&self, name: &str) -> Option<String>;
    /// Writes everything to the storage engine's files and waits until no file changes any more: call it on a blocking
    /// thread.
    fn settle_store(&self) -> Result<(), ReadError> {
        Ok(())
    }
    /// Changes the local state as a flipped bit would. Only for fault injection. May wait for the disk: call it on a
    /// blocking thread.
    fn flip_state(&self) -> Result<(), ReadError> {
        Err(ReadError::Store { reason: "this node's state cannot be changed".into() })
    }
    /// Time that writes spend in each stage. Recording never blocks.
    fn stages(&self) -> &Stages;
    fn store_stats(&self) -> StoreStats;
    fn disk_wait(&self) -> DiskWait;
    fn integrity(&self) -> IntegrityStatus {
        IntegrityStatus::default()
    }
    /// Cheap enough for each request.
    fn cluster_version(&self) -> u32 {
        self.status().version
    }

    /// Of the other members that answer soon.
    fn alarms_of_peers(&self) -> BoxFuture<'_, Vec<(NodeId, Alarms)>> {
        Box::pin(async { Vec::new() })
    }

    /// Asks another member for its part of the dashboard.
    fn report_of(&self, member: NodeId, _query: String) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(async move { Err(format!("node {member} is unknown")) })
    }

    /// Waits until another member asks this one. It has no deadline.
    fn next_report_request(&self) -> BoxFuture<'_, ReportRequest> {
        Box::pin(std::future::pending())
    }

    /// Whether a member must still reach this node before it is ready.
    fn awaits_calls(&self) -> bool {
        false
    }
    /// Until then, its settings may lack what the cluster has long had. Cheap enough for each request.
    fn has_caught_up(&self) -> bool {
        true
    }
    /// Cheap enough for each request.
    fn standing(&self) -> Arc<Standing> {
        Arc::default()
    }
}
