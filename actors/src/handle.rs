//! The handle through which the HTTP port, the etcd port and other parts of the node reach the actors.
//!
//! Every call ends by its deadline. Invariant: a write is reported as "not applied" only if its own state proves that
//! (see [`crate::replication_dispatcher::write`]), however the actor that held it ended.

use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::{Handler, MailboxError, Message};
use tokio::sync::oneshot;
use tokio::time::{timeout, timeout_at};
use vaultdb_consensus::api::{Committed, JoinReply, JoinRequest, Leadership, MemberOrder, MemberReply};
use vaultdb_consensus::Consensus;
use vaultdb_kv::credentials::RecentCredentials;
use vaultdb_kv::{
    version, ActiveFault, AdminError, ApplyResult, Author, ClusterSecret, Command, ConditionalWrite,
    Consistency, Freshness, Key, NodeMode, Note, Page, PageRequest, Principal, ReadError, Refusal, Revision,
    Value, Write, WriteError,
};
use vaultdb_storage::{CommitStatus, LogId, Lookup};

use crate::events::EventRing;
use crate::fairness::cost::{self, KEY_COST};
use crate::fairness::Flow;
use crate::fault_injection::{self, FaultError, FaultRequest};
use crate::health_monitor::GetHealth;
use crate::node_state::NodeState;
use crate::raft_node::{Administer, GetStatus, ReadIndex};
use crate::registry::Registry;
use crate::replica::{Ack, AdminFuture, Replica};
use crate::replication_dispatcher::write::PendingWrite;
use crate::replication_dispatcher::write_batcher::WriteBatcher;
use crate::replication_dispatcher::GetReplicationStatus;
use crate::runtime::mailbox::{Mailbox, NoActor};
use crate::source::barrier::Barrier;
use crate::status::{HealthReport, NodeStatus};
use crate::store::listings::{Listing, Listings};
use crate::store::{
    read_answer, read_memory, AwaitReadBarrier, ReadAnswer, ReadKey, Scan, ScanFrom, StoreActor,
};
use crate::watchers::Watchers;

/// A read whose actor has failed is repeated only once, because the read itself may be the cause of the failure.
const READ_ATTEMPTS_MAX: u32 = 2;
/// How long after its deadline a read still waits for the actor's response, which explains the failure better than a timeout.
const RESPONSE_GRACE: Duration = Duration::from_millis(30);
/// The longest wait for one actor's contribution to the node's status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(100);

/// Gives access to the node from one worker thread.
///
/// A future can be dropped at any time, for example when the client disconnects. A write that was not sent yet is then
/// never applied. A read that failed can always be repeated.
#[derive(Clone)]
pub struct WorkerHandle {
    state: Arc<NodeState>,
    registry: Arc<Registry>,
    store: Mailbox<StoreActor>,
    writes: Rc<WriteBatcher>,
    pub(crate) watchers: Arc<Watchers>,
    author: Option<Author>,
    note: Option<Note>,
}

impl WorkerHandle {
    /// Creates the handle. This must run on the worker's thread, where it starts the tasks of the write batcher.
    pub(crate) fn new(registry: Arc<Registry>, store: Mailbox<StoreActor>, watchers: Arc<Watchers>) -> Self {
        let state = registry.state.clone();
        let writes = WriteBatcher::start(registry.dispatcher.clone(), state.clone());
        Self { state, registry, store, writes, watchers, author: None, note: None }
    }

    /// Returns a handle whose writes take effect only if this client has the right to them when they are applied.
    pub fn acting_for(&self, principal: &Principal, certificate: impl FnOnce() -> Option<Arc<str>>) -> Self {
        Self { author: Some(Author::of(principal, certificate, self.mode())), ..self.clone() }
    }

    /// Attaches a note to the writes of keys. The cluster must have the version [`version::ATTRIBUTION`].
    pub fn set_note(&mut self, note: Note) {
        self.note = Some(note);
    }

    /// Returns a handle for cleaning up after a client. Its writes also succeed if the client has lost its rights.
    pub(crate) fn acting_for_node(&self) -> Self {
        Self { author: self.admitted_author(), ..self.clone() }
    }

    /// Returns the same author, marked as already admitted, for a write that the state machine must not refuse.
    fn admitted_author(&self) -> Option<Author> {
        self.author.as_ref()?.name(&self.state.replica()?.tokens()).map(Author::Admitted)
    }

    /// Returns whether the state machine checks the author's rights when it applies the writes of this handle.
    pub fn checks_rights(&self) -> bool {
        self.author.as_ref().is_some_and(Author::is_checked)
    }

    /// Returns the cluster version, as far as this node has applied the log.
    pub fn cluster_version(&self) -> u32 {
        self.state.replica().map_or(version::UNSET, |replica| replica.cluster_version())
    }

    pub fn mode(&self) -> NodeMode {
        self.state.options.mode
    }

    pub(crate) fn state(&self) -> &NodeState {
        &self.state
    }

    /// Returns the node's state. Unlike the handle, the state can be sent to another thread.
    pub(crate) fn shared_state(&self) -> Arc<NodeState> {
        self.state.clone()
    }

    pub(crate) fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Replicates one command. Returns once it is committed, and applied on the leader. A follower may apply it a moment later.
    ///
    /// # Errors
    /// [`WriteError`] says whether the command may still be applied.
    pub async fn submit(&self, command: Command, deadline: Instant) -> Result<Committed, WriteError> {
        let command = match command {
            // The state machine never refuses a plain `Set`, which may have been acknowledged before it is applied. So a write that a quota
            // may refuse becomes a conditional write without conditions.
            Command::Set { pairs } if self.may_have_quota(&pairs) => Command::ConditionalWrite(
                ConditionalWrite::new(Write::Set { pairs }, Vec::new(), None).into(),
            ),
            other => other,
        };
        let command = command.by(self.author.clone());
        let committed = self.write(command, Ack::Majority, deadline).await?;
        // Serializable reads on the etcd port wait for this revision: see `await_own_writes`.
        self.state.acknowledged.record(committed.log_id.term, committed.applied.revision);
        match committed.applied.result {
            ApplyResult::Refused(Refusal::Denied) => Err(WriteError::Denied),
            ApplyResult::OverQuota(exceeded) => Err(WriteError::OverQuota(exceeded)),
            ApplyResult::ResponseDiscarded => Err(WriteError::response_discarded()),
            _ => Ok(committed),
        }
    }

    /// Like [`WorkerHandle::submit`], but returns the position of the command in the log once it is durable on the leader.
    ///
    /// The command can still be lost, which [`WorkerHandle::commit_status`] reveals. Nothing may refuse it after the response, so only the
    /// port checks the client's rights. For the same reason, a write under a quota waits for the majority.
    ///
    /// # Errors
    /// [`WriteError`] says whether the command may still be applied.
    pub async fn accept(&self, command: Command, deadline: Instant) -> Result<LogId, WriteError> {
        let accepted = match &command {
            Command::Set { pairs } if self.may_have_quota(pairs) => {
                Box::pin(self.submit(command, deadline)).await
            }
            _ => self.write(command.by(self.admitted_author()), Ack::Leader, deadline).await,
        };
        accepted.map(|accepted| accepted.log_id)
    }

    async fn write(&self, command: Command, ack: Ack, deadline: Instant) -> Result<Committed, WriteError> {
        // Each key that the write touches adds to its cost in the dispatcher's fair queue.
        let keys = self.state.replica().map_or(1, |replica| cost::keys_of(&command, &**replica));
        self.writes
            .write(PendingWrite::touching(keys, command.with_note(self.note.as_ref()), ack, deadline))
            .await
    }

    /// Returns whether a quota may cover one of these keys.
    fn may_have_quota(&self, pairs: &[(Key, Value)]) -> bool {
        // Until the node has caught up, its settings may lack a quota that the cluster has long had.
        let has_caught_up = self.state.consensus().is_none_or(|consensus| consensus.has_caught_up());
        let settings = self.state.store().filter(|_| has_caught_up).map(|store| store.settings());
        settings.is_none_or(|settings| pairs.iter().any(|(key, _)| settings.quotas.covers(key.as_bytes())))
    }

    /// Reads one key, from a state that is as fresh as `freshness` demands.
    pub async fn read(
        &self,
        key: Key,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<ReadAnswer, ReadError> {
        let message = |reply| ReadKey { key: key.clone(), freshness, deadline, reply, flow: Flow::current() };
        let read = match self.read_without_message(&key, &freshness) {
            Some(result) => result?,
            None => {
                let _timer = self.state.time_read(freshness.consistency);
                self.ask_store(freshness, deadline, message).await?.into_result()?
            }
        };
        let value_bytes = read.found.as_ref().map_or(0, |stored| stored.value.len() as u64);
        Flow::current().count_cost(KEY_COST + value_bytes);
        Ok(read)
    }

    /// Like [`WorkerHandle::read_barrier`], but waits in the `StoreActor`, where the reads of this worker share one request to consensus.
    pub async fn shared_read_barrier(
        &self,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<(), ReadError> {
        if self.state.barrier().is_some_and(|barrier| barrier.is_fresh(&freshness)) {
            return Ok(());
        }
        let _timer = self.state.time_read(freshness.consistency);
        self.ask_store(freshness, deadline, |reply| AwaitReadBarrier { freshness, deadline, reply }).await
    }

    /// Sends a read to this worker's `StoreActor`, and waits for the response.
    async fn ask_store<M, T>(
        &self,
        freshness: Freshness,
        deadline: Instant,
        message: impl Fn(oneshot::Sender<Result<T, ReadError>>) -> M,
    ) -> Result<T, ReadError>
    where
        M: Message<Result = ()> + Send + Unpin + 'static,
        StoreActor: Handler<M>,
    {
        for _ in 0..READ_ATTEMPTS_MAX {
            let (reply, response) = oneshot::channel();
            let posted =
                self.registry.deliver(message(reply), deadline, |message| self.store.post(message)).await;
            let Some(()) = posted else { break };
            match timeout_at((deadline + RESPONSE_GRACE).into(), response).await {
                Ok(Ok(result)) => return result,
                // The actor has failed and dropped the message. The next attempt goes to its replacement.
                Ok(Err(_)) => {}
                Err(_) => return Err(self.timed_out(freshness)),
            }
        }
        Err(ReadError::Unavailable)
    }

    /// Returns the error for a read that got no response in time.
    ///
    /// The read may have shared its wait for the leader, or for the source of a standby, with reads that have a later deadline.
    fn timed_out(&self, freshness: Freshness) -> ReadError {
        match freshness.consistency {
            Consistency::Linearizable | Consistency::Lease => {
                self.state.barrier().and_then(Barrier::timed_out).unwrap_or(ReadError::NoLeader)
            }
            Consistency::Stale => ReadError::Overloaded,
        }
    }

    /// Serves a read that needs neither a read barrier nor the disk, which saves a message and a turn of the event loop.
    ///
    /// Returns `None` if the read must go to the `StoreActor`. That includes the time in which the actor is being restarted.
    fn read_without_message(
        &self,
        key: &Key,
        freshness: &Freshness,
    ) -> Option<Result<ReadAnswer, ReadError>> {
        let barrier = self.state.barrier().filter(|_| self.store.has_actor())?;
        if !barrier.is_fresh(freshness) {
            return None;
        }
        match read_memory(&*barrier.replica, key) {
            Ok((before, Lookup::Ready(found))) => Some(Ok(read_answer(before, found))),
            Ok((_, Lookup::NeedsDisk)) => None,
            Err(error) => Some(Err(error)),
        }
    }

    /// Reads one page of a listing. The listing it returns is used to read the next page.
    pub async fn scan(
        &self,
        from: ScanFrom,
        request: PageRequest,
        deadline: Instant,
    ) -> Result<(Listing, Page), ReadError> {
        let consistency = match &from {
            ScanFrom::Now(wanted) => wanted.consistency,
            // A later page comes from the view of the first one, so it waits for no leader.
            ScanFrom::Listing(_) => Consistency::Stale,
        };
        let _timer = self.state.time_read(consistency);
        let scan = Scan { from, request, deadline, flow: Flow::current() };
        for _ in 0..READ_ATTEMPTS_MAX {
            let Some(request) = self.registry.request(&self.store, scan.clone(), deadline).await else {
                break;
            };
            match timeout_at((deadline + RESPONSE_GRACE).into(), request).await {
                Ok(Ok(timed)) => return timed.into_result(),
                // The actor has failed. The next attempt goes to its replacement.
                Ok(Err(_)) => {}
                Err(_) => {
                    return Err(match scan.from {
                        ScanFrom::Now(freshness) if freshness.consistency != Consistency::Stale => {
                            self.timed_out(freshness)
                        }
                        ScanFrom::Now(_) | ScanFrom::Listing(_) => ReadError::TimedOut,
                    })
                }
            }
        }
        Err(ReadError::Unavailable)
    }

    /// Returns the listings of this node whose clients may ask for another page.
    pub fn listings(&self) -> &Listings {
        &self.state.listings
    }

    /// Returns whether a log entry was committed or lost, and the revision of the state that proves it.
    pub async fn commit_status(
        &self,
        entry: LogId,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<(CommitStatus, Revision), ReadError> {
        let revision = self.local_read_barrier(freshness, deadline).await?;
        let replica = self.state.replica().ok_or(ReadError::Unavailable)?;
        Ok((replica.commit_status(entry), revision))
    }

    /// Waits until the local keys are as fresh as `freshness` demands, and returns their revision. A standby may have to ask its source.
    pub async fn read_barrier(&self, freshness: Freshness, deadline: Instant) -> Result<Revision, ReadError> {
        self.local_read_barrier(freshness, deadline).await?;
        let barrier = self.state.barrier().ok_or(ReadError::Unavailable)?;
        barrier.wait_for_source(&freshness, deadline).await?;
        Ok(barrier.replica.store().revision())
    }

    /// Returns the tokens, users and roles of the local store for a backup, and the cluster secret. In etcd mode there is no secret.
    ///
    /// Returns `None` in a cluster without security.
    pub fn saved_credentials(&self) -> Option<(RecentCredentials, Option<ClusterSecret>)> {
        let secret = match &self.state.options.cluster_secrets {
            Some(secrets) => Some(secrets.current().clone()),
            None if self.state.options.mode.is_etcd() => None,
            None => return None,
        };
        Some((self.state.store()?.history_without_waiting().ok()?.credentials(), secret))
    }

    /// Like [`WorkerHandle::read_barrier`], but never asks the source of a standby. Tokens, members, probes and backups use it, because
    /// they must work without the source.
    pub async fn local_read_barrier(
        &self,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Revision, ReadError> {
        let replica = self.state.replica().ok_or(ReadError::Unavailable)?;
        if !replica.is_fresh(&freshness) {
            let _timer = self.state.time_read(freshness.consistency);
            let message = ReadIndex { freshness, deadline };
            let request = self.registry.request(&self.registry.raft, message, deadline).await;
            let request = request.ok_or(ReadError::Unavailable)?;
            match timeout_at((deadline + RESPONSE_GRACE).into(), request).await {
                Ok(Ok(result)) => result?,
                Ok(Err(_)) => return Err(ReadError::Unavailable),
                Err(_) => return Err(ReadError::NoLeader),
            }
        }
        Ok(replica.store().revision())
    }

    /// Adds a node to the cluster. The request can be repeated safely.
    pub async fn join(&self, request: JoinRequest, deadline: Instant) -> Result<JoinReply, AdminError> {
        self.administer(move |replica| replica.join(request, deadline), deadline).await
    }

    /// Transfers leadership to the named member, or to one that consensus chooses. Returns the new leader's name.
    pub async fn transfer_leader(&self, to: Option<String>, deadline: Instant) -> Result<String, AdminError> {
        self.administer(move |replica| replica.transfer_leader(to, deadline), deadline).await
    }

    /// Removes or promotes a member.
    pub async fn change_member(
        &self,
        order: MemberOrder,
        deadline: Instant,
    ) -> Result<MemberReply, AdminError> {
        self.administer(move |replica| replica.change_member(order, deadline), deadline).await
    }

    async fn administer<T: Send + 'static>(
        &self,
        request: impl FnOnce(&dyn Replica) -> AdminFuture<T> + Send + Unpin + 'static,
        deadline: Instant,
    ) -> Result<T, AdminError> {
        let message = Administer { request, deadline };
        let request = self.registry.request(&self.registry.raft, message, deadline).await;
        match timeout_at(deadline.into(), request.ok_or(AdminError::Unavailable)?).await {
            Ok(Ok(result)) => result,
            // In both of these cases, the request may have been carried out.
            Ok(Err(_)) => Err(AdminError::Unknown { reason: "the raft node actor failed".into() }),
            Err(_) => Err(AdminError::Unknown { reason: "timed out".into() }),
        }
    }

    /// Returns the leader that this node knows, which is none until consensus has started. The call is cheap.
    pub fn leadership(&self) -> Arc<Leadership> {
        self.state.replica().map(|replica| replica.leadership()).unwrap_or_default()
    }

    /// Returns whether this node has the data that the cluster had when the node joined.
    pub fn has_initial_data(&self) -> bool {
        let replica = self.state.replica();
        replica.is_some_and(|replica| replica.consensus().is_none_or(Consensus::has_applied_own_join))
    }

    /// Returns the revision of the local store, which is 0 until consensus has started. The call is cheap.
    pub fn revision(&self) -> Revision {
        self.state.store().map_or(0, |store| store.revision())
    }

    /// Returns the Raft term of the last entry that this node has applied.
    pub fn applied_term(&self) -> u64 {
        self.state.store().map_or(0, |store| store.applied_term())
    }

    /// Returns the Raft term of a write that this node has acknowledged and that the state at `revision` contains, or 0. A follower
    /// acknowledges a write before it applies it.
    pub fn acknowledged_term(&self, revision: Revision) -> u64 {
        self.state.acknowledged.term_at(revision)
    }

    /// Returns the address at which the named member serves etcd clients, as far as this node knows.
    pub fn etcd_address(&self, name: &str) -> Option<String> {
        self.state.store()?.etcd_address(name)
    }

    /// Returns the status of this node and its view of the cluster. This needs no quorum, and returns even if actors hang.
    pub async fn status(&self) -> NodeStatus {
        let state = &self.state;
        let registry = &self.registry;
        let (cluster, replication, health) = futures::join!(
            response_in_time(registry.raft.send(GetStatus)),
            response_in_time(registry.dispatcher.send(GetReplicationStatus)),
            self.health(),
        );
        let replica = state.replica();
        NodeStatus {
            node: state.info.clone(),
            uptime_ms: state.uptime_ms(),
            cluster: cluster.or_else(|| replica.map(|replica| replica.status())),
            store: replica.map(|replica| replica.store_stats()).unwrap_or_default(),
            replication,
            replication_totals: registry.counters.totals(),
            write_times: replica.map(|replica| replica.stages().snapshot()),
            integrity: replica.map(|replica| replica.integrity()),
            health,
            disk: state.options.disk_budget.measured(),
            quota_bytes: state.options.space.as_ref().and_then(|space| space.settings.quota_bytes),
            memory: state.options.memory,
            leases_max: state.options.leases_max(),
            follow: state.follow_status(),
            backup: state
                .options
                .backup
                .status_with(self.revision(), self.saved_credentials().unzip().0.as_ref()),
            settings: state.settings().into(),
        }
    }

    pub(crate) async fn health(&self) -> HealthReport {
        match response_in_time(self.registry.health.send(GetHealth)).await {
            Some(report) => Arc::unwrap_or_clone(report),
            None => self.state.health_report(),
        }
    }

    /// Returns the latest events of this node.
    pub fn events(&self) -> &EventRing {
        &self.state.events
    }

    pub fn streamed_listings_max(&self) -> usize {
        self.state.options.shares.streamed_listings
    }

    pub fn may_inject_faults(&self) -> bool {
        self.state.options.fault_injection
    }

    /// Injects a fault. Returns the fault if it lasts and can be cleared.
    pub async fn inject_fault(&self, request: FaultRequest) -> Result<Option<ActiveFault>, FaultError> {
        fault_injection::inject(&self.state, &self.registry.supervisor, request).await
    }

    /// Returns the faults that can be cleared, oldest first.
    pub fn active_faults(&self) -> Vec<ActiveFault> {
        self.state.options.faults.active()
    }

    /// Clears the fault with this id, or all faults if there is no id. Returns how many were cleared.
    pub fn clear_faults(&self, id: Option<u64>) -> usize {
        self.state.faults.clear(&self.state.events, id)
    }
}

/// Returns an actor's response, or `None` if the actor is missing or takes longer than [`STATUS_TIMEOUT`].
async fn response_in_time<T, M>(
    request: Result<impl Future<Output = Result<T, MailboxError>>, NoActor<M>>,
) -> Option<T> {
    timeout(STATUS_TIMEOUT, request.ok()?).await.ok()?.ok()
}
