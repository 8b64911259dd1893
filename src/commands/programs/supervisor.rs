//! Runs another program in a process group of its own, and carries out what `stopping.rs` decides about its processes.
//!
//! Invariant: until its run is over, none of the program's processes outlives this one, even if this one is killed.

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::future::Future;
use std::io::{self, IsTerminal, PipeReader};
use std::os::unix::process::CommandExt;
use std::pin::pin;
use std::process::{Command, Stdio};

use rustix::io::Errno;
use rustix::process::{self, kill_process, Pid, Signal, WaitOptions};
use tokio::time::{sleep_until, Instant};
use vaultdb_kv::unix_ms;

use crate::advice::with_advice;
use crate::commands::output::remark;
use crate::commands::programs::processes::{groups_below, signal_groups, survivors, to_group};
use crate::commands::programs::stopping::{Action, Event, Policy, Stop, Stopping, RELOAD_SIGNALS};
use crate::commands::programs::watchdog::Watchdog;
use crate::commands::signals::{Signals, EXIT_SIGNALLED};
use crate::failure::Failure;
use crate::hidden_args::withhold_token;

const EXIT_NOT_STARTED: i32 = 127;

/// From its creation on, no signal has its default effect, and every child that exits is reaped.
pub struct Supervisor {
    signals: Signals,
    policy: Policy,
    /// The first signal that has asked this process to end.
    stop: Option<Signal>,
}

impl Supervisor {
    pub fn new(policy: Policy) -> Result<Self, Failure> {
        // Orphans would otherwise go to a first process that may never reap them, and could not be found as descendants.
        #[cfg(target_os = "linux")]
        let _ = process::set_child_subreaper(Some(process::getpid()));
        // If SIGCHLD stayed ignored, exit codes would be lost. If SIGTERM did, the program would inherit that, and could only be killed.
        // Ctrl-Z is caught and dropped: it would suspend only this process.
        let always = [Signal::TERM, Signal::CHILD, Signal::TSTP];
        let signals = Signals::catch([Signal::INT, Signal::QUIT].into_iter().chain(RELOAD_SIGNALS), always);
        let signals = signals.map_err(|error| Failure::Other(format!("cannot catch signals: {error}")))?;
        Ok(Self { signals, policy, stop: None })
    }

    /// Starts one of many runs of a program.
    pub fn start_run(
        &mut self,
        command: &mut Command,
        input: Option<PipeReader>,
    ) -> Result<Program<'_>, Failure> {
        self.start(command, input, "VAULT_RUN", &format!("{}-{}", std::process::id(), unix_ms()))
    }

    /// The program gets `variable`, whose value no other process may have. Without `input`, it reads that of this process.
    pub fn start(
        &mut self,
        command: &mut Command,
        input: Option<PipeReader>,
        variable: &str,
        value: &str,
    ) -> Result<Program<'_>, Failure> {
        let name = command.get_program().to_owned();
        let mut watchdog = Watchdog::start(variable, value).map_err(|error| not_started(&name, &error))?;
        let earlier_groups = descendant_groups(&HashSet::new());
        let leader =
            spawn(command.env(variable, value), input).map_err(|error| not_started(&name, &error))?;
        watchdog.guard(leader);
        let stopping = Stopping::new(self.policy);
        Ok(Program {
            supervisor: self,
            stopping,
            leader,
            earlier_groups,
            watchdog,
            code: None,
            is_over: false,
        })
    }

    /// Waits for `work` while no program runs. Fails with the exit code of a signal that has asked this process to end.
    pub async fn between_runs<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let mut work = pin!(work);
        loop {
            if let Some(signal) = self.stop {
                return Err(Failure::Exit(EXIT_SIGNALLED + signal.as_raw()));
            }
            // Processes that an earlier run has left behind would otherwise stay as zombies.
            reap().for_each(drop);
            tokio::select! {
                biased;
                _ = self.next_signal() => {}
                result = &mut work => return result,
            }
        }
    }

    async fn next_signal(&mut self) -> Signal {
        let signal = self.signals.next().await;
        if self.policy.ends_at(signal) {
            self.stop.get_or_insert(signal);
        }
        signal
    }
}

pub enum Outcome<T> {
    /// The program has ended with this code, by itself or after a signal from outside.
    Exited(i32),
    /// The command has stopped the program, for this cause.
    Interrupted(T),
}

/// Dropping it before its run is over kills all its processes.
pub struct Program<'s> {
    supervisor: &'s mut Supervisor,
    stopping: Stopping,
    /// This is also the id of the group.
    leader: Pid,
    /// The groups of the watchdog and of what earlier runs have left behind.
    earlier_groups: HashSet<Pid>,
    watchdog: Watchdog,
    /// The exit code, once the leader is reaped.
    code: Option<i32>,
    is_over: bool,
}

impl Program<'_> {
    /// Returns when the run is over. Until then, `interruption` may ask for the program to be stopped, and give its cause.
    pub async fn supervise<T>(mut self, interruption: impl Future<Output = (Stop, T)>) -> Outcome<T> {
        let mut interruption = pin!(interruption);
        let mut cause = None;
        while !self.is_over {
            let now = Instant::now();
            let next_poll = self.stopping.next_poll(now);
            tokio::select! {
                // After a suspension, the program may have ended without its lock. The loss must be seen before that end.
                biased;
                (stop, given) = &mut interruption, if cause.is_none() => {
                    cause = Some(given);
                    self.handle(Event::StopRequested(stop));
                }
                signal = self.supervisor.next_signal() => match signal {
                    Signal::CHILD => self.reap(),
                    signal => self.handle(Event::Signalled(signal)),
                },
                () = sleep_until(next_poll.unwrap_or(now)), if next_poll.is_some() => {}
            }
            // Polling after every event keeps a stream of signals from delaying SIGKILL.
            if self.stopping.next_poll(now).is_some() && !self.is_over {
                self.handle(Event::Polled(survivors(&self.groups())));
            }
        }
        match cause {
            Some(cause) if self.stopping.is_interrupted() => Outcome::Interrupted(cause),
            // Only a program that is stuck after SIGKILL has no exit code.
            _ => Outcome::Exited(self.code.unwrap_or(EXIT_SIGNALLED + Signal::KILL.as_raw())),
        }
    }

    fn handle(&mut self, event: Event) {
        let id = self.leader.as_raw_nonzero();
        for action in self.stopping.handle(event, Instant::now()) {
            match action {
                Action::SignalProgram(signal) => _ = kill_process(self.leader, signal),
                Action::SignalAll(signal) => self.signal_all(signal),
                Action::ReportUnreachable => remark(&format!(
                    "waiting for process {id} or one that it has started: it belongs to another user, who must stop it"
                )),
                Action::ReportStuck => {
                    remark(&format!("process {id} or one that it has started has not ended after SIGKILL"));
                }
                Action::Finish => self.is_over = true,
            }
        }
    }

    fn signal_all(&self, signal: Signal) {
        let groups = self.groups();
        signal_groups(&groups, signal);
        // A suspended process would not act on the signal.
        signal_groups(&groups, Signal::CONT);
    }

    fn groups(&self) -> HashSet<Pid> {
        let mut groups = descendant_groups(&self.earlier_groups);
        groups.insert(self.leader);
        groups
    }

    fn reap(&mut self) {
        for (child, code) in reap() {
            self.watchdog.note_reaped(child);
            if child == self.leader && self.code.is_none() {
                self.code = Some(code);
                self.handle(Event::Exited);
            }
        }
    }
}

impl Drop for Program<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            self.signal_all(Signal::KILL);
        }
    }
}

/// Yields the children that have exited, orphans included, with their exit codes.
fn reap() -> impl Iterator<Item = (Pid, i32)> {
    std::iter::from_fn(|| process::wait(WaitOptions::NOHANG).ok()?).map(|(child, status)| {
        (child, status.exit_status().unwrap_or(EXIT_SIGNALLED + status.terminating_signal().unwrap_or(0)))
    })
}

/// Returns the groups of this process's descendants. Orphans become its children, so each descendant is below one of its children.
fn descendant_groups(except: &HashSet<Pid>) -> HashSet<Pid> {
    let own = std::process::id().cast_signed();
    groups_below(|child| {
        child.parent == own && to_group(child.group).is_some_and(|group| !except.contains(&group))
    })
}

/// `words` are the program and its arguments. They must not be empty.
pub fn to_command(words: &[OsString]) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    withhold_token(&mut command);
    command
}

fn spawn(command: &mut Command, input: Option<PipeReader>) -> io::Result<Pid> {
    let spawn_in_new_group = |command: &mut Command| {
        command.stdin(match &input {
            Some(pipe) => pipe.try_clone()?.into(),
            // A group in the background is suspended when it reads the terminal.
            None if io::stdin().is_terminal() => Stdio::null(),
            None => Stdio::inherit(),
        });
        command.process_group(0).spawn().map(|child| Pid::from_child(&child))
    };
    match spawn_in_new_group(command) {
        // A script without `#!` is one for the shell, as with execvp(3). The shell's own `exec` searches PATH for it.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOEXEC) => {
            let mut shell = Command::new("/bin/sh");
            withhold_token(&mut shell);
            shell.args(["-c", r#"exec "$0" "$@""#]).arg(command.get_program()).args(command.get_args());
            shell.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
            spawn_in_new_group(&mut shell).map_err(|_| error)
        }
        spawned => spawned,
    }
}

pub fn not_started(program: &OsStr, error: &io::Error) -> Failure {
    let advice = match error.kind() {
        io::ErrorKind::NotFound => {
            Some("Check its name and PATH; a program in this directory needs ./ before its name. For a script, check its #! line")
        }
        io::ErrorKind::PermissionDenied => Some("Check that it is an executable file"),
        _ => None,
    };
    remark(&with_advice(format!("cannot start {}: {error}", program.display()), advice));
    Failure::Exit(EXIT_NOT_STARTED)
}

/// Makes the exit code of a program that of this process.
pub fn exit_with(code: i32) -> Result<(), Failure> {
    match code {
        0 => Ok(()),
        code => Err(Failure::Exit(code)),
    }
}
