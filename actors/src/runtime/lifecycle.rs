//! What all supervised actors have in common: probes, injected faults, and how their end is reported.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use actix::{Message, Recipient};
use futures::future::LocalBoxFuture;

use crate::runtime::component::{ComponentId, ComponentState};
use crate::status::EventKind;

/// An actor of any type, as the supervisor and the health monitor see it.
pub(crate) trait Component: Send + Sync {
    fn state(&self) -> &Arc<ComponentState>;
    /// Resolves with whether the actor answered. `None` if there is no live actor.
    fn probe(&self) -> Option<LocalBoxFuture<'static, bool>>;
    fn inject(&self, fault: ActorFault);
    /// From here on callers find no actor. One that is still alive handles what is in its mailbox and stops.
    fn remove(&self);
}

/// Answered at once, so the time until the answer is the delay of the mailbox.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Probe;

/// A fault that is injected into an actor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Message)]
#[rtype(result = "()")]
pub enum ActorFault {
    Panic,
    /// Blocks the actor's thread.
    Hang(Duration),
}

impl ActorFault {
    /// Called by the actor that is to fail.
    pub(crate) fn trigger(self) {
        match self {
            ActorFault::Panic => panic!("fault injected"),
            // The one place that blocks an arbiter on purpose.
            ActorFault::Hang(time) => std::thread::sleep(time),
        }
    }
}

impl fmt::Display for ActorFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ActorFault::Panic => f.write_str("the actor panics"),
            ActorFault::Hang(time) => write!(f, "the actor hangs for {} ms", time.as_millis()),
        }
    }
}

/// Implements the messages that every supervised actor handles in the same way.
macro_rules! impl_supervised {
    ($actor:ty) => {
        impl actix::Handler<crate::runtime::lifecycle::Probe> for $actor {
            type Result = ();

            fn handle(&mut self, _: crate::runtime::lifecycle::Probe, _: &mut actix::Context<Self>) {}
        }

        impl actix::Handler<crate::runtime::lifecycle::ActorFault> for $actor {
            type Result = ();

            fn handle(&mut self, fault: crate::runtime::lifecycle::ActorFault, _: &mut actix::Context<Self>) {
                fault.trigger();
            }
        }
    };
}
pub(crate) use impl_supervised;

/// Tells the supervisor that this generation of a component must be replaced.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub(crate) struct ComponentFailed {
    pub component: ComponentId,
    pub generation: u64,
    pub cause: FailureCause,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FailureCause {
    Panicked,
    Stopped,
    /// Its thread is blocked and must be replaced, too.
    Hung {
        silent_ms: u64,
    },
    /// A restart cannot help.
    Unrecoverable {
        reason: String,
    },
}

impl FailureCause {
    pub fn event(&self) -> EventKind {
        match self {
            FailureCause::Panicked => EventKind::Panicked,
            FailureCause::Hung { .. } => EventKind::Hung,
            FailureCause::Stopped | FailureCause::Unrecoverable { .. } => EventKind::Failed,
        }
    }
}

impl fmt::Display for FailureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FailureCause::Panicked => f.write_str("panicked"),
            FailureCause::Stopped => f.write_str("stopped"),
            FailureCause::Hung { silent_ms } => write!(f, "hung: it did not respond for {silent_ms} ms"),
            FailureCause::Unrecoverable { reason } => f.write_str(reason),
        }
    }
}

/// Owned by each actor; tells the supervisor when the actor ends.
///
/// An actor is dropped however it ends: while a panic unwinds, after it stopped, and when its arbiter ends, even
/// before the actor started. The drop must not panic: during an unwind that would abort the process.
#[derive(Debug)]
pub(crate) struct ExitNotice {
    pub supervisor: Recipient<ComponentFailed>,
    pub component: ComponentId,
    pub generation: u64,
}

impl Drop for ExitNotice {
    fn drop(&mut self) {
        let cause = if std::thread::panicking() { FailureCause::Panicked } else { FailureCause::Stopped };
        let (component, generation) = (self.component, self.generation);
        self.supervisor.do_send(ComponentFailed { component, generation, cause });
    }
}
