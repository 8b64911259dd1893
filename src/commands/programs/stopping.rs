//! Decides which signals a run of a program gets, and when that run is over. It has no effects and reads no clock.
//!
//! Invariant: a run is not over while one of its processes can still do work, unless the policy lets leftovers go on.

use std::time::Duration;

use rustix::process::Signal;
use tokio::time::Instant;

use crate::commands::programs::processes::Survivors;

/// These go to all processes, since a start script would not pass them on.
pub const STOP_SIGNALS: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::TERM];
/// These go to the program alone. A server reloads its workers itself, and they would die of the signal.
pub const RELOAD_SIGNALS: [Signal; 4] = [Signal::HUP, Signal::USR1, Signal::USR2, Signal::WINCH];
const GRACE_DEFAULT: Duration = Duration::from_secs(10);
/// A process that waits for a broken disk survives SIGKILL, but it will run no more of its code.
const KILL_WAIT_MAX: Duration = Duration::from_secs(10);
/// No signal tells of the end of a process that is not a child.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The job of another user may go on for hours, and each poll reads all of `/proc`.
const SLOW_POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// The program of `run` and `lock` takes all its processes with it. `grace` is the time between a request to end and SIGKILL.
    /// Without it, whoever sends a signal from outside decides how long the program may take.
    Job { grace: Option<Duration> },
    /// The command of `watch` may start a server, which goes on unless the watch ends. SIGHUP ends the watch, too.
    Hook,
}

impl Policy {
    /// Returns whether this signal asks the supervisor itself to end.
    pub fn ends_at(self, signal: Signal) -> bool {
        STOP_SIGNALS.contains(&signal) || (self == Self::Hook && signal == Signal::HUP)
    }

    fn grace(self) -> Option<Duration> {
        match self {
            Self::Job { grace } => grace,
            Self::Hook => Some(GRACE_DEFAULT),
        }
    }
}

/// How a command wants its own program to be stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// The program gets its grace. This request yields to a signal from outside, whichever of them comes first.
    Graceful,
    /// No process may work after this time, whatever else happens.
    By(Instant),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// The supervisor has got a signal from outside.
    Signalled(Signal),
    StopRequested(Stop),
    /// The program itself has exited. Its descendants may still run.
    Exited,
    /// The supervisor has looked for the processes, as [`Stopping::next_poll`] asks.
    Polled(Survivors),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    SignalProgram(Signal),
    SignalAll(Signal),
    /// Tells the user that the run lasts until the processes of another user end by themselves.
    ReportUnreachable,
    /// Tells the user that processes have survived SIGKILL.
    ReportStuck,
    Finish,
}

/// The state of one run. The time of SIGKILL follows from the recorded facts, so no event can replace the rule of another.
#[derive(Debug, Clone)]
pub struct Stopping {
    policy: Policy,
    /// When a signal from outside first asked the supervisor to end.
    signalled_at: Option<Instant>,
    /// When [`Stop::Graceful`] was requested, if the program still ran then.
    requested_at: Option<Instant>,
    /// The time of [`Stop::By`].
    deadline: Option<Instant>,
    exited_at: Option<Instant>,
    /// Whether all processes have got SIGTERM or SIGQUIT. SIGINT does not count, because the background jobs of a shell ignore it.
    are_all_told: bool,
    /// The wait for the effect of SIGKILL counts from this time.
    killed_at: Option<Instant>,
    has_reported_unreachable: bool,
}

impl Stopping {
    pub fn new(policy: Policy) -> Self {
        Self {
            policy,
            signalled_at: None,
            requested_at: None,
            deadline: None,
            exited_at: None,
            are_all_told: false,
            killed_at: None,
            has_reported_unreachable: false,
        }
    }

    pub fn handle(&mut self, event: Event, now: Instant) -> Vec<Action> {
        match event {
            Event::Signalled(signal) => self.pass_on(signal, now),
            Event::StopRequested(Stop::Graceful) if self.signalled_at.or(self.exited_at).is_some() => vec![],
            Event::StopRequested(Stop::Graceful) => {
                self.requested_at.get_or_insert(now);
                self.terminate_once()
            }
            Event::StopRequested(Stop::By(deadline)) => {
                self.deadline = earliest([self.deadline, Some(deadline)]);
                self.signal_all(Signal::TERM)
            }
            Event::Exited if self.policy == Policy::Hook && self.signalled_at.is_none() => {
                vec![Action::Finish]
            }
            Event::Exited => {
                self.exited_at.get_or_insert(now);
                self.terminate_once()
            }
            Event::Polled(Survivors::None) if self.exited_at.is_some() => vec![Action::Finish],
            Event::Polled(survivors) => self.kill_if_due(survivors, now),
        }
    }

    /// Returns the latest time for the next [`Event::Polled`], or `None` while only another event can change anything.
    pub fn next_poll(&self, now: Instant) -> Option<Instant> {
        match self.killed_at {
            Some(_) if self.has_reported_unreachable => Some(now + SLOW_POLL_INTERVAL),
            Some(_) => Some(now + POLL_INTERVAL),
            None => earliest([self.kill_at(), self.exited_at.map(|_| now + POLL_INTERVAL)]),
        }
    }

    /// Returns whether the command's own request has ended the run. Otherwise the exit code of the program counts.
    pub fn is_interrupted(&self) -> bool {
        self.deadline.is_some() || (self.requested_at.is_some() && self.signalled_at.is_none())
    }

    fn pass_on(&mut self, signal: Signal, now: Instant) -> Vec<Action> {
        let is_first = self.signalled_at.is_none();
        if self.policy.ends_at(signal) {
            self.signalled_at.get_or_insert(now);
        }
        match signal {
            Signal::TERM if is_first => self.terminate_once(),
            _ if STOP_SIGNALS.contains(&signal) => self.signal_all(signal),
            // The id of a program that has exited may be that of another process.
            _ if RELOAD_SIGNALS.contains(&signal) && self.exited_at.is_none() => {
                vec![Action::SignalProgram(signal)]
            }
            _ => vec![],
        }
    }

    /// Sends SIGTERM unless all processes were told to stop already. Many servers take a second request to mean "stop at once".
    fn terminate_once(&mut self) -> Vec<Action> {
        match self.are_all_told {
            true => vec![],
            false => self.signal_all(Signal::TERM),
        }
    }

    fn signal_all(&mut self, signal: Signal) -> Vec<Action> {
        self.are_all_told |= signal != Signal::INT;
        vec![Action::SignalAll(signal)]
    }

    fn kill_at(&self) -> Option<Instant> {
        let grace_start = match (self.policy.grace(), self.signalled_at) {
            // After a signal from outside, the program may take as long as it needs. That also lifts the limit of a restart.
            (None, Some(_)) => self.exited_at,
            _ => earliest([self.signalled_at, self.requested_at, self.exited_at]),
        };
        let grace = self.policy.grace().unwrap_or(GRACE_DEFAULT);
        let grace_end = grace_start.and_then(|start| start.checked_add(grace));
        earliest([grace_end, self.deadline])
    }

    fn kill_if_due(&mut self, survivors: Survivors, now: Instant) -> Vec<Action> {
        let is_due = self.killed_at.is_some() || self.kill_at().is_some_and(|kill_at| kill_at <= now);
        if !is_due {
            return vec![];
        }
        // The signal is repeated, because a process can begin a new group between the search and the signal.
        let mut actions = vec![Action::SignalAll(Signal::KILL)];
        let killed_at = self.killed_at.get_or_insert(now);
        if survivors == Survivors::Unreachable {
            // SIGKILL has missed a process that still works, so the wait for its effect has not begun.
            *killed_at = now;
            if !self.has_reported_unreachable {
                self.has_reported_unreachable = true;
                actions.push(Action::ReportUnreachable);
            }
        } else if now - *killed_at >= KILL_WAIT_MAX {
            actions.extend([Action::ReportStuck, Action::Finish]);
        }
        actions
    }
}

fn earliest(times: impl IntoIterator<Item = Option<Instant>>) -> Option<Instant> {
    times.into_iter().flatten().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: Event = Event::Signalled(Signal::TERM);
    const RESTART: Event = Event::StopRequested(Stop::Graceful);
    const TERMINATE: Action = Action::SignalAll(Signal::TERM);
    const KILL: Action = Action::SignalAll(Signal::KILL);
    const UNLIMITED: Policy = Policy::Job { grace: None };
    /// Two steps last as long as the default grace, and as the wait after SIGKILL.
    const STEP: Duration = Duration::from_secs(5);
    const EVENTS_MAX: usize = 5;

    /// One event of a run, with the actions that it has caused.
    #[derive(Debug)]
    struct Step {
        at: Instant,
        event: Event,
        actions: Vec<Action>,
    }

    /// What the manual promises, in terms of the steps of a run. The last step is the one that is checked.
    #[derive(Debug)]
    struct Run {
        policy: Policy,
        steps: Vec<Step>,
    }

    impl Run {
        fn first(&self, is_wanted: impl Fn(Event) -> bool) -> Option<Instant> {
            self.steps.iter().find(|step| is_wanted(step.event)).map(|step| step.at)
        }

        fn exited_at(&self) -> Option<Instant> {
            self.first(|event| event == Event::Exited)
        }

        fn signalled_at(&self) -> Option<Instant> {
            self.first(|event| match event {
                Event::Signalled(Signal::HUP) => self.policy == Policy::Hook,
                event => matches!(event, Event::Signalled(Signal::TERM | Signal::INT | Signal::QUIT)),
            })
        }

        fn deadline(&self) -> Option<Instant> {
            self.steps.iter().find_map(|step| match step.event {
                Event::StopRequested(Stop::By(deadline)) => Some(deadline),
                _ => None,
            })
        }

        fn kill_at(&self) -> Option<Instant> {
            let given = self.policy.grace();
            let after_grace = |start: Option<Instant>| start?.checked_add(given.unwrap_or(GRACE_DEFAULT));
            let is_unlimited = given.is_none() && self.signalled_at().is_some();
            let asked_at = self.first(|event| event == RESTART).into_iter().chain(self.signalled_at()).min();
            earliest([
                self.deadline(),
                after_grace(self.exited_at()),
                after_grace(asked_at).filter(|_| !is_unlimited),
            ])
        }

        /// Returns the signal that the last event must cause, other than SIGKILL.
        fn expected_signal(&self, event: Event, earlier: &[Step]) -> Option<Action> {
            let has_sent =
                |signal| earlier.iter().any(|step| step.actions.contains(&Action::SignalAll(signal)));
            let unless_told = (!has_sent(Signal::TERM) && !has_sent(Signal::QUIT)).then_some(TERMINATE);
            let was_signalled = earlier.iter().any(|step| match step.event {
                Event::Signalled(signal) => self.policy.ends_at(signal),
                _ => false,
            });
            match event {
                Event::Signalled(Signal::HUP) => {
                    self.exited_at().is_none().then_some(Action::SignalProgram(Signal::HUP))
                }
                TERM if !was_signalled => unless_told,
                Event::Signalled(signal) => Some(Action::SignalAll(signal)),
                RESTART => unless_told.filter(|_| !was_signalled),
                Event::StopRequested(_) => Some(TERMINATE),
                Event::Exited => unless_told.filter(|_| was_signalled || self.policy != Policy::Hook),
                Event::Polled(_) => None,
            }
        }

        fn check(&self, stopping: &Stopping) {
            let (Step { at, event, actions }, earlier) = self.steps.split_last().expect("a run has a step");
            let is_signal =
                |action: &&Action| matches!(action, Action::SignalAll(_) | Action::SignalProgram(_));
            let signals = actions.iter().filter(is_signal).filter(|action| **action != KILL).copied();
            assert!(signals.eq(self.expected_signal(*event, earlier)), "{self:?}");

            let is_gone = *event == Event::Polled(Survivors::None) && self.exited_at().is_some();
            let killed_at = self.steps.iter().find(|step| step.actions.contains(&KILL)).map(|step| step.at);
            let is_due =
                earliest([self.kill_at(), killed_at.filter(|time| time < at)]).is_some_and(|t| t <= *at);
            let must_kill = is_due && !is_gone && matches!(event, Event::Polled(_));
            assert_eq!(actions.contains(&KILL), must_kill, "{self:?}");

            let is_at_work = |step: &&Step| step.event == Event::Polled(Survivors::Unreachable);
            let worked_at = self.steps.iter().rfind(is_at_work).map(|step| step.at);
            let is_stuck =
                must_kill && killed_at.max(worked_at).is_some_and(|time| time + KILL_WAIT_MAX <= *at);
            let is_released =
                self.policy == Policy::Hook && *event == Event::Exited && self.signalled_at().is_none();
            assert_eq!(actions.contains(&Action::Finish), is_gone || is_stuck || is_released, "{self:?}");
            assert_eq!(actions.contains(&Action::ReportStuck), is_stuck, "{self:?}");

            let has_missed = self.steps.iter().filter(is_at_work).any(|step| step.actions.contains(&KILL));
            let reports = self.steps.iter().filter(|step| step.actions.contains(&Action::ReportUnreachable));
            assert_eq!(reports.count(), usize::from(has_missed), "{self:?}");

            let first_end = self.steps.iter().find(|step| matches!(step.event, RESTART | Event::Exited));
            let restarts =
                first_end.is_some_and(|step| step.event == RESTART) && self.signalled_at().is_none();
            assert_eq!(stopping.is_interrupted(), restarts || self.deadline().is_some(), "{self:?}");

            // The caller sleeps until the next poll, so a late one would delay SIGKILL or the end of the run.
            let soon = killed_at.or(self.exited_at()).map(|_| *at + SLOW_POLL_INTERVAL);
            if let Some(latest) = earliest([self.kill_at().filter(|_| killed_at.is_none()), soon]) {
                assert!(
                    is_released || stopping.next_poll(*at).is_some_and(|poll| poll <= latest),
                    "{self:?}"
                );
            }
        }

        /// Checks every way in which the run can go on. A program exits once, and a command makes one request.
        fn explore(&mut self, stopping: &Stopping, at: Instant) {
            let mut events =
                Vec::from([Signal::TERM, Signal::INT, Signal::QUIT, Signal::HUP].map(Event::Signalled));
            events.extend([Survivors::None, Survivors::Reachable, Survivors::Unreachable].map(Event::Polled));
            if self.exited_at().is_none() {
                events.push(Event::Exited);
            }
            if self.policy != Policy::Hook
                && self.first(|event| matches!(event, Event::StopRequested(_))).is_none()
            {
                events.extend([RESTART, Event::StopRequested(Stop::By(at + STEP))]);
            }
            for event in events {
                let mut next = stopping.clone();
                let actions = next.handle(event, at);
                let is_over = actions.contains(&Action::Finish);
                self.steps.push(Step { at, event, actions });
                self.check(&next);
                if !is_over && self.steps.len() < EVENTS_MAX {
                    self.explore(&next, at + STEP);
                }
                self.steps.pop();
            }
        }
    }

    #[test]
    fn every_order_of_events_keeps_the_promises() {
        let jobs = [None, Some(STEP), Some(Duration::MAX)].map(|grace| Policy::Job { grace });
        for policy in jobs.into_iter().chain([Policy::Hook]) {
            Run { policy, steps: Vec::new() }.explore(&Stopping::new(policy), Instant::now());
        }
    }

    #[test]
    fn a_restart_does_not_cut_a_shutdown_short_whichever_begins_first() {
        for [first, second] in [[TERM, RESTART], [RESTART, TERM]] {
            let mut stopping = Stopping::new(UNLIMITED);
            let start = Instant::now();
            assert_eq!(stopping.handle(first, start), [TERMINATE]);
            assert_eq!(stopping.handle(second, start), []);
            assert_eq!(stopping.handle(Event::Polled(Survivors::Reachable), start + 100 * GRACE_DEFAULT), []);
            assert!(!stopping.is_interrupted());
        }
    }

    #[test]
    fn a_run_lasts_as_long_as_the_job_of_another_user() {
        let mut stopping = Stopping::new(UNLIMITED);
        let start = Instant::now();
        assert_eq!(stopping.handle(Event::Exited, start), [TERMINATE]);
        let mut poll =
            |survivors, hours| stopping.handle(Event::Polled(survivors), start + Duration::from_hours(hours));
        assert_eq!(poll(Survivors::Unreachable, 1), [KILL, Action::ReportUnreachable]);
        assert_eq!(poll(Survivors::Unreachable, 2), [KILL]);
        assert_eq!(poll(Survivors::None, 3), [Action::Finish]);
    }
}
