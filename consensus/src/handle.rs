//! The public handle to a node's consensus.

use std::future::Future;
use std::sync::atomic::Ordering;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use vaultdb_kv::{AdminError, Command, Freshness, LeaseId, LeaseTime, NodeId, ReadError};
use vaultdb_storage::{LogId, StateMachine};

use crate::api::{
    Alarms, ClusterStatus, Committed, IntegrityStatus, JoinReply, JoinRequest, Leadership, MemberOrder,
    MemberReply, ProposeError,
};
use crate::leadership::transfer::{leave, move_leader};
use crate::log_entry::SharedCommand;
use crate::member_reports::{self, ReportRequest};
use crate::membership::change::change_member;
use crate::membership::join::join;
use crate::membership::reachability::awaits_calls;
use crate::peer_status::exchange::health_of;
use crate::raft_service::Running;
use crate::repair::corruption_watch::mark_corruption;
use crate::split_brain::status::SplitBrainStatus;
use crate::start::{self, ConsensusConfig, RaftThread};
use crate::status::cluster_status;
use crate::stores::StartError;
use crate::tasks::spawn_blocking;
use crate::transport::message::{KeepAliveRequest, Request, Response};
use crate::write::forward::forward;
use crate::write::propose::submitted;
use crate::write_latency::Stages;

const TRANSFER_MS_MAX: u64 = 2_000;

/// A running node. The handle is cheap to clone, and works on any thread that has a tokio runtime.
#[derive(Clone)]
pub struct Consensus {
    pub(crate) running: Arc<Running>,
    thread: Arc<RaftThread>,
}

impl Consensus {
    /// Opens the stores, starts the consensus thread, and blocks until the node takes part.
    ///
    /// # Errors
    /// See [`StartError`]. Nothing keeps running after an error.
    pub fn start(config: ConsensusConfig) -> Result<Consensus, StartError> {
        let (running, thread) = start::start(config)?;
        Ok(Consensus { running, thread: Arc::new(thread) })
    }

    /// Returns what this node knows about the leader. This is cheap enough for each request.
    pub fn leadership(&self) -> Arc<Leadership> {
        self.running.context.leadership()
    }

    pub fn subscribe_leadership(&self) -> watch::Receiver<Arc<Leadership>> {
        self.running.context.leadership.subscribe()
    }

    /// Reports how long this node has looked for a leader with a majority, or zero while it has one. A pause of the process does not count.
    pub fn leaderless(&self) -> watch::Receiver<Duration> {
        self.running.context.leaderless.subscribe()
    }

    /// Proposes a batch on this node, which must be the leader. Returns one response per command, in order, by the deadline. `since` is the
    /// time at which the batch was submitted, for the metrics.
    pub async fn propose(
        &self,
        batch: Vec<Arc<Command>>,
        since: Instant,
        deadline: Instant,
    ) -> Vec<Result<Committed, ProposeError>> {
        let count = batch.len();
        let running = self.running.clone();
        let commands = submitted(batch.into_iter().map(SharedCommand::new), since).collect();
        // The responses arrive one by one. They are collected on the consensus runtime, so that the caller's thread is woken only once.
        let proposed =
            self.running.context.runtime.spawn(async move { running.propose(commands, deadline).await });
        proposed.await.unwrap_or_else(|_| {
            vec![Err(ProposeError::Unknown { reason: "the consensus thread ended".into() }); count]
        })
    }

    /// Sends a batch to the leader. Returns one response per command, in order, by the deadline.
    pub async fn forward(
        &self,
        to: NodeId,
        batch: Vec<Arc<Command>>,
        deadline: Instant,
    ) -> Vec<Result<Committed, ProposeError>> {
        let request = |commands, deadline_ms| Request::Propose { commands, deadline_ms };
        forward(&self.running.context, to, batch, deadline, request, |response| match response {
            Response::Propose(results) => Ok(results),
            other => Err(other),
        })
        .await
    }

    /// Like [`Consensus::propose`], but responds to each command once it is durable in this node's log. The command may still be lost.
    pub async fn accept(
        &self,
        batch: Vec<Arc<Command>>,
        deadline: Instant,
    ) -> Vec<Result<LogId, ProposeError>> {
        self.running.accept(batch.into_iter().map(SharedCommand::new).collect(), deadline).await
    }

    /// Sends a batch to the leader, which handles it as in [`Consensus::accept`].
    pub async fn forward_accept(
        &self,
        to: NodeId,
        batch: Vec<Arc<Command>>,
        deadline: Instant,
    ) -> Vec<Result<LogId, ProposeError>> {
        let request = |commands, deadline_ms| Request::Accept { commands, deadline_ms };
        forward(&self.running.context, to, batch, deadline, request, |response| match response {
            Response::Accept(results) => Ok(results),
            other => Err(other),
        })
        .await
    }

    /// Reports the index of the last applied entry. It changes once the effect of an entry or a snapshot is readable.
    pub fn subscribe_applied(&self) -> watch::Receiver<u64> {
        self.running.context.applied.clone()
    }

    /// Returns whether the local store may be read without waiting. This is cheap enough for each read.
    pub fn is_fresh(&self, wanted: &Freshness) -> bool {
        self.running.reads.is_fresh(wanted)
    }

    /// Returns once the local store is as fresh as wanted.
    ///
    /// # Errors
    /// [`ReadError::NoLeader`] when no confirmed leader was found in time, [`ReadError::TooStale`] for a read with bounded
    /// staleness, [`ReadError::Behind`] when the local store did not catch up, [`ReadError::Overloaded`],
    /// [`ReadError::Unavailable`].
    pub async fn read_barrier(&self, wanted: &Freshness, deadline: Instant) -> Result<(), ReadError> {
        self.running.reads.wait(wanted, deadline).await
    }

    /// Asks the leader for the remaining time of a lease, which starts anew if `renew` is set. This writes no log entry.
    ///
    /// # Errors
    /// [`ReadError::Refused`] if the lease has ended, [`ReadError::NoLeader`], [`ReadError::Overloaded`].
    pub async fn lease_time(
        &self,
        id: LeaseId,
        renew: bool,
        deadline: Instant,
    ) -> Result<LeaseTime, ReadError> {
        self.running.keep_alives.ask(KeepAliveRequest { id, renew }, deadline).await
    }

    /// Adds a node as a learner, which becomes a voter once it has caught up. The call is idempotent and works on any node.
    ///
    /// # Errors
    /// [`AdminError::Conflict`] when a reachable member has that name; otherwise see [`AdminError`].
    pub async fn join(&self, request: JoinRequest, deadline: Instant) -> Result<JoinReply, AdminError> {
        let running = self.running.clone();
        self.on_runtime(async move { join(&running.changes, request, deadline).await }).await
    }

    /// Moves leadership to the named voter, or to the best one, and returns the new leader's name. The call works on any node.
    pub async fn transfer_leader(&self, to: Option<String>, deadline: Instant) -> Result<String, AdminError> {
        let running = self.running.clone();
        self.on_runtime(async move { move_leader(&running.context, to, deadline).await }).await
    }

    /// Changes or removes a member. The call works on any node. It is idempotent, except that a member that is already removed is unknown.
    ///
    /// # Errors
    /// [`AdminError::NoSuchMember`], [`AdminError::WouldLoseQuorum`]; otherwise see [`AdminError`].
    pub async fn change_member(
        &self,
        order: MemberOrder,
        deadline: Instant,
    ) -> Result<MemberReply, AdminError> {
        let running = self.running.clone();
        self.on_runtime(async move { change_member(&running.changes, order, deadline).await }).await
    }

    /// Runs a change on a task of its own, so that a caller that goes away cannot stop it half-way.
    async fn on_runtime<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, AdminError>> + Send + 'static,
    ) -> Result<T, AdminError> {
        self.running.context.runtime.spawn(work).await.map_err(|_| AdminError::Unavailable)?
    }

    pub fn runs(&self) -> bool {
        self.running.context.is_running()
    }

    /// Resolves once this node may no longer take part.
    pub async fn dismissed(&self) -> crate::context::ShutdownReason {
        let mut dismissed = self.running.context.dismissed.subscribe();
        match dismissed.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone()) {
            Some(reason) => reason,
            None => std::future::pending().await,
        }
    }

    /// Resolves with the reason once consensus has stopped for good.
    pub async fn failed(&self) -> String {
        let mut fatal = self.running.context.fatal.subscribe();
        let reason = fatal.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        reason.unwrap_or_else(|| "consensus stopped".into())
    }

    /// Returns the condition of this node's data. This reads only memory.
    pub fn integrity(&self) -> IntegrityStatus {
        self.running.integrity.status(&self.running.context.store)
    }

    /// Asks the other members for their alarms. Members that do not respond are left out.
    pub async fn alarms_of_peers(&self) -> Vec<(NodeId, Alarms)> {
        let context = &self.running.context;
        let peers =
            context.membership().nodes().map(|(id, _)| *id).filter(|id| *id != context.me.id).collect();
        health_of(context, peers).await.into_iter().map(|(id, health)| (id, health.alarms)).collect()
    }

    /// Asks a member for a report.
    ///
    /// # Errors
    /// The error says why the member has sent no report.
    pub async fn report_of(&self, member: NodeId, query: String) -> Result<Bytes, String> {
        member_reports::report_of(&self.running.context, member, query).await
    }

    pub async fn next_report_request(&self) -> ReportRequest {
        self.running.report_requests.next().await
    }

    /// Returns the status of the cluster as this node sees it. This reads only memory.
    pub fn status(&self) -> ClusterStatus {
        let Running { context, transfers, agreement, .. } = &*self.running;
        cluster_status(context, transfers, agreement)
    }

    /// Returns whether this node has noticed a split brain. This is cheap enough for each request.
    pub fn standing(&self) -> Arc<SplitBrainStatus> {
        self.running.standing.current()
    }

    /// Resolves once this node has given way to another cluster.
    pub async fn withdrawn(&self) {
        self.running.standing.withdrawn().await;
    }

    /// Returns whether this node has saved the addresses that it needs after damage. A failed attempt counts, so that a node with a full
    /// disk still serves reads.
    pub fn has_saved_members(&self) -> bool {
        self.running.context.has_saved_members.load(Ordering::Relaxed)
    }

    /// Resolves once this node is to stop, [give up its cluster](crate::bootstrap::abandon_cluster), and start again.
    pub async fn starts_over(&self) {
        self.running.standing.starts_over.notified().await;
    }

    /// Returns whether a member must still reach this node before it is ready. This reads only memory.
    pub fn awaits_calls(&self) -> bool {
        awaits_calls(&self.running.context)
    }

    /// Returns whether the store has had all committed entries at any time since the start. The call is cheap once that is true.
    pub fn has_caught_up(&self) -> bool {
        let Running { context, has_caught_up, .. } = &*self.running;
        let is_current = || {
            let committed = context.raft.metrics().borrow_watched().cluster_committed;
            committed.is_some_and(|committed| *context.applied.borrow() >= committed.index())
        };
        if !has_caught_up.load(Relaxed) && is_current() {
            has_caught_up.store(true, Relaxed);
        }
        has_caught_up.load(Relaxed)
    }

    /// Returns whether the store has applied the entry that made this node a member, and so everything that was committed before it. This
    /// includes all that the node had served before it lost its disk, because it has returned with a new id.
    pub fn has_applied_own_join(&self) -> bool {
        let context = &self.running.context;
        context.applied_membership().is_ok_and(|membership| membership.get_node(&context.me.id).is_some())
    }

    pub fn stages(&self) -> &Stages {
        &self.running.stages
    }

    /// Returns how long the log has made nothing durable although something is pending. This reads only memory.
    pub fn log_standstill(&self) -> Duration {
        self.running.context.log_progress.standstill()
    }

    pub fn store(&self) -> Arc<StateMachine> {
        self.running.context.store.clone()
    }

    /// Marks the data on disk if they were found corrupt, so that the next start does not use them. It gives up after two seconds. The
    /// process must await this before it exits by itself.
    pub async fn mark_corruption(&self) {
        mark_corruption(&self.running.context.store, self.running.data_dir.as_deref()).await;
    }

    /// Transfers leadership, stops openraft and flushes the store. The call is idempotent.
    pub async fn shutdown(&self) {
        let context = &self.running.context;
        leave(context, Instant::now() + Duration::from_millis(TRANSFER_MS_MAX)).await;
        if let Err(e) = context.raft.shutdown().await {
            log::warn!("cannot stop consensus: {e}");
        }
        let store = context.store.clone();
        match spawn_blocking(move || store.flush()).await {
            Ok(Ok(())) => {}
            Ok(Err(e)) => log::warn!("cannot flush the store: {e}"),
            Err(e) => log::warn!("cannot flush the store: {e}"),
        }
        self.thread.stop.send_replace(true);
        let thread = self.thread.handle.lock().take();
        if let Some(thread) = thread {
            // The result is ignored, because a panic of that thread was reported when it happened.
            let _ = spawn_blocking(move || thread.join()).await;
        }
    }
}
