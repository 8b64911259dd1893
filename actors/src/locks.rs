//! Locks and elections by etcd's recipe, for all front ends: each contender creates the key `name/lease`, and the oldest key holds
//! the lock. Its create revision is the fencing number.
//!
//! Invariant: a request that gives up never deletes a key that holds the lock. Another request may have acquired it with that key.

use std::future::{pending, Future};
use std::pin::pin;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::time::sleep;
use vaultdb_kv::transaction::{
    Attach, Compare, Detail, Get, OpAnswer, Operand, Operation, Relation, SortBy, Txn,
};
use vaultdb_kv::{
    BadInput, Key, KeyBounds, KeySet, LeaseChoice, LeaseId, Limits, ReadError, Refusal, Revision, TxnError,
    Value, WriteError,
};

use crate::edge::Permit;
use crate::handle::WorkerHandle;
use crate::leases;
use crate::transactions::{transact, Transacted, TxnOptions};
use crate::watch::watch;
use crate::watchers::WatchRequest;

/// Keepalives per TTL for the new lease of a request that waits.
const KEEPALIVES_PER_TTL: u32 = 3;

/// The keys of all contenders of a lock.
#[derive(Debug, Clone)]
pub struct Lock(pub KeyBounds);

impl Lock {
    pub fn named(name: &[u8]) -> Self {
        Self(KeyBounds::prefix(&[name, b"/"].concat()))
    }

    pub fn key(&self, lease: LeaseId) -> Result<Key, BadInput> {
        Key::new([&self.0.lower, lease.to_string().as_bytes()].concat())
    }

    /// Reads the key that holds the lock, and counts all contenders.
    pub fn holder(&self) -> Get {
        Get { limit: Some(1), sort_by: SortBy::Created, ..Get::new(KeySet::Range(self.0.clone())) }
    }
}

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
    /// Its key was deleted while it waited, usually because its lease ended.
    Removed,
}

/// Waits for the lock until `give_up` resolves or this future is dropped. The caller checks that its client may write the keys of
/// the lock. A waiting request counts as two watchers instead of holding its permit.
pub async fn acquire(
    node: &WorkerHandle,
    request: LockRequest,
    (value, permit): (Value, Option<Permit>),
    give_up: impl Future<Output = ()> + 'static,
) -> Result<LockOutcome, TxnError> {
    let contender = Contender { node: node.clone(), key: request.lock.key(request.lease.id())?, request };
    let (mut caller, outcome) = oneshot::channel();
    // A task of its own can still leave the queue after the client has disconnected.
    actix_rt::spawn(async move {
        let ended = async {
            tokio::select! { () = give_up => {} () = caller.closed() => {} }
        };
        let outcome = contender.run(value, permit, ended).await;
        let is_acquired = matches!(outcome, Ok(LockOutcome::Acquired { .. }));
        let is_kept = caller.send(outcome).is_ok() && is_acquired;
        if let (LeaseChoice::New(terms), false) = (&contender.request.lease, is_kept) {
            // Otherwise it expires.
            drop(leases::revoke(&contender.node, terms.id, contender.deadline()).await);
        }
    });
    outcome.await.unwrap_or_else(|_| Err(WriteError::unknown("the request for the lock was aborted").into()))
}

struct Contender {
    node: WorkerHandle,
    request: LockRequest,
    key: Key,
}

impl Contender {
    async fn run(
        &self,
        value: Value,
        permit: Option<Permit>,
        give_up: impl Future<Output = ()>,
    ) -> Result<LockOutcome, TxnError> {
        let new_lease = if let LeaseChoice::New(terms) = &self.request.lease { Some(terms) } else { None };
        if let Some(terms) = new_lease {
            leases::grant(&self.node, terms.clone(), None, self.deadline()).await?;
        }
        let contend = async {
            let fence = self.enqueue(value).await?;
            drop(permit);
            match self.wait(fence, give_up).await {
                left @ (Ok(LockOutcome::GaveUp) | Err(_)) => self.leave(fence).await?.map_or(left, Ok),
                done => done,
            }
        };
        let outcome =
            tokio::select! { outcome = contend => outcome?, () = self.keep_alive() => LockOutcome::Removed };
        if let (Some(terms), LockOutcome::Acquired { .. }) = (new_lease, &outcome) {
            leases::keep_alive(&self.node, terms.id, self.deadline()).await.map_err(still_queued)?;
        }
        Ok(outcome)
    }

    /// Renews a new lease. Returns if it has ended.
    async fn keep_alive(&self) {
        let LeaseChoice::New(terms) = &self.request.lease else { return pending().await };
        loop {
            sleep(terms.ttl.duration() / KEEPALIVES_PER_TTL).await;
            if leases::keep_alive(&self.node, terms.id, self.deadline()).await
                == Err(Refusal::LeaseNotFound.into())
            {
                return;
            }
        }
    }

    /// A repeated request keeps its place. Returns the fencing number.
    async fn enqueue(&self, value: Value) -> Result<Revision, TxnError> {
        let (key, id) = (self.key.clone(), self.request.lease.id());
        let compare = vec![self.own(Operand::Lease(id.get())), self.own(Operand::Value(value.clone()))];
        let set = Operation::Set { key, value: Some(value), lease: Attach::To(Some(id)), with_before: false };
        let get = Operation::Get(Get { detail: Detail::KeysOnly, ..Get::new(self.own_key()) });
        let mut done =
            self.transact(Txn { compare, success: vec![get.clone()], failure: vec![set, get] }).await?;
        Ok(done.last_found().items.pop().expect("the transaction has found or set the key").1.created)
    }

    /// Watches only the contender before this one, so that a release wakes one request.
    async fn wait(
        &self,
        fence: Revision,
        give_up: impl Future<Output = ()>,
    ) -> Result<LockOutcome, TxnError> {
        let mut give_up = pin!(give_up);
        loop {
            let before = Get {
                descending: true,
                created_in: 0..=fence - 1,
                detail: Detail::KeysOnly,
                ..self.request.lock.holder()
            };
            let mut read = self.transact(self.while_queued(fence, Operation::Get(before))).await?;
            if !read.answer.succeeded {
                return Ok(LockOutcome::Removed);
            }
            let Some((before, _)) = read.last_found().items.pop() else {
                return Ok(LockOutcome::Acquired { key: self.key.clone(), fence, revision: read.revision });
            };
            tokio::select! {
                () = &mut give_up => return Ok(LockOutcome::GaveUp),
                deleted = self.deleted(before, read.revision) => deleted?,
                deleted = self.deleted(self.key.clone(), read.revision) => deleted?,
            }
        }
    }

    /// Also returns if the history no longer tells.
    async fn deleted(&self, key: Key, after: Revision) -> Result<(), ReadError> {
        let request = WatchRequest { sets: false, ..WatchRequest::new(KeySet::One(key), Some(after + 1)) };
        match async { watch(&self.node, request, self.deadline()).await?.next().await }.await {
            Ok(_) | Err(ReadError::Refused(Refusal::Compacted { .. })) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Deletes the key, unless it holds the lock by now.
    async fn leave(&self, fence: Revision) -> Result<Option<LockOutcome>, TxnError> {
        let (keys, operand) =
            (KeySet::Range(self.request.lock.0.clone()), Operand::Created(fence.cast_signed() - 1));
        let is_oldest = vec![Compare { keys, relation: Relation::Greater, operand }];
        let delete =
            Txn { compare: is_oldest, success: Vec::new(), failure: vec![Operation::delete(self.own_key())] };
        let done =
            self.transact(self.while_queued(fence, Operation::Txn(delete))).await.map_err(still_queued)?;
        let holds = matches!(&done.answer.results[..], [(_, OpAnswer::Txn(nested))] if nested.succeeded);
        Ok(holds.then(|| LockOutcome::Acquired { key: self.key.clone(), fence, revision: done.revision }))
    }

    fn while_queued(&self, fence: Revision, operation: Operation) -> Txn {
        Txn { compare: vec![self.own(Operand::Created(fence.cast_signed()))], ..operation.into() }
    }

    fn own(&self, operand: Operand) -> Compare {
        Compare { keys: self.own_key(), relation: Relation::Equal, operand }
    }

    fn own_key(&self) -> KeySet {
        KeySet::One(self.key.clone())
    }

    async fn transact(&self, txn: Txn) -> Result<Transacted, TxnError> {
        let options = TxnOptions { limits: self.request.limits, ..TxnOptions::default() };
        Box::pin(transact(&self.node, txn, options, self.deadline())).await
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.request.step_timeout
    }
}

fn still_queued(cause: impl std::fmt::Display) -> WriteError {
    WriteError::unknown(format!("the request may hold the lock or wait for it until its lease ends: {cause}"))
}
