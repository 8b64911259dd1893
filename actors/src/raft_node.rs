//! The actor through which requests reach consensus. It holds no Raft state, so a restart loses nothing.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Instant;

use actix::{Actor, Context, Handler, Message, MessageResult, Response};
use vaultdb_consensus::api::{ClusterStatus, ProposeError};
use vaultdb_kv::{AdminError, Freshness, ReadError};

use crate::replica::{AdminFuture, Batch, Outcomes, Replica};
use crate::runtime::lifecycle::{impl_supervised, ExitNotice};
use crate::runtime::while_awaited::WhileAwaited;

/// Replicates a batch on this node as leader.
#[derive(Debug, Message)]
#[rtype(result = "Outcomes")]
pub(crate) struct Propose {
    pub batch: Batch,
    pub delivered: Delivered,
}

/// Whether a proposal was handed to consensus. If the actor fails before that, the batch is certainly in no log.
#[derive(Debug, Clone, Default)]
pub(crate) struct Delivered(Arc<AtomicBool>);

impl Delivered {
    fn set(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub fn get(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// Waits until the local store is as fresh as wanted.
#[derive(Debug, Message)]
#[rtype(result = "Result<(), ReadError>")]
pub(crate) struct ReadIndex {
    pub freshness: Freshness,
    pub deadline: Instant,
}

/// Changes the members or the leader.
pub(crate) struct Administer<F> {
    pub request: F,
    pub deadline: Instant,
}

impl<T: 'static, F: FnOnce(&dyn Replica) -> AdminFuture<T>> Message for Administer<F> {
    type Result = Result<T, AdminError>;
}

#[derive(Debug, Message)]
#[rtype(result = "ClusterStatus")]
pub(crate) struct GetStatus;

pub(crate) struct RaftNodeActor {
    replica: Arc<dyn Replica>,
    _exit_notice: ExitNotice,
}

impl RaftNodeActor {
    pub fn new(replica: Arc<dyn Replica>, exit_notice: ExitNotice) -> Self {
        Self { replica, _exit_notice: exit_notice }
    }
}

impl Actor for RaftNodeActor {
    type Context = Context<Self>;
}

impl_supervised!(RaftNodeActor);

// `Response::fut` runs each request in a task of its own, so that a slow quorum does not block the mailbox.

impl Handler<Propose> for RaftNodeActor {
    type Result = Response<Outcomes>;

    fn handle(&mut self, msg: Propose, _: &mut Context<Self>) -> Self::Result {
        let Propose { batch, delivered } = msg;
        if Instant::now() >= batch.deadline {
            return Response::reply(vec![Err(ProposeError::NotLeader); batch.commands.len()]);
        }
        delivered.set();
        Response::fut(self.replica.replicate(batch))
    }
}

impl Handler<ReadIndex> for RaftNodeActor {
    type Result = WhileAwaited<Result<(), ReadError>>;

    fn handle(&mut self, msg: ReadIndex, _: &mut Context<Self>) -> Self::Result {
        WhileAwaited(self.replica.read_barrier(msg.freshness, msg.deadline))
    }
}

impl<T: 'static, F: FnOnce(&dyn Replica) -> AdminFuture<T>> Handler<Administer<F>> for RaftNodeActor {
    type Result = Response<Result<T, AdminError>>;

    fn handle(&mut self, msg: Administer<F>, _: &mut Context<Self>) -> Self::Result {
        if Instant::now() >= msg.deadline {
            // The request has expired in the mailbox, so its caller no longer waits.
            return Response::reply(Err(AdminError::NoLeader));
        }
        Response::fut((msg.request)(&*self.replica))
    }
}

impl Handler<GetStatus> for RaftNodeActor {
    type Result = MessageResult<GetStatus>;

    fn handle(&mut self, _: GetStatus, _: &mut Context<Self>) -> Self::Result {
        MessageResult(self.replica.status())
    }
}
