//! The service `Election`. An election is a lock, and its leader is the holder.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::stream::unfold;
use vaultdb_actors::locks::Lock;
use vaultdb_actors::{watch, Transacted, Watch, WatchEvent, WatchRequest};
use vaultdb_edge::Permit;
use vaultdb_kv::transaction::{Attach, Compare, Get, Operand, Operation, Relation, Txn};
use vaultdb_kv::{Key, KeySet, Need, Revision};

use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::outbox::Unsent;
use crate::proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use crate::services::kv::response::key_value;
use crate::services::{kv, lock};
use crate::stream;

pub(crate) async fn campaign(
    request: CampaignRequest,
    call: &mut Call,
    permit: Option<Permit>,
) -> Result<AnswerBody, Error> {
    let (leader, revision) = lock::acquire(request, call, permit).await?;
    Ok(call.reply(&CampaignResponse { header: call.worker.header(revision), leader: Some(leader) }))
}

pub(crate) async fn proclaim(request: ProclaimRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    let set = |key| Operation::Set {
        key,
        value: Some(request.value),
        lease: Attach::Unchanged,
        with_before: false,
    };
    let done = as_leader(call, request.leader, set).await?;
    done.answer.succeeded.then_some(()).ok_or(Error::NOT_ELECTED)?;
    Ok(call.reply(&ProclaimResponse { header: call.worker.header(done.revision) }))
}

pub(crate) async fn resign(request: ResignRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    let done = as_leader(call, request.leader, |key| Operation::delete(KeySet::One(key))).await?;
    Ok(call.reply(&ResignResponse { header: call.worker.header(done.revision) }))
}

/// Runs an operation on the key of a leader, if it still exists.
async fn as_leader(
    call: &mut Call,
    leader: Option<LeaderKey>,
    operation: impl FnOnce(Key) -> Operation,
) -> Result<Transacted, Error> {
    let LeaderKey { key, rev, .. } = leader.ok_or(Error::NO_LEADER_KEY)?;
    let key = Key::new(key)?;
    let exists =
        Compare { keys: KeySet::One(key.clone()), relation: Relation::Equal, operand: Operand::Created(rev) };
    kv::run(call, Txn { compare: vec![exists], ..operation(key).into() }, false).await
}

pub(crate) async fn leader(request: LeaderRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    let mut read = kv::run(call, Operation::Get(Lock::named(&request.name).holder()).into(), false).await?;
    let leader = read.last_found().items.pop().ok_or(Error::NOBODY_ELECTED)?;
    let header = call.worker.header(read.revision);
    Ok(call
        .reply_with(read.reservation, move || LeaderResponse { header, kv: Some(key_value(leader)) })
        .await)
}

pub(crate) async fn observe(request: LeaderRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    let lock = Lock::named(Key::new(request.name)?.as_bytes());
    call.authorize([Need::ReadRange(&lock.0)])?;
    call.caller.depend_on_reading(KeySet::Range(lock.0.clone()));
    let watch =
        watch(&call.worker.node, WatchRequest::new(KeySet::Range(lock.0.clone()), None), call.deadline)
            .await?;
    let observer =
        Observer { call: call.follow_up(), lock, watch, events: VecDeque::new(), seen: 0, leader: None };
    stream::answer(call, unfold(observer, async |mut observer| Some((observer.next().await, observer))))
}

/// Reports every leader and every value that it proclaims, in order.
struct Observer {
    call: Call,
    lock: Lock,
    watch: Watch,
    events: VecDeque<Arc<WatchEvent>>,
    /// The revision at which `leader` was read; 0 before the first read.
    seen: Revision,
    leader: Option<Key>,
}

impl Observer {
    async fn next(&mut self) -> Result<Unsent, Error> {
        loop {
            self.seen = if self.seen == 0 { self.watch.created_at() } else { self.next_change().await? };
            let mut call = self.call.follow_up();
            call.admit().await?;
            let get = Get { revision: Some(self.seen), ..self.lock.holder() };
            let mut read = kv::run(&mut call, Operation::Get(get).into(), true).await?;
            let leader = read.last_found().items.pop();
            self.leader = leader.as_ref().map(|(key, _)| key.clone());
            if leader.is_some() {
                return Ok(call
                    .streamed(&LeaderResponse {
                        header: call.worker.header(self.seen),
                        kv: leader.map(key_value),
                    })
                    .await);
            }
        }
    }

    /// The next revision that concerns the leader.
    async fn next_change(&mut self) -> Result<Revision, Error> {
        loop {
            while let Some(event) = self.events.pop_front() {
                if event.revision > self.seen
                    && self.leader.as_ref().is_none_or(|leader| *leader == event.key)
                {
                    return Ok(event.revision);
                }
            }
            self.events = self.watch.next().await?.into();
        }
    }
}
