//! A node whose store is in memory, and which fails, hangs or loses its leader when a test says so.
//!
//! Uses nothing else of the test support, so that the tests of other crates can include it with `#[path]`.

#![allow(dead_code, clippy::unwrap_used)]

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use futures::future::{pending, ready, BoxFuture};
use futures::FutureExt;
use tokio::sync::{watch, Semaphore};
use vaultdb_actors::replica::{AdminFuture, Batch, DiskWait, Outcomes, Replica, View};
use vaultdb_actors::tokens::TOKEN_TRUST;
use vaultdb_actors::{
    AgreementStatus, ClusterStatus, Committed, Divergence, EntryFate, IntegrityStatus, JoinReply,
    JoinRequest, Leader, Leadership, LogId, Lookup, Member, MemberOrder, MemberReply, MemberStatus,
    ProposeError, RaftState, Stages, StoreStats,
};
use vaultdb_kv::histogram::IO_BOUNDS_US;
use vaultdb_kv::{
    unix_ms, version, AdminError, Applied, ApplyResult, Command, Consistency, Freshness, Histogram, Key,
    LeaseId, LeaseTime, MemberAddr, MemberRole, NodeId, Page, PageRequest, ReadError, Refusal, Revision,
    TokenOutcome, Tokens, Versioned,
};
use vaultdb_storage::{History, LeasesGuard, Op, ReadFailure, StateMachine, StoreOptions};

/// What happens to a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reaction {
    Commit,
    Refuse(ProposeError),
    /// Answered as unknown at the deadline.
    Hang,
    /// Committed, but answered as unknown.
    LoseAnswer,
}

/// A batch that reached consensus.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentBatch {
    /// The leader that it was forwarded to; `None` if it was proposed on this node.
    pub leader: Option<NodeId>,
    pub commands: usize,
}

/// Set by the test.
#[derive(Debug, Clone, Default)]
pub struct Behavior {
    /// By the leader that a batch is forwarded to; otherwise batches are committed.
    pub reactions: HashMap<Option<NodeId>, Reaction>,
    /// No key can be read from memory.
    pub needs_disk: bool,
    pub store_fails: bool,
    /// Reads that need the disk hang.
    pub store_hangs: bool,
    /// Pages of listings hang.
    pub pages_hang: bool,
    /// The leader does not confirm reads.
    pub reads_hang: bool,
    /// Known tokens are accepted without a question to the leader.
    pub trusts_tokens: bool,
    pub peer_unreachable: bool,
    pub peer_silent_ms: u64,
    pub peer_lag_entries: u64,
    pub leads_without_quorum: bool,
    /// Committed entries that are not applied.
    pub apply_lag: u64,
    /// An entry is applied between two calls of `status`.
    pub applies: bool,
    /// A peer takes over leadership when asked.
    pub peer_takes_over: bool,
    pub disk_wait: DiskWait,
    pub integrity: IntegrityStatus,
    pub diverged: Vec<Divergence>,
    /// Replaces the status that follows from the fields above.
    pub cluster: Option<ClusterStatus>,
    /// All but the revision.
    pub store: StoreStats,
    /// HTTP address of every member. Empty by default.
    pub http_address: String,
    /// The next reads that need the leader's confirmation fail with these errors.
    pub read_errors: VecDeque<ReadError>,
    /// The next changes of the membership or of the leader fail with these errors.
    pub admin_errors: VecDeque<AdminError>,
    /// Reading this key panics.
    pub panics_at: Option<Key>,
    /// The next question for the leader panics.
    pub leadership_panics: bool,
    /// The time of the next revisions, instead of the real one.
    pub clock_ms: Option<u64>,
}

pub struct FakeNode {
    this: Weak<Self>,
    behavior: Mutex<Behavior>,
    leadership: watch::Sender<Arc<Leadership>>,
    failed: watch::Sender<Option<String>>,
    pub leaderless: watch::Sender<Duration>,
    /// Its keepalives wait.
    pub held_lease: watch::Sender<Option<LeaseId>>,
    pub store: StateMachine,
    data: Mutex<Data>,
    applied_index: watch::Sender<u64>,
    applied: AtomicU64,
    pub batches: Mutex<Vec<SentBatch>>,
    /// Each batch takes a permit before it is committed.
    pub batch_permits: Semaphore,
    /// Requests for a leader's confirmation of reads. Each takes a permit before it is answered.
    pub read_requests: AtomicUsize,
    pub read_permits: Semaphore,
    /// What these reads asked for, with the time until their deadline.
    pub reads: Mutex<Vec<(Freshness, Duration)>>,
    /// Each read that waits for a revision holds a clone.
    waiting: Arc<()>,
    pub open_views: AtomicUsize,
    /// Pages of listings that were begun.
    pub pages: AtomicUsize,
    pub joins: Mutex<Vec<JoinRequest>>,
    pub handovers: AtomicUsize,
    pub keepalives: AtomicUsize,
    pub fsyncs: Arc<Histogram>,
    stages: Stages,
    proposer: Mutex<Weak<()>>,
}

thread_local! {
    /// Dropped when the thread ends.
    static THREAD: Arc<()> = Arc::default();
}

fn leader(id: NodeId) -> Leader {
    Leader { id, name: format!("node{id}"), addr: MemberAddr::default() }
}

impl FakeNode {
    /// This node has the id 0 and leads a cluster of two.
    pub fn leading() -> Arc<Self> {
        let leadership = Leadership { term: 1, leader: Some(leader(0)), is_local: true };
        let fsyncs = Arc::new(Histogram::new(IO_BOUNDS_US));
        let store = StateMachine::in_memory(StoreOptions::default());
        let begin = Op::Command(Command::RaiseVersion { to: version::HISTORY }.into());
        store.apply(&[(LogId { term: 1, index: 0 }, begin)]).unwrap();
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            behavior: Mutex::default(),
            leadership: watch::Sender::new(Arc::new(leadership)),
            failed: watch::Sender::new(None),
            leaderless: watch::Sender::default(),
            held_lease: watch::Sender::default(),
            store,
            data: Mutex::default(),
            applied_index: watch::Sender::new(0),
            applied: AtomicU64::new(1),
            batches: Mutex::default(),
            batch_permits: Semaphore::new(Semaphore::MAX_PERMITS),
            read_requests: AtomicUsize::new(0),
            read_permits: Semaphore::new(Semaphore::MAX_PERMITS),
            reads: Mutex::default(),
            waiting: Arc::default(),
            open_views: AtomicUsize::new(0),
            pages: AtomicUsize::new(0),
            joins: Mutex::default(),
            handovers: AtomicUsize::new(0),
            keepalives: AtomicUsize::new(0),
            fsyncs: fsyncs.clone(),
            stages: Stages::new(Some(fsyncs)),
            proposer: Mutex::default(),
        })
    }

    pub fn set(&self, change: impl FnOnce(&mut Behavior)) {
        change(&mut self.behavior.lock().unwrap());
    }

    fn behavior(&self) -> Behavior {
        self.behavior.lock().unwrap().clone()
    }

    /// Begins a term with this leader.
    pub fn lead(&self, id: Option<NodeId>) {
        let term = self.leadership.borrow().term + 1;
        let leader = |id| Leader { id, name: format!("node{id}"), addr: self.address() };
        let leadership = Leadership { term, leader: id.map(leader), is_local: id == Some(0) };
        self.leadership.send_replace(Arc::new(leadership));
    }

    /// Determines what happens to batches that are sent to this leader, or proposed on this node.
    pub fn react(&self, leader: Option<NodeId>, reaction: Reaction) {
        self.set(|behavior| drop(behavior.reactions.insert(leader, reaction)));
    }

    fn address(&self) -> MemberAddr {
        MemberAddr { http: self.behavior().http_address, ..MemberAddr::default() }
    }

    pub fn value(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.store.get(&Key::new(key.to_vec()).unwrap()).unwrap().map(|found| found.value.to_vec())
    }

    pub fn keys(&self) -> usize {
        self.store.stats().keys_estimate as usize
    }

    /// Applies a command as if a leader had committed it.
    pub fn commit(&self, command: impl Into<Arc<Command>>) -> Committed {
        let (command, mut data) = (command.into(), self.data.lock().unwrap());
        data.last_index += 1;
        let log_id = LogId { term: 1, index: data.last_index };
        let revision = self.store.revision();
        let applied = match &*command {
            Command::CreateToken { token, now_ms } => {
                Applied { revision, result: data.change_tokens(|tokens| tokens.create(token, *now_ms)) }
            }
            Command::RevokeToken { name } => {
                Applied { revision, result: data.change_tokens(|tokens| tokens.revoke(name)) }
            }
            _ => {
                let timed =
                    Command::Timed { unix_ms: self.behavior().clock_ms.unwrap_or_else(unix_ms), command };
                self.store.apply(&[(log_id, Op::Command(timed.into()))]).unwrap().remove(0)
            }
        };
        drop(data);
        self.applied_index.send_replace(log_id.index);
        Committed { log_id, applied }
    }

    /// Replaces the access tokens. The local store has only `known` until a read has been confirmed.
    pub fn set_tokens(&self, known: Tokens, tokens: Tokens) {
        let mut data = self.data.lock().unwrap();
        (data.known_tokens, data.tokens) = (Arc::new(known), Arc::new(tokens));
    }

    fn admin_result<T: Send + 'static>(&self, result: T) -> AdminFuture<T> {
        let error = self.behavior.lock().unwrap().admin_errors.pop_front();
        ready(error.map_or(Ok(result), Err)).boxed()
    }

    /// Holds all reads that need the leader's confirmation until the test adds permits.
    pub fn hold_reads(&self) {
        self.read_permits.forget_permits(Semaphore::MAX_PERMITS);
    }

    /// Reads that wait for a revision.
    pub fn waiting_reads(&self) -> usize {
        Arc::strong_count(&self.waiting) - 1
    }

    /// Holds all batches until the test adds permits.
    pub fn hold_batches(&self) {
        self.batch_permits.forget_permits(Semaphore::MAX_PERMITS);
    }

    /// Stops consensus for good.
    pub fn fail(&self, reason: &str) {
        self.failed.send_replace(Some(reason.into()));
    }

    pub fn batches_sent(&self) -> usize {
        self.batches.lock().unwrap().len()
    }

    pub fn commands_sent(&self) -> usize {
        self.batches.lock().unwrap().iter().map(|batch| batch.commands).sum()
    }

    /// Can be upgraded until the thread ends on which the last batch was proposed.
    pub fn proposer_thread(&self) -> Weak<()> {
        self.proposer.lock().unwrap().clone()
    }

    fn check_store(&self) -> Result<(), ReadError> {
        match self.behavior().store_fails {
            true => Err(ReadError::Store { reason: "bad block".into() }),
            false => Ok(()),
        }
    }
}

#[derive(Default)]
struct Data {
    last_index: u64,
    tokens: Arc<Tokens>,
    /// Those that the local store has.
    known_tokens: Arc<Tokens>,
}

impl Data {
    fn change_tokens(&mut self, change: impl FnOnce(&mut Tokens) -> TokenOutcome) -> ApplyResult {
        let outcome = change(Arc::make_mut(&mut self.tokens));
        self.known_tokens = self.tokens.clone();
        ApplyResult::Token(outcome)
    }
}

impl Replica for FakeNode {
    fn leadership(&self) -> Arc<Leadership> {
        let panics = std::mem::take(&mut self.behavior.lock().unwrap().leadership_panics);
        assert!(!panics, "a panic for the test");
        self.leadership.borrow().clone()
    }

    fn subscribe_leadership(&self) -> watch::Receiver<Arc<Leadership>> {
        self.leadership.subscribe()
    }

    fn leaderless(&self) -> watch::Receiver<Duration> {
        self.leaderless.subscribe()
    }

    fn replicate(&self, batch: Batch) -> BoxFuture<'static, Outcomes> {
        let Batch { commands, leader, deadline, .. } = batch;
        if leader.is_none() {
            *self.proposer.lock().unwrap() = THREAD.with(Arc::downgrade);
        }
        let reaction = self.behavior().reactions.remove(&leader).unwrap_or(Reaction::Commit);
        self.batches.lock().unwrap().push(SentBatch { leader, commands: commands.len() });
        let this = self.this.upgrade().unwrap();
        async move {
            let error = match reaction {
                Reaction::Commit => {
                    this.batch_permits.acquire().await.unwrap().forget();
                    let mut outcomes = Vec::new();
                    for command in commands {
                        outcomes.push(Ok(this.commit(command)));
                        // Unlike real consensus this runs on the thread of an actor, which must answer its probes.
                        if outcomes.len().is_multiple_of(32) {
                            tokio::task::yield_now().await;
                        }
                    }
                    return outcomes;
                }
                Reaction::Refuse(error) => error,
                Reaction::LoseAnswer => {
                    commands.iter().for_each(|command| drop(this.commit(command.clone())));
                    ProposeError::Unknown { reason: "connection lost".into() }
                }
                Reaction::Hang => {
                    tokio::time::sleep_until(deadline.into()).await;
                    ProposeError::Unknown { reason: "no quorum".into() }
                }
            };
            vec![Err(error); commands.len()]
        }
        .boxed()
    }

    fn fate(&self, entry: LogId) -> EntryFate {
        match entry {
            LogId { index: 0, .. } => EntryFate::Forgotten,
            LogId { term: 0, .. } => EntryFate::Lost,
            LogId { index, .. } if index <= self.data.lock().unwrap().last_index => EntryFate::Committed,
            LogId { .. } => EntryFate::Pending,
        }
    }

    fn is_fresh(&self, wanted: &Freshness) -> bool {
        let of_tokens = Freshness { max_staleness: Some(TOKEN_TRUST), ..Consistency::Stale.into() };
        *wanted == Consistency::Stale.into() || (*wanted == of_tokens && self.behavior().trusts_tokens)
    }

    fn freshen(&self, wanted: Freshness, deadline: Instant) -> BoxFuture<'static, Result<(), ReadError>> {
        self.read_requests.fetch_add(1, SeqCst);
        self.reads.lock().unwrap().push((wanted, deadline.saturating_duration_since(Instant::now())));
        if let Some(error) = self.behavior.lock().unwrap().read_errors.pop_front() {
            return ready(Err(error)).boxed();
        }
        let (this, hangs) = (self.this.upgrade().unwrap(), self.behavior().reads_hang);
        let waiting = wanted.min_revision.map(|_| self.waiting.clone());
        async move {
            let _waiting = waiting;
            if hangs {
                tokio::time::sleep_until(deadline.into()).await;
                return Err(ReadError::NoLeader);
            }
            this.read_permits.acquire().await.unwrap().forget();
            let mut data = this.data.lock().unwrap();
            data.known_tokens = data.tokens.clone();
            Ok(())
        }
        .boxed()
    }

    fn join(&self, request: JoinRequest, _: Instant) -> AdminFuture<JoinReply> {
        self.joins.lock().unwrap().push(request);
        self.admin_result(JoinReply { cluster_id: "c".into(), id: 2, revision: 9 })
    }

    fn transfer_leader(&self, to: Option<String>, _: Instant) -> AdminFuture<String> {
        self.handovers.fetch_add(1, SeqCst);
        match to {
            Some(name) => self.admin_result(name),
            None if self.behavior().peer_takes_over => {
                self.lead(Some(1));
                ready(Ok("node1".into())).boxed()
            }
            None => pending().boxed(),
        }
    }

    fn change_member(&self, order: MemberOrder, _: Instant) -> AdminFuture<MemberReply> {
        let (MemberOrder::Remove { name } | MemberOrder::Promote { name }) = order else {
            return ready(Err(AdminError::Unavailable)).boxed();
        };
        self.admin_result(MemberReply { changed: name != "voter", name, id: 7 })
    }

    fn status(&self) -> ClusterStatus {
        let behavior = self.behavior();
        if let Some(cluster) = behavior.cluster {
            return cluster;
        }
        let member = |id: NodeId| Member { id, name: format!("node{id}"), addr: self.address() };
        let status = |id, reachable, lag_entries, last_contact_ms| MemberStatus {
            member: member(id),
            role: MemberRole::Voter,
            reachable,
            lag_entries: Some(lag_entries),
            last_contact_ms: Some(last_contact_ms),
            stays_learner: false,
        };
        let peer = status(1, !behavior.peer_unreachable, behavior.peer_lag_entries, behavior.peer_silent_ms);
        let applied = self.applied.fetch_add(u64::from(behavior.applies), SeqCst);
        let committed = applied + behavior.apply_lag;
        ClusterStatus {
            cluster_id: "c".into(),
            version: version::LOCK_CLAIMS,
            node: member(0),
            state: RaftState::Leader,
            leadership: self.leadership.borrow().as_ref().clone(),
            leads_alone: behavior.leads_without_quorum,
            members: vec![status(0, true, 0, 0), peer],
            last_log: committed,
            committed,
            applied,
            snapshot: 0,
            purged: 0,
            transfers: Vec::new(),
            transfer_totals: Default::default(),
            agreement: AgreementStatus { diverged: behavior.diverged, ..Default::default() },
            fatal: None,
        }
    }

    fn failed(&self) -> BoxFuture<'static, String> {
        let mut failed = self.failed.subscribe();
        async move { failed.wait_for(Option::is_some).await.unwrap().clone().unwrap() }.boxed()
    }

    fn revision(&self) -> Revision {
        self.store.revision()
    }

    fn tokens(&self) -> Arc<Tokens> {
        self.data.lock().unwrap().known_tokens.clone()
    }

    fn try_get(&self, key: &Key) -> Result<Lookup, ReadError> {
        match self.behavior().needs_disk {
            true => Ok(Lookup::NeedsDisk),
            false => self.get(key).map(Lookup::Ready),
        }
    }

    fn get(&self, key: &Key) -> Result<Option<Versioned>, ReadError> {
        assert_ne!(self.behavior().panics_at.as_ref(), Some(key), "a panic for the test");
        while self.behavior().store_hangs {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.check_store()?;
        Ok(self.store.get(key).unwrap())
    }

    fn view(&self, revision: Option<Revision>) -> Result<Box<dyn View>, ReadError> {
        self.check_store()?;
        let view = revision
            .map_or_else(|| Ok(self.store.view().unwrap()), |revision| self.store.view_at(revision))?;
        self.open_views.fetch_add(1, SeqCst);
        Ok(Box::new(FakeView { node: self.this.upgrade().unwrap(), view }))
    }

    fn history(&self, may_wait: bool) -> Result<History<'_>, ReadFailure> {
        self.store.history(may_wait)
    }

    fn leases(&self) -> LeasesGuard<'_> {
        self.store.leases()
    }

    /// Leases never expire.
    fn lease_time(
        &self,
        id: LeaseId,
        renew: bool,
        _: Instant,
    ) -> BoxFuture<'static, Result<LeaseTime, ReadError>> {
        self.keepalives.fetch_add(renew.into(), SeqCst);
        let ttl = self.leases().get(id).map(|lease| lease.terms.ttl).ok_or(Refusal::LeaseNotFound.into());
        let mut held = self.held_lease.subscribe();
        async move {
            held.wait_for(|held| *held != Some(id)).await.unwrap();
            ttl.map(|ttl| LeaseTime { ttl, remaining: ttl.duration() })
        }
        .boxed()
    }

    fn subscribe_applied(&self) -> watch::Receiver<u64> {
        self.applied_index.subscribe()
    }

    fn etcd_address(&self, name: &str) -> Option<String> {
        self.store.etcd_address(name)
    }

    fn stages(&self) -> &Stages {
        &self.stages
    }

    fn flip_state(&self) -> Result<(), ReadError> {
        self.check_store()
    }

    fn store_stats(&self) -> StoreStats {
        StoreStats { revision: self.revision(), ..self.behavior().store }
    }

    fn disk_wait(&self) -> DiskWait {
        self.behavior().disk_wait
    }

    fn integrity(&self) -> IntegrityStatus {
        self.behavior().integrity
    }
}

struct FakeView {
    node: Arc<FakeNode>,
    view: vaultdb_storage::View,
}

impl Drop for FakeView {
    fn drop(&mut self) {
        self.node.open_views.fetch_sub(1, SeqCst);
    }
}

impl View for FakeView {
    fn revision(&self) -> Revision {
        self.view.revision()
    }

    fn log_id(&self) -> Option<LogId> {
        self.view.log_id()
    }

    fn page(&self, request: &PageRequest) -> Result<Page, ReadError> {
        self.node.pages.fetch_add(1, SeqCst);
        while self.node.behavior().pages_hang {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.node.check_store()?;
        Ok(self.view.page(request)?)
    }
}
