//! Implements [`Replica`] for running consensus and its store.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::FutureExt;
use tokio::sync::watch;
use vaultdb_consensus::api::{
    ClusterStatus, Committed, JoinReply, JoinRequest, Leadership, MemberOrder, MemberReply, ProposeError,
};
use vaultdb_consensus::write_latency::Stages;
use vaultdb_consensus::{Consensus, IntegrityStatus, SplitBrainStatus};
use vaultdb_kv::{
    Applied, ApplyResult, BlobId, Freshness, Key, Lease, LeaseId, LeaseTime, Page, PageRequest, ReadError,
    Revision, Tokens, Value, Versioned,
};
use vaultdb_storage::{
    CommitStatus, LogId, Lookup, ReadFailure, StateMachine, StorageError, StoreStats, View as StoreView,
};

use super::interface::{Ack, AdminFuture, Batch, DiskWait, Outcomes, Replica, View};

pub(crate) struct ConsensusReplica {
    consensus: Consensus,
    store: Arc<StateMachine>,
}

impl ConsensusReplica {
    pub fn new(consensus: Consensus) -> Self {
        let store = consensus.store();
        Self { consensus, store }
    }
}

fn store_error(error: StorageError) -> ReadError {
    ReadFailure::from(error).into()
}

/// Converts the outcome of a write that is durable on the leader but not applied yet. Only its log id is known.
fn accepted(outcome: Result<LogId, ProposeError>) -> Result<Committed, ProposeError> {
    let applied = Applied { revision: 0, result: ApplyResult::None };
    outcome.map(|log_id| Committed { log_id, applied })
}

impl View for StoreView {
    fn revision(&self) -> Revision {
        StoreView::revision(self)
    }

    fn log_id(&self) -> Option<LogId> {
        StoreView::log_id(self)
    }

    fn page(&self, request: &PageRequest) -> Result<Page, ReadError> {
        Ok(StoreView::page(self, request)?)
    }

    fn leases(&self, after: Option<LeaseId>, leases_max: usize) -> Result<Vec<Lease>, ReadError> {
        Ok(StoreView::leases(self, after, leases_max)?)
    }

    fn blobs(&self, ids: &[BlobId]) -> Result<Vec<Value>, ReadError> {
        Ok(StoreView::blobs(self, ids)?)
    }
}

impl Replica for ConsensusReplica {
    fn store(&self) -> &StateMachine {
        &self.store
    }

    fn consensus(&self) -> Option<&Consensus> {
        Some(&self.consensus)
    }

    fn leadership(&self) -> Arc<Leadership> {
        self.consensus.leadership()
    }

    fn subscribe_leadership(&self) -> watch::Receiver<Arc<Leadership>> {
        self.consensus.subscribe_leadership()
    }

    fn leaderless(&self) -> watch::Receiver<Duration> {
        self.consensus.leaderless()
    }

    fn replicate(&self, batch: Batch) -> BoxFuture<'static, Outcomes> {
        let consensus = self.consensus.clone();
        let Batch { commands, ack, leader, since, deadline } = batch;
        // `leader` is `None` if this node leads. Otherwise the batch is forwarded.
        match (ack, leader) {
            (Ack::Majority, None) => {
                async move { consensus.propose(commands, since, deadline).await }.boxed()
            }
            (Ack::Majority, Some(leader)) => {
                async move { consensus.forward(leader, commands, deadline).await }.boxed()
            }
            (Ack::Leader, leader) => async move {
                let outcomes = match leader {
                    None => consensus.accept(commands, deadline).await,
                    Some(leader) => consensus.forward_accept(leader, commands, deadline).await,
                };
                outcomes.into_iter().map(accepted).collect()
            }
            .boxed(),
        }
    }

    fn commit_status(&self, entry: LogId) -> CommitStatus {
        self.store.commit_status(entry)
    }

    fn is_fresh(&self, wanted: &Freshness) -> bool {
        self.consensus.is_fresh(wanted)
    }

    fn read_barrier(
        &self,
        wanted: Freshness,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<(), ReadError>> {
        let consensus = self.consensus.clone();
        async move { consensus.read_barrier(&wanted, deadline).await }.boxed()
    }

    fn join(&self, request: JoinRequest, deadline: Instant) -> AdminFuture<JoinReply> {
        let consensus = self.consensus.clone();
        async move { consensus.join(request, deadline).await }.boxed()
    }

    fn transfer_leader(&self, to: Option<String>, deadline: Instant) -> AdminFuture<String> {
        let consensus = self.consensus.clone();
        async move { consensus.transfer_leader(to, deadline).await }.boxed()
    }

    fn change_member(&self, order: MemberOrder, deadline: Instant) -> AdminFuture<MemberReply> {
        let consensus = self.consensus.clone();
        async move { consensus.change_member(order, deadline).await }.boxed()
    }

    fn status(&self) -> ClusterStatus {
        self.consensus.status()
    }

    fn failed(&self) -> BoxFuture<'static, String> {
        let consensus = self.consensus.clone();
        async move { consensus.failed().await }.boxed()
    }

    fn tokens(&self) -> Arc<Tokens> {
        self.store.tokens()
    }

    fn try_get(&self, key: &Key) -> Result<Lookup, ReadError> {
        self.store.try_get(key).map_err(store_error)
    }

    fn get(&self, key: &Key) -> Result<Option<Versioned>, ReadError> {
        self.store.get(key).map_err(store_error)
    }

    fn view(&self, revision: Option<Revision>) -> Result<Box<dyn View>, ReadError> {
        Ok(Box::new(match revision {
            Some(revision) => self.store.view_at(revision)?,
            None => self.store.view().map_err(store_error)?,
        }))
    }

    fn lease_time(
        &self,
        id: LeaseId,
        renew: bool,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<LeaseTime, ReadError>> {
        let consensus = self.consensus.clone();
        async move { consensus.lease_time(id, renew, deadline).await }.boxed()
    }

    fn subscribe_applied(&self) -> watch::Receiver<u64> {
        self.consensus.subscribe_applied()
    }

    fn flip_state(&self) -> Result<(), ReadError> {
        self.store.flip_state().map_err(store_error)
    }

    fn stages(&self) -> &Stages {
        self.consensus.stages()
    }

    fn store_stats(&self) -> StoreStats {
        self.store.stats()
    }

    fn disk_wait(&self) -> DiskWait {
        DiskWait { log: self.consensus.log_standstill(), store: self.store.oldest_write_age() }
    }

    fn standing(&self) -> Arc<SplitBrainStatus> {
        self.consensus.standing()
    }

    fn integrity(&self) -> IntegrityStatus {
        self.consensus.integrity()
    }

    fn cluster_version(&self) -> u32 {
        self.store.cluster_version()
    }
}
