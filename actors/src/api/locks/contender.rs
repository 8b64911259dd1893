//! One request in the queue of a lock.
//!
//! Requests with the same lease share a key, for example if a client repeats its request on another node. So each one *claims* the
//! key by writing it, and the revision of the key tells whose it is (ADR 25).
//!
//! Invariant: a request acquires the lock and deletes the key only under its own claim. It never deletes a key with which another
//! request has acquired the lock.

use std::cell::Cell;
use std::future::Future;
use std::pin::pin;
use std::time::{Duration, Instant};

use vaultdb_kv::transaction::{Attach, Compare, Detail, Get, OpAnswer, Operand, Operation, Relation, Txn};
use vaultdb_kv::{
    failpoint, BadInput, IdempotencyKey, Key, KeySet, LeaseChoice, LeaseId, Limits, ReadError, Refusal,
    Revision, TxnError, Value, WriteError,
};

use super::name::Lock;
use crate::api::transactions::{transact, Transacted, TxnOptions};
use crate::api::watch::watch;
use crate::handle::WorkerHandle;
use crate::watchers::WatchRequest;

pub struct LockRequest {
    pub lock: Lock,
    /// A new lease is renewed until the answer, and revoked unless the lock is acquired.
    pub lease: LeaseChoice,
    pub limits: Limits,
    /// For each read and write. The wait between them has its own limit.
    pub step_timeout: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LockOutcome {
    Acquired {
        key: Key,
        fence: Revision,
        revision: Revision,
    },
    /// The request has left the queue.
    GaveUp,
    /// The contender's key was deleted while it waited, usually because its lease ended.
    Removed,
}

#[derive(Clone, Copy)]
enum QueueState {
    Outside,
    /// The outcome of its first claim is unknown.
    Unknown,
    Queued(Claim),
}

#[derive(Clone, Copy)]
struct Claim {
    fence: Revision,
    /// Of the write.
    revision: Revision,
    /// Whether the key is known not to have held the lock before this claim.
    is_unused: bool,
}

pub(super) struct Contender {
    pub worker: WorkerHandle,
    /// The lease and the claims need the client's rights. Leaving the queue does not.
    pub of_client: WorkerHandle,
    pub request: LockRequest,
    key: Key,
    value: Value,
    /// Of the first claim.
    attempt: IdempotencyKey,
    queue_state: Cell<QueueState>,
}

impl Contender {
    pub fn new(worker: &WorkerHandle, request: LockRequest, value: Value) -> Result<Self, BadInput> {
        Ok(Self {
            key: request.lock.key(request.lease.id())?,
            attempt: IdempotencyKey::new(format!("lock-{}", LeaseId::random()))?,
            queue_state: Cell::new(QueueState::Outside),
            worker: worker.acting_for_node(),
            of_client: worker.clone(),
            request,
            value,
        })
    }

    /// A repeated request keeps its place. Calling this again returns the outcome of the first call.
    pub async fn enqueue(&self, worker: &WorkerHandle) -> Result<(), TxnError> {
        let set = self.set();
        let get = Operation::Get(self.get_own());
        let is_new = vec![self.own(Relation::Equal, Operand::Created(0))];
        let claim = Txn { compare: is_new, success: vec![set.clone()], failure: vec![set, get] };
        let mut done = self.transact_once(worker, claim).await.inspect_err(|error| {
            if matches!(
                error,
                TxnError::Write(WriteError::Unknown { .. }) | TxnError::ResultsUnavailable { .. }
            ) {
                self.queue_state.set(QueueState::Unknown);
            }
        })?;
        let fence = done.last_found().items.pop().map_or(done.revision, |(_, found)| found.created);
        self.queue_state.set(QueueState::Queued(Claim {
            fence,
            revision: done.revision,
            is_unused: done.answer.succeeded,
        }));
        Ok(())
    }

    /// Watches only the contender before this one, so that a release wakes one request.
    pub async fn wait(&self, give_up: impl Future<Output = ()>) -> Result<LockOutcome, TxnError> {
        let mut give_up = pin!(give_up);
        while let QueueState::Queued(claim @ Claim { fence, .. }) = self.queue_state.get() {
            let before = Get {
                descending: true,
                created_in: 0..=fence - 1,
                detail: Detail::KeysOnly,
                ..self.request.lock.holder()
            };
            let gets = [before, self.get_own()].map(Operation::Get);
            let mut read = self.transact(self.while_queued(fence, gets.into())).await?;
            let Some((_, own)) = read.last_found().items.pop() else { break };
            let Some((before, _)) = read.last_found().items.pop() else {
                if own.revision != claim.revision && !self.claim_again(fence).await? {
                    break;
                }
                return Ok(LockOutcome::Acquired { key: self.key.clone(), fence, revision: read.revision });
            };
            self.queue_state.set(QueueState::Queued(Claim { is_unused: true, ..claim }));
            tokio::select! {
                // A client that has left must not get the lock, even if it has become free at the same time.
                biased;
                () = &mut give_up => return Ok(LockOutcome::GaveUp),
                deleted = self.deleted(before, read.revision) => deleted?,
                deleted = self.deleted(self.key.clone(), read.revision) => deleted?,
            }
            if failpoint::is_on("lock-out-of-turn") {
                return Ok(LockOutcome::Acquired {
                    key: self.key.clone(),
                    fence,
                    revision: self.worker.revision(),
                });
            }
        }
        self.queue_state.set(QueueState::Outside);
        Ok(LockOutcome::Removed)
    }

    /// Takes the key back from a later request, which could otherwise still delete it. Returns whether it exists.
    async fn claim_again(&self, fence: Revision) -> Result<bool, TxnError> {
        let touch = Operation::Set {
            key: self.key.clone(),
            value: None,
            lease: Attach::Unchanged,
            with_before: false,
        };
        let done = self.transact_with(&self.of_client, self.while_queued(fence, vec![touch]), None).await?;
        self.queue_state.set(QueueState::Queued(Claim { fence, revision: done.revision, is_unused: false }));
        Ok(done.answer.succeeded)
    }

    /// Also returns if the history no longer tells.
    async fn deleted(&self, key: Key, after: Revision) -> Result<(), ReadError> {
        let request = WatchRequest { sets: false, ..WatchRequest::new(KeySet::One(key), Some(after + 1)) };
        match async { watch(&self.worker, request, self.deadline()).await?.next().await }.await {
            Ok(_) | Err(ReadError::Refused(Refusal::Compacted { .. })) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Deletes the key unless another request has claimed it. If the key holds the lock and another request may have used it, this
    /// one acquires the lock instead. Can be repeated after an error.
    pub async fn leave(&self) -> Result<Option<LockOutcome>, TxnError> {
        if matches!(self.queue_state.get(), QueueState::Unknown) {
            self.settle_first_claim().await?;
        }
        let QueueState::Queued(Claim { fence, revision, is_unused }) = self.queue_state.get() else {
            return Ok(None);
        };
        let mut delete = Txn::from(Operation::delete(self.own_key()));
        if !is_unused {
            let keys = KeySet::Range(self.request.lock.0.clone());
            let operand = Operand::Created(fence.cast_signed() - 1);
            let is_oldest = vec![Compare { keys, relation: Relation::Greater, operand }];
            delete = Txn { compare: is_oldest, success: Vec::new(), failure: delete.success };
        }
        let claimed = if failpoint::is_on("lock-cleanup-unconditional") {
            Operand::Created(fence.cast_signed())
        } else {
            Operand::Revision(revision.cast_signed())
        };
        let compare = vec![self.own(Relation::Equal, claimed)];
        let done = self.transact(Txn { compare, ..Operation::Txn(delete).into() }).await?;
        self.queue_state.set(QueueState::Outside);
        let holds =
            matches!(&done.answer.results[..], [(_, OpAnswer::Txn(nested))] if nested.results.is_empty());
        Ok(holds.then(|| LockOutcome::Acquired { key: self.key.clone(), fence, revision: done.revision }))
    }

    /// Of two writes with one idempotency key, only the first is applied. So either a write without effect rules the claim out for
    /// ever, or it is refused because the claim was applied.
    async fn settle_first_claim(&self) -> Result<(), TxnError> {
        let never = vec![self.own(Relation::Less, Operand::Created(0))];
        match self
            .transact_once(&self.worker, Txn { compare: never, ..Operation::delete(self.own_key()).into() })
            .await
        {
            Err(TxnError::IdempotencyKeyReused) => self.enqueue(&self.worker).await,
            ruled_out => ruled_out.map(|_| self.queue_state.set(QueueState::Outside)),
        }
    }

    fn set(&self) -> Operation {
        let value = Some(self.value.clone());
        let lease = Attach::To(Some(self.request.lease.id()));
        Operation::Set { key: self.key.clone(), value, lease, with_before: false }
    }

    fn get_own(&self) -> Get {
        Get { detail: Detail::KeysOnly, ..Get::new(self.own_key()) }
    }

    fn while_queued(&self, fence: Revision, success: Vec<Operation>) -> Txn {
        let compare = vec![self.own(Relation::Equal, Operand::Created(fence.cast_signed()))];
        Txn { compare, success, failure: Vec::new() }
    }

    fn own(&self, relation: Relation, operand: Operand) -> Compare {
        Compare { keys: self.own_key(), relation, operand }
    }

    fn own_key(&self) -> KeySet {
        KeySet::One(self.key.clone())
    }

    async fn transact(&self, txn: Txn) -> Result<Transacted, TxnError> {
        self.transact_with(&self.worker, txn, None).await
    }

    async fn transact_once(&self, worker: &WorkerHandle, txn: Txn) -> Result<Transacted, TxnError> {
        self.transact_with(worker, txn, Some(self.attempt.clone())).await
    }

    async fn transact_with(
        &self,
        worker: &WorkerHandle,
        txn: Txn,
        idempotency_key: Option<IdempotencyKey>,
    ) -> Result<Transacted, TxnError> {
        let limits = Limits { value_bytes_max: self.request.limits.value_bytes_max, ..Limits::default() };
        let options = TxnOptions { limits, idempotency_key, ..TxnOptions::default() };
        Box::pin(transact(worker, txn, options, self.deadline())).await
    }

    pub fn deadline(&self) -> Instant {
        Instant::now() + self.request.step_timeout
    }
}
