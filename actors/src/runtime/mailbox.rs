//! The address of an actor, which stays valid when the actor is restarted.
//!
//! `actix::Supervisor` does not survive a panic and would restart the same value. Here a failed actor is replaced by a
//! new one, whose address the supervisor stores in the mailbox. The lock must never be held across an await.

use std::sync::Arc;

use actix::dev::{Request, ToEnvelope};
use actix::{Actor, Addr, Context, Handler, Message};
use futures::future::LocalBoxFuture;
use futures::FutureExt;
use parking_lot::RwLock;

use crate::runtime::component::{ComponentId, ComponentState, HealthState};
use crate::runtime::lifecycle::{ActorFault, Component, Probe};

/// There is no live actor. The message was not delivered, and is returned.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NoActor<M>(pub M);

/// Clones share the address.
pub(crate) struct Mailbox<A: Actor> {
    addr: Arc<RwLock<Option<Addr<A>>>>,
    pub state: Arc<ComponentState>,
}

impl<A: Actor> Clone for Mailbox<A> {
    fn clone(&self) -> Self {
        Self { addr: self.addr.clone(), state: self.state.clone() }
    }
}

impl<A: Actor> Mailbox<A> {
    pub fn new(id: ComponentId) -> Self {
        let state = ComponentState::new(id, HealthState::starting());
        Self { addr: Arc::default(), state }
    }

    pub fn has_actor(&self) -> bool {
        self.addr.read().as_ref().is_some_and(Addr::connected)
    }

    pub fn set(&self, addr: Addr<A>) {
        *self.addr.write() = Some(addr);
    }

    /// Delivers the message at once; the request resolves with the answer.
    pub fn send<M>(&self, message: M) -> Result<Request<A, M>, NoActor<M>>
    where
        M: Message + Send + 'static,
        M::Result: Send,
        A: Handler<M>,
        A::Context: ToEnvelope<A, M>,
    {
        self.deliver(message, Addr::send)
    }

    /// Delivers the message at once, and ignores the answer.
    pub fn post<M>(&self, message: M) -> Result<(), NoActor<M>>
    where
        M: Message + Send + 'static,
        M::Result: Send,
        A: Handler<M>,
        A::Context: ToEnvelope<A, M>,
    {
        self.deliver(message, Addr::do_send)
    }

    fn deliver<M, T>(&self, message: M, deliver: impl FnOnce(&Addr<A>, M) -> T) -> Result<T, NoActor<M>> {
        match &*self.addr.read() {
            Some(addr) if addr.connected() => Ok(deliver(addr, message)),
            _ => Err(NoActor(message)),
        }
    }
}

impl<A> Component for Mailbox<A>
where
    A: Actor<Context = Context<A>> + Handler<Probe> + Handler<ActorFault>,
{
    fn state(&self) -> &Arc<ComponentState> {
        &self.state
    }

    fn probe(&self) -> Option<LocalBoxFuture<'static, bool>> {
        let answer = self.send(Probe).ok()?;
        Some(answer.map(|answer| answer.is_ok()).boxed_local())
    }

    fn inject(&self, fault: ActorFault) {
        // An actor that is being restarted has failed already.
        let _ = self.post(fault);
    }

    fn remove(&self) {
        *self.addr.write() = None;
    }
}

/// Starts an actor of this component on `arbiter`. Messages that are sent before `create` has run wait in the mailbox.
///
/// The mailbox has no capacity limit: `Addr::send` ignores the limit anyway and only pays for parking. Queues are
/// bounded by admission, in the HTTP layer and in the dispatcher.
pub(crate) fn start_actor<A: Actor<Context = Context<A>>>(
    state: Arc<ComponentState>,
    arbiter: &actix::ArbiterHandle,
    create: impl FnOnce(&mut Context<A>) -> A + Send + 'static,
) -> Addr<A> {
    A::start_in_arbiter(arbiter, move |ctx| {
        state.set_thread();
        ctx.set_mailbox_capacity(0);
        create(ctx)
    })
}
