//! Restarts actors that fail.
//!
//! An actor is restarted at most `restarts_max` times within `restart_window`. After that, or if a restart cannot help,
//! the node hands over leadership and the process exits, to be restarted by whatever runs it. Consensus starts once in
//! the life of a process and is never restarted. The supervisor must never wait for another actor.

mod child;

use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::{Actor, ActorContext, Arbiter, ArbiterHandle, AsyncContext, Context, Handler, Message};
use tokio::time::timeout;
use vaultdb_consensus::tasks::spawn_local;
use vaultdb_kv::Backoff;

use crate::node_state::NodeState;
use crate::runtime::component::{ComponentId, HealthState};
use crate::runtime::hang_detection::Silence;
use crate::runtime::lifecycle::{impl_supervised, ActorFault, ComponentFailed, FailureCause};
use crate::runtime::running_time::RunningTime;
use crate::status::EventKind;

pub(crate) use child::{Child, Place, Thread};

/// Time between two checks whether the health monitor still runs.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);
/// Time between two searches for listings whose leases have ended.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Delay of an injected fault, because the actor may run on the thread that still has to answer the request.
const FAULT_DELAY: Duration = Duration::from_millis(20);

/// Starts these actors, and the actors of web workers that waited for consensus.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct ConsensusStarted(pub Vec<Child>);

/// Starts an actor of a new web worker as soon as consensus has started.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct AddWorkerActor(pub Child);

/// Injects a fault into every actor with this name; `false` if there is none.
#[derive(Debug, Clone, Message)]
#[rtype(result = "bool")]
pub(crate) struct InjectActorFault {
    pub component: String,
    pub fault: ActorFault,
}

/// Stops all actors.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct Stop;

pub(crate) struct Supervisor {
    state: Arc<NodeState>,
    children: Vec<Child>,
    writes: Arbiter,
    health: Arbiter,
    /// Started when it is needed.
    follow: Option<Arbiter>,
    /// Threads that were replaced because an actor blocked them.
    abandoned: Vec<ArbiterHandle>,
    is_exiting: bool,
    time: RunningTime,
    /// The latest heartbeat of the health monitor, and the time since it was first seen.
    heartbeat: (u64, Silence),
    _exit_guard: ExitGuard,
}

/// Nothing restarts the supervisor: if it ends before the node stops, the process exits.
struct ExitGuard(Arc<NodeState>);

impl Drop for ExitGuard {
    fn drop(&mut self) {
        self.0.escalate(ComponentId::Supervisor, "the supervisor ended".into());
    }
}

impl Supervisor {
    /// Called on the supervisor's own arbiter.
    pub fn new(state: Arc<NodeState>, health_monitor: Child) -> Self {
        // Before the threads are started, because that can panic.
        let exit_guard = ExitGuard(state.clone());
        Self {
            state,
            children: vec![health_monitor],
            writes: Arbiter::new(),
            health: Arbiter::new(),
            follow: None,
            abandoned: Vec::new(),
            is_exiting: false,
            time: RunningTime::new(Instant::now(), WATCH_INTERVAL * 2),
            heartbeat: (0, Silence::new(Duration::ZERO)),
            _exit_guard: exit_guard,
        }
    }

    fn arbiter(&mut self, thread: Thread) -> &mut Arbiter {
        match thread {
            Thread::Writes => &mut self.writes,
            Thread::Health => &mut self.health,
            Thread::Follow => self.follow.get_or_insert_with(Arbiter::new),
        }
    }

    fn position(&self, id: ComponentId) -> Option<usize> {
        self.children.iter().position(|child| child.id() == id)
    }

    /// `restarted` says why the actor is not the first one of this child.
    fn start(&mut self, index: usize, restarted: Option<&str>, ctx: &Context<Self>) {
        let arbiter = match self.children[index].place {
            Place::Worker(ref arbiter) => arbiter.clone(),
            Place::Own(thread) => self.arbiter(thread).handle(),
        };
        let child = &mut self.children[index];
        child.start(&arbiter, ctx.address().recipient());
        if child.id() == ComponentId::Health {
            // The new monitor has time until its first tick.
            self.heartbeat.1 = Silence::new(self.time.get());
        }
        match restarted {
            Some(reason) => {
                self.state.events.push(child.id(), EventKind::Restarted, reason);
                // Whoever sees the number can read why.
                child.component.state().count_restart();
            }
            None => self.state.events.push(child.id(), EventKind::Started, ""),
        }
    }

    fn fail(&mut self, failed: ComponentFailed, ctx: &mut Context<Self>) {
        let ComponentFailed { component: id, generation, cause } = failed;
        if self.state.is_stopping() || self.is_exiting {
            return;
        }
        if let FailureCause::Unrecoverable { reason } = cause {
            return self.exit_node(id, reason);
        }
        let Some(index) = self.position(id) else { return };
        let child = &self.children[index];
        if child.restart_pending || child.component.state().generation() != generation {
            return;
        }
        if matches!(&child.place, Place::Worker(arbiter) if !arbiter.alive()) {
            return self.remove(index);
        }
        child.component.remove();
        child.component.state().set_health(HealthState::failed(cause.to_string()));
        self.state.events.push(id, cause.event(), cause.to_string());
        if matches!(cause, FailureCause::Hung { .. }) && !self.replace_thread(index, ctx) {
            return;
        }
        self.schedule_restart(index, &cause, ctx);
    }

    fn schedule_restart(&mut self, index: usize, cause: &FailureCause, ctx: &mut Context<Self>) {
        let options = &self.state.options;
        let now = Instant::now();
        let window = options.restart_window;
        let restarts_max = options.restarts_max;
        let child = &mut self.children[index];
        let id = child.id();
        child.recent_restarts.retain(|at| now.duration_since(*at) < window);
        let restarts = child.recent_restarts.len();
        if restarts >= restarts_max {
            let window_s = window.as_secs();
            return self
                .exit_node(id, format!("{id} {cause} after {restarts_max} restarts within {window_s} s"));
        }
        // The sum of the delays within a window stays below 100 ms, in which a component is to be back.
        let backoff = Backoff::new(options.restart_backoff, Duration::MAX);
        let delay = backoff.pause_after(u32::try_from(restarts).unwrap_or(u32::MAX));
        child.recent_restarts.push_back(now);
        child.restart_pending = true;
        let detail = format!("{cause}; restarted after {} ms", delay.as_millis());
        ctx.run_later(delay, move |this, ctx| {
            let pending = this.position(id).filter(|index| this.children[*index].restart_pending);
            if let Some(index) = pending.filter(|_| !this.state.is_stopping()) {
                this.start(index, Some(&detail), ctx);
            }
        });
    }

    /// A hung actor cannot be stopped. Its thread is abandoned, and the other actors on it are restarted on a new one.
    /// Returns `false` if the process exits instead.
    fn replace_thread(&mut self, index: usize, ctx: &Context<Self>) -> bool {
        let Place::Own(thread) = self.children[index].place else { return true };
        // Threads that woke up have ended since.
        self.abandoned.retain(ArbiterHandle::alive);
        let abandoned_max = self.state.options.abandoned_threads_max;
        if self.abandoned.len() >= abandoned_max {
            let reason = format!("{abandoned_max} threads are already blocked by hung actors");
            self.exit_node(self.children[index].id(), reason);
            return false;
        }
        let old = std::mem::replace(self.arbiter(thread), Arbiter::new());
        old.stop();
        self.abandoned.push(old.handle());
        for other in 0..self.children.len() {
            let child = &self.children[other];
            if other != index && child.is_on(thread) && !child.restart_pending {
                child.component.remove();
                self.start(other, Some("its thread was blocked by another actor"), ctx);
            }
        }
        true
    }

    /// Hands over leadership, so that the others need not wait for an election timeout, and makes the process exit.
    fn exit_node(&mut self, id: ComponentId, reason: String) {
        if std::mem::replace(&mut self.is_exiting, true) {
            return;
        }
        let state = self.state.clone();
        let Some(replica) = state.replica().filter(|replica| replica.leadership().is_local).cloned() else {
            return state.escalate(id, reason);
        };
        spawn_local(async move {
            let limit = state.options.handover_timeout;
            let handover = replica.transfer_leader(None, Instant::now() + limit);
            let result = match timeout(limit, handover).await {
                Ok(Ok(name)) => format!("leadership transferred to {name}"),
                Ok(Err(error)) => format!("leadership not transferred: {error}"),
                Err(_) => format!("leadership not transferred within {} ms", limit.as_millis()),
            };
            state.events.push(id, EventKind::SteppedAside, format!("{result}; the node exits: {reason}"));
            state.escalate(id, reason);
        });
    }

    /// For an actor of a web worker that ended.
    fn remove(&mut self, index: usize) {
        let child = self.children.remove(index);
        child.component.remove();
        self.state.remove_actor(child.id());
        self.state.events.push(child.id(), EventKind::Stopped, "its web worker ended");
    }

    fn watch_health_monitor(&mut self, ctx: &mut Context<Self>) {
        let now = self.time.advance(Instant::now());
        let heartbeat_ms = self.state.heartbeat_ms();
        if heartbeat_ms != self.heartbeat.0 {
            self.heartbeat = (heartbeat_ms, Silence::new(now));
            return;
        }
        let Some(index) = self.position(ComponentId::Health) else { return };
        let monitor = self.children[index].component.state();
        let options = &self.state.options;
        let thread = monitor.thread_stats(&*options.system_stats);
        if self.heartbeat.1.is_hang(now, thread, options.health.probe_failed) {
            let generation = monitor.generation();
            let silent = std::mem::replace(&mut self.heartbeat.1, Silence::new(now)).duration(now);
            let silent_ms = u64::try_from(silent.as_millis()).unwrap_or(u64::MAX);
            let cause = FailureCause::Hung { silent_ms };
            self.fail(ComponentFailed { component: ComponentId::Health, generation, cause }, ctx);
        }
    }
}

impl Actor for Supervisor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.state.events.push(ComponentId::Supervisor, EventKind::Started, "");
        self.start(0, None, ctx);
        ctx.run_interval(WATCH_INTERVAL, |this, ctx| {
            this.watch_health_monitor(ctx);
            this.state.faults.record_expired(&this.state.events);
        });
        ctx.run_interval(SWEEP_INTERVAL, |this, _| {
            let now = Instant::now();
            if !this.state.options.disk_budget.plan().is_open() {
                this.state.listings.end_idle(now);
            }
            this.state.listings.sweep(now);
        });
    }
}

impl_supervised!(Supervisor);

impl Handler<ConsensusStarted> for Supervisor {
    type Result = ();

    fn handle(&mut self, msg: ConsensusStarted, ctx: &mut Context<Self>) {
        // The first child is the health monitor, which runs already. The others belong to web workers.
        let waiting = 1..self.children.len();
        let new = waiting.end..waiting.end + msg.0.len();
        self.children.extend(msg.0);
        new.chain(waiting).for_each(|index| self.start(index, None, ctx));
        let state = self.state.clone();
        spawn_local(async move {
            let Some(replica) = state.replica() else { return };
            let reason = replica.failed().await;
            state.escalate(ComponentId::Raft, format!("consensus stopped: {reason}"));
        });
    }
}

impl Handler<AddWorkerActor> for Supervisor {
    type Result = ();

    fn handle(&mut self, msg: AddWorkerActor, ctx: &mut Context<Self>) {
        self.children.push(msg.0);
        if self.position(ComponentId::Raft).is_some() {
            self.start(self.children.len() - 1, None, ctx);
        }
    }
}

impl Handler<ComponentFailed> for Supervisor {
    type Result = ();

    fn handle(&mut self, msg: ComponentFailed, ctx: &mut Context<Self>) {
        self.fail(msg, ctx);
    }
}

impl Handler<InjectActorFault> for Supervisor {
    type Result = bool;

    fn handle(&mut self, msg: InjectActorFault, ctx: &mut Context<Self>) -> bool {
        let InjectActorFault { component, fault } = msg;
        let is_running = |id| id == ComponentId::Supervisor || self.position(id).is_some();
        let mut actors = self.state.actors();
        actors.retain(|actor| actor.state().id.name() == component && is_running(actor.state().id));
        for actor in &actors {
            self.state.events.push(actor.state().id, EventKind::FaultInjected, fault.to_string());
        }
        let found = !actors.is_empty();
        ctx.run_later(FAULT_DELAY, move |_, _| actors.iter().for_each(|actor| actor.inject(fault)));
        found
    }
}

impl Handler<Stop> for Supervisor {
    type Result = ();

    fn handle(&mut self, _: Stop, ctx: &mut Context<Self>) {
        for child in &self.children {
            child.component.remove();
        }
        self.writes.stop();
        self.health.stop();
        if let Some(follow) = &self.follow {
            follow.stop();
        }
        self.state.events.push(ComponentId::Supervisor, EventKind::Stopped, "");
        ctx.stop();
    }
}
