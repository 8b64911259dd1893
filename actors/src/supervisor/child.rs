//! One supervised actor: how it is started, on which thread, and when it was restarted.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use actix::{Actor, ArbiterHandle, Context, Handler, Recipient};

use crate::runtime::component::{ComponentId, HealthState};
use crate::runtime::lifecycle::{ActorFault, Component, ComponentFailed, ExitNotice, Probe};
use crate::runtime::mailbox::{start_actor, Mailbox};

/// A thread that the supervisor owns and can replace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Thread {
    /// `RaftNodeActor` and `ReplicationDispatcher` share one, which saves a batch a change of threads.
    Writes,
    /// `HealthMonitor` has its own, so that it runs while any other actor hangs.
    Health,
    /// `FollowActor` decodes all that the source sends.
    Follow,
}

pub(crate) enum Place {
    Own(Thread),
    /// The arbiter of a web worker, which the supervisor cannot replace.
    Worker(ArbiterHandle),
}

type Start = Box<dyn Fn(&ArbiterHandle, ExitNotice) + Send>;

pub(crate) struct Child {
    pub component: Arc<dyn Component>,
    start: Start,
    pub place: Place,
    /// Restarts within the window, oldest first.
    pub recent_restarts: VecDeque<Instant>,
    pub restart_pending: bool,
}

impl Child {
    pub fn new<A>(
        mailbox: &Mailbox<A>,
        place: Place,
        create: impl Fn(&mut Context<A>, ExitNotice) -> A + Clone + Send + 'static,
    ) -> Self
    where
        A: Actor<Context = Context<A>> + Handler<Probe> + Handler<ActorFault>,
    {
        let component = Arc::new(mailbox.clone());
        let mailbox = mailbox.clone();
        let start: Start = Box::new(move |arbiter, exit_notice| {
            let create = create.clone();
            let state = mailbox.state.clone();
            mailbox.set(start_actor(state, arbiter, move |ctx| create(ctx, exit_notice)));
        });
        Self { component, start, place, recent_restarts: VecDeque::new(), restart_pending: false }
    }

    pub fn id(&self) -> ComponentId {
        self.component.state().id
    }

    pub fn is_on(&self, thread: Thread) -> bool {
        matches!(self.place, Place::Own(own) if own == thread)
    }

    /// Starts an actor in place of an earlier one.
    pub fn start(&mut self, arbiter: &ArbiterHandle, supervisor: Recipient<ComponentFailed>) {
        self.restart_pending = false;
        let state = self.component.state();
        let generation = state.next_generation();
        (self.start)(arbiter, ExitNotice { supervisor, component: state.id, generation });
        state.set_health(HealthState::healthy());
    }
}
