//! Checks every component at each tick, and reports it as healthy, degraded or failed.
//!
//! The monitor has its own arbiter, so that it runs while any other actor hangs. It restarts nothing: the supervisor does.
//! Invariant: nothing that it waits for delays the next tick, and load alone never makes an actor fail
//! ([`crate::runtime::hang_detection`]).

mod checks;
pub(crate) mod cluster_events;
pub(crate) mod disk_space;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::fut::{wrap_future, ActorFutureExt};
use actix::{Actor, ActorContext, AsyncContext, Context, Handler, Message, MessageResult};
use futures::FutureExt;
use vaultdb_consensus::api::ClusterStatus;
use vaultdb_consensus::tasks::{spawn_blocking, BlockingTask};
use vaultdb_kv::{Health, Key, ReadError};
use vaultdb_tls::Certificates;

use crate::node_state::NodeState;
use crate::runtime::component::{Activity, ComponentId, ComponentState, HealthState};
use crate::runtime::hang_detection::Silence;
use crate::runtime::lifecycle::{impl_supervised, Component, ComponentFailed, ExitNotice, FailureCause};
use crate::runtime::process_stats::ProcessStats;
use crate::runtime::running_time::RunningTime;
use crate::status::{EventKind, EventSubject, HealthReport};
use checks::{Check, Observation};
use cluster_events::ClusterEvents;

/// After so many failed reads in a row the store counts as unusable.
const STORE_ERRORS_MAX: u32 = 4;
/// Once in so many ticks, the stats of the process are read, and idle actors are probed too.
const TICKS_PER_FULL_CHECK: u32 = 10;
/// The process was paused if the next tick comes later than this many intervals.
const TICK_INTERVALS_MAX: u32 = 2;
/// The key that is read to check the store. Clients can set it, too, which makes no difference.
pub(crate) const PROBE_KEY: &[u8] = b"vaultdb/health-probe";

#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Tick;

#[derive(Debug, Message)]
#[rtype(result = "()")]
struct StoreRead(Result<(), ReadError>);

#[derive(Debug, Message)]
#[rtype(result = "Arc<HealthReport>")]
pub(crate) struct GetHealth;

pub(crate) struct HealthMonitor {
    state: Arc<NodeState>,
    cluster_events: Arc<ClusterEvents>,
    time: RunningTime,
    ticks: u32,
    hysteresis: HashMap<ComponentId, Hysteresis>,
    /// The probes that have no response yet, each with the generation of its actor.
    probes: HashMap<ComponentId, (u64, Silence)>,
    checks: Vec<(ComponentId, Box<dyn Check>)>,
    /// The last read of the store, and the running time at which it began.
    store_read: Option<(BlockingTask<()>, Duration)>,
    store_errors: u32,
    is_reading_process_stats: bool,
    process_stats: Option<Result<ProcessStats, String>>,
    /// The cached report. The first request after a tick builds it, and later ones share it.
    report: Option<Arc<HealthReport>>,
    exit_notice: ExitNotice,
}

impl HealthMonitor {
    pub fn new(state: Arc<NodeState>, cluster_events: Arc<ClusterEvents>, exit_notice: ExitNotice) -> Self {
        let step_max = state.options.health.probe_interval * TICK_INTERVALS_MAX;
        Self {
            report: None,
            state,
            cluster_events,
            time: RunningTime::new(Instant::now(), step_max),
            ticks: 0,
            hysteresis: HashMap::new(),
            probes: HashMap::new(),
            checks: checks::all(),
            store_read: None,
            store_errors: 0,
            is_reading_process_stats: false,
            process_stats: None,
            exit_notice,
        }
    }

    /// Reports what a check found, if [`Hysteresis`] accepts it.
    fn report(&mut self, component: &ComponentState, found: HealthState) {
        let hysteresis = self.hysteresis.entry(component.id).or_default();
        if hysteresis.accepts(&component.health(), &found, self.state.options.health.good_looks_min) {
            self.report_now(component, found);
        }
    }

    fn report_now(&self, component: &ComponentState, found: HealthState) {
        let event = match found.health {
            Health::Healthy => EventKind::Recovered,
            Health::Degraded => EventKind::Degraded,
            Health::Failed => EventKind::Failed,
        };
        // A component that has only been starting has not recovered from anything.
        let has_started =
            found.health == Health::Healthy && component.health().activity == Activity::Starting;
        if component.set_health(found.clone()) && !has_started {
            let subject = Some(EventSubject::Findings(found.findings));
            self.state.events.push_about(subject, component.id, event, found.reason.unwrap_or_default());
        }
    }

    fn fail(&self, component: ComponentId, generation: u64, cause: FailureCause) {
        self.exit_notice.supervisor.do_send(ComponentFailed { component, generation, cause });
    }

    fn is_full_check(&self) -> bool {
        self.ticks.is_multiple_of(TICKS_PER_FULL_CHECK)
    }

    /// Sends a probe to an actor. If the last probe has no response yet, it checks that delay instead.
    fn probe_actor(&mut self, actor: &dyn Component, ctx: &mut Context<Self>) {
        let state = actor.state().clone();
        let now = self.time.get();
        let generation = state.generation();
        if let Some((_, silence)) = self.probes.get_mut(&state.id).filter(|(probed, _)| *probed == generation)
        {
            let options = &self.state.options;
            let thread = state.thread_stats(&*options.system_stats);
            let is_hung = silence.is_hang(now, thread, options.health.probe_failed);
            let hung_generation = is_hung.then_some(generation);
            let delay = silence.duration(now);
            return self.check_delay(&state, delay, hung_generation);
        }
        // Waking a thread costs more than all checks of a tick.
        if !self.is_full_check() && state.is_thread_idle() && state.health().health == Health::Healthy {
            return;
        }
        // Without an actor there is nothing to report: the supervisor is restarting it.
        let Some(response) = actor.probe() else { return };
        self.probes.insert(state.id, (generation, Silence::new(now)));
        let sent = Instant::now();
        ctx.spawn(wrap_future(response).map(move |has_responded, this: &mut Self, _| {
            let Some((probed, silence)) = this.probes.get(&state.id).copied() else { return };
            if probed != generation || state.generation() != generation {
                return;
            }
            this.probes.remove(&state.id);
            // The end of an actor is reported by its exit notice.
            if has_responded {
                state.set_mailbox_delay(sent.elapsed());
                // A slow response does not count as healthy.
                let found = this.health_for_delay(silence.duration(this.time.get()));
                this.report(&state, found);
            }
        }));
    }

    fn health_for_delay(&self, delay: Duration) -> HealthState {
        let degraded = self.state.options.health.probe_degraded;
        match delay >= degraded {
            true => HealthState::degraded(format!("slow: no response within {} ms", degraded.as_millis())),
            false => HealthState::healthy(),
        }
    }

    /// Reports a probe that has no response yet. A hang names the generation of the actor that was probed, because the supervisor may have
    /// replaced the actor since.
    fn check_delay(&mut self, state: &ComponentState, delay: Duration, hung_generation: Option<u64>) {
        if delay < self.state.options.health.probe_degraded {
            return;
        }
        state.set_mailbox_delay(delay);
        let Some(generation) = hung_generation else {
            return self.report(state, self.health_for_delay(delay));
        };
        let cause = FailureCause::Hung { silent_ms: u64::try_from(delay.as_millis()).unwrap_or(u64::MAX) };
        match state.id {
            ComponentId::Supervisor => self.state.escalate(state.id, format!("the supervisor {cause}")),
            id => self.fail(id, generation, cause),
        }
    }

    /// Reads a key on a blocking thread, or checks how long the current read has taken.
    fn check_store_reads(&mut self, ctx: &mut Context<Self>) {
        let Some(replica) = self.state.replica().cloned() else { return };
        let component = self.state.passive(ComponentId::StoreReads).clone();
        let now = self.time.get();
        let options = self.state.options.health;
        if let Some((read, since)) = &mut self.store_read {
            let delay = now.saturating_sub(*since);
            let what = "a read of the store has been waiting";
            match read.now_or_never() {
                Some(Ok(())) => {}
                Some(Err(panic)) => self.note_store_error(&component, panic.to_string()),
                None if delay < options.store_read_degraded => return,
                None => {
                    let found =
                        HealthState::of_delay(delay, options.store_read_degraded, options.store_failed, what);
                    return self.report(&component, found);
                }
            }
        }
        let monitor = ctx.address();
        let key = Key::new(PROBE_KEY).expect("a valid key");
        let read = spawn_blocking(move || {
            let result = replica.get(&key).map(drop);
            // The monitor is woken only for an error or a recovery.
            if result.is_err() || component.health().health != Health::Healthy {
                monitor.do_send(StoreRead(result));
            }
        });
        self.store_read = Some((read, now));
    }

    fn note_store_error(&mut self, component: &ComponentState, reason: String) {
        self.report(component, HealthState::failed(&reason));
        self.store_errors += 1;
        if self.store_errors >= STORE_ERRORS_MAX {
            self.fail(component.id, 0, FailureCause::Unrecoverable { reason });
        }
    }

    fn read_process_stats(&mut self, ctx: &mut Context<Self>) {
        if self.is_reading_process_stats {
            return;
        }
        self.is_reading_process_stats = true;
        let source = self.state.options.system_stats.clone();
        let read = spawn_blocking(move || source.process());
        ctx.spawn(wrap_future(read).map(|read, this: &mut Self, _| {
            this.is_reading_process_stats = false;
            this.process_stats = Some(match read {
                Ok(stats) => stats.map_err(|error| error.to_string()),
                Err(error) => Err(error.to_string()),
            });
        }));
    }

    fn run_checks(&mut self, status: Option<&ClusterStatus>) {
        let state = self.state.clone();
        if let Some(status) = status {
            self.cluster_events.update(status, Instant::now(), &state.events);
        }
        let follow = state.options.source_connector.as_ref().map(|_| state.follow_status());
        let observed = Observation {
            now: self.time.get(),
            clocks: state.options.system_stats.clocks(),
            process: self.process_stats.as_ref(),
            replica: state.replica().map(|replica| &**replica).zip(status),
            connections: &state.connection_usage(),
            secrets: state.options.cluster_secrets.as_deref(),
            expiry: state.options.certificates.as_ref().and_then(Certificates::own_expiry),
            jwt_concerns: state.options.jwt_concerns.as_ref().map(|concerns| concerns.borrow().clone()),
            follow: follow.as_ref(),
            backup: &state.options.backup,
            leases_max: state.options.leases_max(),
            has_flags: !state.options.settings.flags.is_empty(),
            options: &state.options.health,
        };
        let checks = self.checks.iter_mut();
        let found: Vec<_> = checks.filter_map(|(id, check)| Some((*id, check.check(&observed)?))).collect();
        for (id, found) in found {
            self.report(state.passive(id), found);
        }
    }

    /// Reports the integrity of the data. This uses no hysteresis, and has events of its own while the node is rebuilt.
    fn check_integrity(&self, status: Option<&ClusterStatus>) {
        let Some((replica, status)) = self.state.replica().zip(status) else { return };
        let integrity = replica.integrity();
        let events = &self.state.events;
        let component = self.state.passive(ComponentId::Integrity);
        if let Some(repair) = &integrity.last_repair {
            self.cluster_events.report_once(repair, events);
        }
        if let Some(reason) = integrity.corruption {
            self.report_now(component, HealthState::failed(reason));
        } else if let Some(reason) = integrity.rebuilding {
            let reason = format!("{reason}: the data is quarantined; rebuilding this node from its peers");
            let rebuilding = HealthState { activity: Activity::Rebuilding, ..HealthState::degraded(&reason) };
            if component.set_health(rebuilding) {
                events.push(component.id, EventKind::Quarantined, reason);
            }
        } else if component.health().activity == Activity::Rebuilding {
            component.set_health(HealthState::healthy());
            events.push(component.id, EventKind::Rebuilt, "a full member again, with data from its peers");
        } else {
            let divergence = status.agreement.concern();
            let concern =
                divergence.or(integrity.failed_scrub.map(|error| format!("cannot verify the data: {error}")));
            self.report_now(component, HealthState::of_reasons(concern));
        }
    }
}

impl Actor for HealthMonitor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.notify(Tick);
    }
}

impl_supervised!(HealthMonitor);

impl Handler<Tick> for HealthMonitor {
    type Result = ();

    fn handle(&mut self, _: Tick, ctx: &mut Context<Self>) {
        let (own, others): (Vec<_>, Vec<_>) =
            self.state.actors().into_iter().partition(|actor| actor.state().id == ComponentId::Health);
        if own.iter().any(|own| own.state().generation() != self.exit_notice.generation) {
            // This monitor was replaced, but its timer keeps it alive.
            return ctx.stop();
        }
        self.state.record_heartbeat();
        self.time.advance(Instant::now());
        let exists = |id: &ComponentId| {
            !matches!(id, ComponentId::Store(_) | ComponentId::Watch(_))
                || others.iter().any(|actor| actor.state().id == *id)
        };
        self.probes.retain(|id, _| exists(id));
        self.hysteresis.retain(|id, _| exists(id));
        for actor in &others {
            self.probe_actor(&**actor, ctx);
        }
        self.check_store_reads(ctx);
        if self.is_full_check() {
            self.read_process_stats(ctx);
        }
        self.ticks = self.ticks.wrapping_add(1);
        let status = self.state.replica().map(|replica| replica.status());
        self.run_checks(status.as_ref());
        self.check_integrity(status.as_ref());
        self.report = None;
        // `run_interval` would make up for late ticks in a burst. The responses to probes would wait for its end, and count as slow.
        ctx.notify_later(Tick, self.state.options.health.probe_interval);
    }
}

impl Handler<StoreRead> for HealthMonitor {
    type Result = ();

    fn handle(&mut self, StoreRead(result): StoreRead, _: &mut Context<Self>) {
        let component = self.state.passive(ComponentId::StoreReads).clone();
        match result {
            Ok(()) => {
                self.store_errors = 0;
                self.report(&component, HealthState::healthy());
            }
            Err(ReadError::Unavailable) => {
                self.report(&component, HealthState::failed("the store waits for a snapshot"))
            }
            Err(error) => self.note_store_error(&component, error.to_string()),
        }
    }
}

impl Handler<GetHealth> for HealthMonitor {
    type Result = MessageResult<GetHealth>;

    fn handle(&mut self, _: GetHealth, _: &mut Context<Self>) -> Self::Result {
        MessageResult(self.report.get_or_insert_with(|| Arc::new(self.state.health_report())).clone())
    }
}

/// Reports a component as worse at once, and as better only after several better checks in a row.
#[derive(Debug, Default)]
struct Hysteresis {
    better_checks: u64,
}

impl Hysteresis {
    /// Returns whether to report `found` in place of `current`, which may come from an earlier monitor or from the supervisor.
    fn accepts(&mut self, current: &HealthState, found: &HealthState, better_checks_min: u64) -> bool {
        let was_checked = current.activity != Activity::Starting;
        if found.health < current.health && was_checked {
            self.better_checks += 1;
            if self.better_checks < better_checks_min {
                return false;
            }
        }
        self.better_checks = 0;
        found != current
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHECKS_MIN: u64 = 3;

    #[test]
    fn better_takes_longer_than_worse() {
        let (healthy, slow, gone) =
            (&HealthState::healthy(), &HealthState::degraded("slow"), &HealthState::failed("gone"));
        let (mut hysteresis, mut current) = (Hysteresis::default(), healthy);
        for (found, reported) in [
            (slow, slow),
            (healthy, slow),
            (healthy, slow),
            // A bad check in between starts the count anew.
            (slow, slow),
            (healthy, slow),
            (healthy, slow),
            (healthy, healthy),
            (gone, gone),
            // Degraded is better than failed.
            (slow, gone),
            (slow, gone),
            (slow, slow),
        ] {
            if hysteresis.accepts(current, found, CHECKS_MIN) {
                current = found;
            }
            assert_eq!(current, reported);
        }
    }

    #[test]
    fn the_first_check_is_reported_at_once() {
        let (healthy, starting) = (HealthState::healthy(), HealthState::starting());
        assert!(Hysteresis::default().accepts(&starting, &healthy, CHECKS_MIN));
        assert!(!Hysteresis::default().accepts(&HealthState::failed("gone"), &healthy, CHECKS_MIN));
        assert!(!Hysteresis::default().accepts(&healthy, &healthy, CHECKS_MIN), "nothing changed");
    }
}
