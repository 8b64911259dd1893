//! The mailboxes of all actors, and the delivery of messages to actors that are being restarted.

use std::sync::atomic::AtomicU32;
use std::sync::Arc;
use std::time::Instant;

use actix::dev::{Request, ToEnvelope};
use actix::{Actor, Handler, Message};
use tokio::time::sleep;

use crate::follow_actor::FollowActor;
use crate::health_monitor::HealthMonitor;
use crate::node_state::NodeState;
use crate::raft_node::RaftNodeActor;
use crate::replication_dispatcher::counters::Counters;
use crate::replication_dispatcher::write_batcher::RESTART_POLL;
use crate::replication_dispatcher::ReplicationDispatcher;
use crate::runtime::component::ComponentId;
use crate::runtime::mailbox::{Mailbox, NoActor};
use crate::supervisor::Supervisor;
use crate::watchers::WatchTotals;

pub(crate) struct Registry {
    pub state: Arc<NodeState>,
    pub supervisor: Mailbox<Supervisor>,
    pub raft: Mailbox<RaftNodeActor>,
    pub dispatcher: Mailbox<ReplicationDispatcher>,
    pub health: Mailbox<HealthMonitor>,
    /// Has no actor on a node without a connector.
    pub follow: Mailbox<FollowActor>,
    pub counters: Arc<Counters>,
    pub watch_totals: Arc<WatchTotals>,
    /// Number of web workers that have started. Each has its own actors, with a number that is not used again.
    pub workers: AtomicU32,
}

impl Registry {
    pub fn new(state: Arc<NodeState>) -> Self {
        let registry = Self {
            watch_totals: Arc::new(WatchTotals::new(&state.options)),
            state,
            supervisor: Mailbox::new(ComponentId::Supervisor),
            raft: Mailbox::new(ComponentId::Raft),
            dispatcher: Mailbox::new(ComponentId::Dispatcher),
            health: Mailbox::new(ComponentId::Health),
            follow: Mailbox::new(ComponentId::Follow),
            counters: Arc::default(),
            workers: AtomicU32::new(0),
        };
        registry.state.add_actor(registry.supervisor.clone());
        registry.state.add_actor(registry.raft.clone());
        registry.state.add_actor(registry.dispatcher.clone());
        registry.state.add_actor(registry.health.clone());
        if registry.state.options.source_connector.is_some() {
            registry.state.add_actor(registry.follow.clone());
        }
        registry
    }

    /// Like [`Registry::deliver`]; the request resolves with the actor's answer.
    pub async fn request<A, M>(
        &self,
        actor: &Mailbox<A>,
        message: M,
        deadline: Instant,
    ) -> Option<Request<A, M>>
    where
        M: Message + Send + Unpin + 'static,
        M::Result: Send,
        A: Actor + Handler<M>,
        A::Context: ToEnvelope<A, M>,
    {
        self.deliver(message, deadline, |message| actor.send(message)).await
    }

    /// Delivers the message, waiting while the actor is being restarted. `None` if it was not delivered.
    pub async fn deliver<M, T>(
        &self,
        mut message: M,
        deadline: Instant,
        send: impl Fn(M) -> Result<T, NoActor<M>>,
    ) -> Option<T> {
        loop {
            match send(message) {
                Ok(sent) => return Some(sent),
                Err(NoActor(undelivered)) => message = undelivered,
            }
            if !self.state.is_serving() || Instant::now() >= deadline {
                return None;
            }
            sleep(RESTART_POLL).await;
        }
    }
}
