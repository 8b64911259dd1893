//! How a fake node answers the actors.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{pending, ready, BoxFuture};
use futures::FutureExt;
use tokio::sync::watch;
use vaultdb_actors::replica::{AdminFuture, Batch, DiskWait, Outcomes, Replica, View};
use vaultdb_actors::tokens::TOKEN_TRUST;
use vaultdb_actors::{
    AgreementStatus, ClusterStatus, CommitStatus, Committed, IntegrityStatus, JoinReply, JoinRequest,
    Leadership, LogId, Lookup, Member, MemberOrder, MemberReply, MemberStatus, ProposeError, RaftState,
    Stages, StoreStats,
};
use vaultdb_consensus::{Consensus, SplitBrainStatus};
use vaultdb_kv::{
    AdminError, Applied, ApplyResult, BlobId, Consistency, Freshness, Key, Lease, LeaseId, LeaseTime,
    MemberRole, NodeId, Page, PageRequest, ReadError, Refusal, Revision, Tokens, Value, Versioned,
};
use vaultdb_storage::StateMachine;

use super::behavior::{Reaction, SentBatch};
use super::node::FakeNode;

thread_local! {
    /// Dropped when the thread ends.
    static THREAD: Arc<()> = Arc::default();
}

impl Replica for FakeNode {
    fn store(&self) -> &StateMachine {
        &self.store
    }

    fn consensus(&self) -> Option<&Consensus> {
        None
    }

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
                Reaction::CommitOnLeader => {
                    let applied = Applied { revision: this.store.revision() + 1, result: ApplyResult::Set };
                    let committed = Committed { log_id: LogId { term: 1, index: 1 }, applied };
                    return vec![Ok(committed); commands.len()];
                }
                Reaction::Refuse(error) => {
                    this.batch_permits.acquire().await.unwrap().forget();
                    error
                }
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

    fn commit_status(&self, entry: LogId) -> CommitStatus {
        match entry {
            LogId { index: 0, .. } => CommitStatus::Forgotten,
            LogId { term: 0, .. } => CommitStatus::Lost,
            LogId { index, .. } if index <= self.data.lock().unwrap().last_index => CommitStatus::Committed,
            LogId { .. } => CommitStatus::Pending,
        }
    }

    fn is_fresh(&self, wanted: &Freshness) -> bool {
        let of_tokens = Freshness { max_staleness: Some(TOKEN_TRUST), ..Consistency::Stale.into() };
        *wanted == Consistency::Stale.into() || (*wanted == of_tokens && self.behavior().trusts_tokens)
    }

    fn read_barrier(
        &self,
        wanted: Freshness,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<(), ReadError>> {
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
            this.data.lock().unwrap().lagging_tokens = None;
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
            traffic: None,
            member: member(id),
            role: MemberRole::Voter,
            reachable,
            lag_entries: Some(lag_entries),
            last_contact_ms: Some(last_contact_ms),
            stays_learner: false,
            site: None,
        };
        let peer = status(1, !behavior.peer_unreachable, behavior.peer_lag_entries, behavior.peer_silent_ms);
        let applied = self.applied.fetch_add(u64::from(behavior.applies), SeqCst);
        let committed = applied + behavior.apply_lag;
        ClusterStatus {
            cluster_id: "c".into(),
            version: self.store.applied().version,
            node: member(0),
            state: RaftState::Leader,
            leadership: self.leadership.borrow().as_ref().clone(),
            leads_alone: behavior.leads_without_quorum,
            is_cut_off: false,
            network_fault: None,
            leader_committed: 0,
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

    fn tokens(&self) -> Arc<Tokens> {
        self.data.lock().unwrap().lagging_tokens.clone().unwrap_or_else(|| self.store.tokens())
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

    /// Leases never expire.
    fn lease_time(
        &self,
        id: LeaseId,
        renew: bool,
        _: Instant,
    ) -> BoxFuture<'static, Result<LeaseTime, ReadError>> {
        self.keepalives.fetch_add(renew.into(), SeqCst);
        let ttl =
            self.store.leases().get(id).map(|lease| lease.terms.ttl).ok_or(Refusal::LeaseNotFound.into());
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

    fn stages(&self) -> &Stages {
        &self.stages
    }

    fn flip_state(&self) -> Result<(), ReadError> {
        self.check_store()
    }

    fn store_stats(&self) -> StoreStats {
        StoreStats { revision: self.store.revision(), ..self.behavior().store }
    }

    fn disk_wait(&self) -> DiskWait {
        self.behavior().disk_wait
    }

    fn cluster_version(&self) -> u32 {
        self.status().version
    }

    fn standing(&self) -> Arc<SplitBrainStatus> {
        Arc::default()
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

    fn leases(&self, after: Option<LeaseId>, leases_max: usize) -> Result<Vec<Lease>, ReadError> {
        Ok(self.view.leases(after, leases_max)?)
    }

    fn blobs(&self, ids: &[BlobId]) -> Result<Vec<Value>, ReadError> {
        Ok(self.view.blobs(ids)?)
    }
}
