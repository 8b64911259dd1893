//! The state of a fake node, and what a test does with it.

use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::future::ready;
use futures::FutureExt;
use tokio::sync::{watch, Semaphore};
use vaultdb_actors::replica::AdminFuture;
use vaultdb_actors::{Committed, JoinRequest, Leader, Leadership, LogId, Stages};
use vaultdb_kv::histogram::IO_BOUNDS_US;
use vaultdb_kv::users::{UserChange, UserOutcome};
use vaultdb_kv::{
    unix_ms, version, ApplyResult, Command, Freshness, Histogram, Key, LeaseId, MemberAddr, NodeId,
    ReadError, Tokens,
};
use vaultdb_storage::{Cleanup, Op, StateMachine, StoreOptions};

use super::behavior::{Behavior, Reaction, SentBatch};

pub struct FakeNode {
    pub(super) this: Weak<Self>,
    pub(super) behavior: Mutex<Behavior>,
    pub(super) leadership: watch::Sender<Arc<Leadership>>,
    pub(super) failed: watch::Sender<Option<String>>,
    pub leaderless: watch::Sender<Duration>,
    /// Its keepalives wait.
    pub held_lease: watch::Sender<Option<LeaseId>>,
    pub store: StateMachine,
    pub(super) data: Mutex<Data>,
    pub(super) applied_index: watch::Sender<u64>,
    pub(super) applied: AtomicU64,
    pub batches: Mutex<Vec<SentBatch>>,
    /// Each batch takes a permit before it is committed or refused.
    pub batch_permits: Semaphore,
    /// Requests for a leader's confirmation of reads. Each takes a permit before it is answered.
    pub read_requests: AtomicUsize,
    pub read_permits: Semaphore,
    /// What these reads asked for, with the time until their deadline.
    pub reads: Mutex<Vec<(Freshness, Duration)>>,
    /// Each read that waits for a revision holds a clone.
    pub(super) waiting: Arc<()>,
    pub open_views: AtomicUsize,
    /// Pages of listings that were begun.
    pub pages: AtomicUsize,
    pub joins: Mutex<Vec<JoinRequest>>,
    pub handovers: AtomicUsize,
    pub keepalives: AtomicUsize,
    pub fsyncs: Arc<Histogram>,
    pub(super) stages: Stages,
    pub(super) proposer: Mutex<Weak<()>>,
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
        let begin = Op::Command(Command::RaiseVersion { to: version::PEER_MIN }.into());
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

    pub(super) fn behavior(&self) -> Behavior {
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

    pub(super) fn address(&self) -> MemberAddr {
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
        let timed = Command::Timed { unix_ms: self.behavior().clock_ms.unwrap_or_else(unix_ms), command };
        let applied = self.store.apply(&[(log_id, Op::Command(timed.into()))]).unwrap().remove(0);
        drop(data);
        self.applied_index.send_replace(log_id.index);
        Committed { log_id, applied }
    }

    /// Discards the history before the current revision, and removes it at once.
    pub fn compact(&self) {
        let revision = self.store.revision();
        self.commit(Command::Compact { revision });
        self.store.history().unwrap().clean(revision, Cleanup::Always).unwrap();
    }

    pub fn change_users(&self, change: UserChange) -> UserOutcome {
        match self.commit(Command::ChangeUsers(change.into())).applied.result {
            ApplyResult::Users(outcome) => outcome,
            other => unreachable!("{other:?}"),
        }
    }

    /// Lets the node know only these tokens until a read has been confirmed, as if it had not applied the later changes.
    pub fn lag_tokens(&self, known: Tokens) {
        self.data.lock().unwrap().lagging_tokens = Some(Arc::new(known));
    }

    pub(super) fn admin_result<T: Send + 'static>(&self, result: T) -> AdminFuture<T> {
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

    pub(super) fn check_store(&self) -> Result<(), ReadError> {
        match self.behavior().store_fails {
            true => Err(ReadError::Store { reason: "bad block".into() }),
            false => Ok(()),
        }
    }
}

#[derive(Default)]
pub(super) struct Data {
    pub(super) last_index: u64,
    /// The node answers with these tokens instead of those in its store.
    pub(super) lagging_tokens: Option<Arc<Tokens>>,
}
