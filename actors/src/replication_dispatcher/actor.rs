//! The actor: takes the writes of all web workers, and passes them to the sender for their kind of acknowledgement.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, AsyncContext, Context, Handler, Message, MessageResult};
use tokio::time::sleep;
use vaultdb_consensus::tasks::spawn_local;

use vaultdb_consensus::api::Leadership;

use super::counters::Counters;
use super::queue::Queue;
use super::sender::{Sender, SenderStopped};
use super::write::QueuedWrite;
use crate::options::Options;
use crate::raft_node::RaftNodeActor;
use crate::replica::{Ack, Replica};
use crate::runtime::lifecycle::{impl_supervised, ExitNotice};
use crate::runtime::mailbox::Mailbox;
use crate::status::ReplicationStatus;

/// The writes that one web worker received in one turn of its event loop.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Submit(pub Vec<QueuedWrite>);

#[derive(Debug, Message)]
#[rtype(result = "ReplicationStatus")]
pub(crate) struct GetReplicationStatus;

#[derive(Debug, Message)]
#[rtype(result = "()")]
struct LeaderChanged;

pub(crate) struct ReplicationDispatcher {
    majority: Rc<Sender>,
    /// For writes that are answered before they are committed.
    early: Rc<Sender>,
    counters: Arc<Counters>,
    _exit_notice: ExitNotice,
}

impl ReplicationDispatcher {
    pub fn new(
        ctx: &Context<Self>,
        replica: &Arc<dyn Replica>,
        raft: &Mailbox<RaftNodeActor>,
        options: &Options,
        counters: Arc<Counters>,
        exit_notice: ExitNotice,
    ) -> Self {
        let sender = |ack| {
            let queue = Queue::new(ack, replica.clone(), options.clone(), counters.clone());
            Sender::new(queue, raft.clone(), ctx.address().downgrade().recipient())
        };
        let majority = sender(Ack::Majority);
        let early = sender(Ack::Leader);
        Self { majority, early, counters, _exit_notice: exit_notice }
    }
}

impl Drop for ReplicationDispatcher {
    fn drop(&mut self) {
        // Tasks with batches in flight own the queues, too, but nothing would send what waits there.
        self.majority.close();
        self.early.close();
    }
}

impl Actor for ReplicationDispatcher {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let address = ctx.address().downgrade();
        let mut leadership = self.majority.queue.replica.subscribe_leadership();
        // tokio spends two system calls on each timer that is due before all others of its thread. This one comes before the
        // deadlines of batches.
        let alive = address.clone();
        spawn_local(async move {
            while alive.upgrade().is_some() {
                sleep(Duration::from_secs(1)).await;
            }
        });
        let counters = self.counters.clone();
        // A change passes through a time without a leader, which does not count.
        let term_of_leader = |known: &Leadership| known.leader.as_ref().map(|leader| (known.term, leader.id));
        let mut counted = term_of_leader(&leadership.borrow());
        spawn_local(async move {
            while leadership.changed().await.is_ok() {
                let current = term_of_leader(&leadership.borrow());
                if current.is_some() && current != counted {
                    counted = current;
                    counters.count_leader_change();
                }
                let Some(address) = address.upgrade() else { return };
                address.do_send(LeaderChanged);
            }
        });
    }
}

impl_supervised!(ReplicationDispatcher);

impl Handler<Submit> for ReplicationDispatcher {
    type Result = ();

    fn handle(&mut self, msg: Submit, _: &mut Context<Self>) {
        let is_early = |queued: &QueuedWrite| queued.write.ack == Ack::Leader;
        let mut writes = msg.0;
        if writes.iter().any(is_early) {
            let (early, majority) = writes.into_iter().partition(is_early);
            self.early.queue.admit(early);
            self.early.start();
            writes = majority;
        }
        self.majority.queue.admit(writes);
        self.majority.start();
    }
}

impl Handler<LeaderChanged> for ReplicationDispatcher {
    type Result = ();

    fn handle(&mut self, _: LeaderChanged, _: &mut Context<Self>) {
        self.majority.leader_changed();
        self.early.leader_changed();
    }
}

impl Handler<SenderStopped> for ReplicationDispatcher {
    type Result = ();

    fn handle(&mut self, _: SenderStopped, _: &mut Context<Self>) {
        self.majority.start();
        self.early.start();
    }
}

impl Handler<GetReplicationStatus> for ReplicationDispatcher {
    type Result = MessageResult<GetReplicationStatus>;

    fn handle(&mut self, _: GetReplicationStatus, _: &mut Context<Self>) -> Self::Result {
        let majority = self.majority.queue.status();
        let early = self.early.queue.status();
        MessageResult(ReplicationStatus {
            pending: majority.pending + early.pending,
            pending_bytes: majority.pending_bytes + early.pending_bytes,
        })
    }
}
