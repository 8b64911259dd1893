//! Runs another program in a process group of its own, passes signals on to it, and stops it with all its descendants.
//!
//! Invariant: unless the program is released, none of its processes outlives this one, even if this one is killed.

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal, PipeReader};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{self, kill_process, test_kill_process_group, Pid, Signal, WaitOptions};
use tokio::time::{timeout, timeout_at, Instant};
use vaultdb_kv::unix_ms;

use crate::commands::output::remark;
use crate::commands::programs::processes::{groups_below, signal_groups, to_group};
use crate::commands::programs::watchdog::Watchdog;
use crate::commands::signals::{Signals, EXIT_SIGNALLED};
use crate::failure::Failure;

/// These go to all processes, since a start script would not pass them on.
const STOP_SIGNALS: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::TERM];
/// These go to the program alone. A server reloads its workers itself, and they would die of the signal.
const RELOAD_SIGNALS: [Signal; 4] = [Signal::HUP, Signal::USR1, Signal::USR2, Signal::WINCH];
pub const GRACE_DEFAULT: Duration = Duration::from_secs(10);
/// A process that waits for a broken disk survives SIGKILL.
const KILL_WAIT_MAX: Duration = Duration::from_secs(10);
/// No signal tells of the end of a process that is not a child.
const GROUP_POLL: Duration = Duration::from_millis(20);
const EXIT_NOT_STARTED: i32 = 127;

/// From its creation on, no signal has its default effect, and every child that exits is reaped.
pub struct Supervisor {
    signals: Signals,
    /// The first of the [`STOP_SIGNALS`] that has come.
    stop: Option<Signal>,
    /// Whether SIGHUP counts as one of them, apart from where it is sent.
    ends_at_hangup: bool,
    grace: Option<Duration>,
    /// When SIGKILL is to follow the signal in `stop`.
    kill_at: Option<Instant>,
}

impl Supervisor {
    /// `grace` is the time between a request to end and SIGKILL. Without it, whoever sends a signal to this process decides how long
    /// the program may take, and the supervisor's own requests have [`GRACE_DEFAULT`].
    pub fn new(grace: Option<Duration>) -> Result<Self, Failure> {
        // Orphans would otherwise go to a first process that may never reap them, and could not be found as descendants.
        #[cfg(target_os = "linux")]
        let _ = process::set_child_subreaper(Some(process::getpid()));
        // Ctrl-Z is caught and dropped: it would suspend only this process.
        let signals =
            Signals::catch(STOP_SIGNALS.into_iter().chain(RELOAD_SIGNALS), [Signal::CHILD, Signal::TSTP]);
        let signals = signals.map_err(|error| Failure::Other(format!("cannot catch signals: {error}")))?;
        Ok(Self { signals, stop: None, ends_at_hangup: false, grace, kill_at: None })
    }

    pub fn ending_at_hangup(self) -> Self {
        Self { ends_at_hangup: true, ..self }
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
        Ok(Program { supervisor: self, leader, earlier_groups, watchdog, code: None, is_released: false })
    }

    /// Fails with the exit code of a signal that has asked this process to end.
    pub fn check_stop(&self) -> Result<(), Failure> {
        self.stop.map_or(Ok(()), |signal| Err(Failure::Exit(EXIT_SIGNALLED + signal.as_raw())))
    }

    /// Waits for `work` while no program runs, unless this process is asked to end.
    pub async fn between_runs<T>(
        &mut self,
        work: impl std::future::Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let mut work = std::pin::pin!(work);
        loop {
            self.check_stop()?;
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
        let asks_to_end = STOP_SIGNALS.contains(&signal) || (signal == Signal::HUP && self.ends_at_hangup);
        if asks_to_end && self.stop.is_none() {
            self.stop = Some(signal);
            self.kill_at = self.grace.and_then(|grace| Instant::now().checked_add(grace));
        }
        signal
    }
}

/// Dropping it kills all its processes.
pub struct Program<'s> {
    supervisor: &'s mut Supervisor,
    /// This is also the id of the group.
    leader: Pid,
    /// The groups of the watchdog and of what earlier runs have left behind.
    earlier_groups: HashSet<Pid>,
    watchdog: Watchdog,
    /// The exit code, once the leader is reaped.
    code: Option<i32>,
    is_released: bool,
}

impl Program<'_> {
    /// Forwards signals until the program itself exits. Returns its exit code.
    pub async fn wait(&mut self) -> i32 {
        loop {
            self.reap();
            if let Some(code) = self.code {
                return code;
            }
            self.forward_signal().await;
        }
    }

    /// Asks all its processes to end, and kills those that are left after the supervisor's grace. Returns when they are gone.
    pub async fn stop(&mut self) {
        self.stop_within(self.supervisor.grace.unwrap_or(GRACE_DEFAULT)).await;
    }

    pub async fn stop_within(&mut self, grace: Duration) {
        // If only a start script has died of a signal, the rest has got it, too, and may take a second one as "at once". But the
        // background jobs of a shell ignore SIGINT.
        let is_stopping =
            self.code.is_some() && matches!(self.supervisor.stop, Some(Signal::TERM | Signal::QUIT));
        if !is_stopping {
            self.signal_all(Signal::TERM);
        }
        if timeout(grace, self.wait_for_all()).await.is_ok() {
            return;
        }
        // The signal is repeated, because a process can begin a new group between the search and the signal.
        let end = Instant::now() + KILL_WAIT_MAX;
        while Instant::now() < end {
            self.signal_all(Signal::KILL);
            if timeout(GROUP_POLL, self.wait_for_all()).await.is_ok() {
                return;
            }
        }
        remark(&format!(
            "process {} or one that it has started has not ended after SIGKILL",
            self.leader.as_raw_nonzero()
        ));
    }

    /// Lets the processes go on that the program has left behind, unless this process was asked to end.
    pub async fn release(mut self) {
        match self.supervisor.stop {
            Some(_) => self.stop().await,
            None => self.is_released = true,
        }
    }

    async fn wait_for_all(&mut self) {
        loop {
            self.reap();
            if self.code.is_some()
                && self.groups().into_iter().all(|group| test_kill_process_group(group).is_err())
            {
                // The id of the group is free for another one now.
                self.is_released = true;
                return;
            }
            let _ = timeout(GROUP_POLL, self.forward_signal()).await;
        }
    }

    async fn forward_signal(&mut self) {
        let signal = match self.supervisor.kill_at {
            Some(kill_at) => timeout_at(kill_at, self.supervisor.next_signal()).await,
            None => Ok(self.supervisor.next_signal().await),
        };
        let Ok(signal) = signal else {
            self.supervisor.kill_at = None;
            return self.signal_all(Signal::KILL);
        };
        if STOP_SIGNALS.contains(&signal) {
            self.signal_all(signal);
        } else if RELOAD_SIGNALS.contains(&signal) && self.code.is_none() {
            let _ = kill_process(self.leader, signal);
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
            if child == self.leader {
                self.code.get_or_insert(code);
            }
        }
    }
}

impl Drop for Program<'_> {
    fn drop(&mut self) {
        if !self.is_released {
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

/// Orphans become children of this process, so each descendant is below one of its children.
fn descendant_groups(except: &HashSet<Pid>) -> HashSet<Pid> {
    let own = std::process::id().cast_signed();
    groups_below(|child| {
        child.parent == own && to_group(child.group).is_some_and(|group| !except.contains(&group))
    })
}

/// Takes the program and its arguments.
pub fn to_command(words: &[OsString]) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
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
            shell.args(["-c", r#"exec "$0" "$@""#]).arg(command.get_program()).args(command.get_args());
            shell.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
            spawn_in_new_group(&mut shell).map_err(|_| error)
        }
        spawned => spawned,
    }
}

pub fn not_started(program: &OsStr, error: &io::Error) -> Failure {
    remark(&format!("cannot start {}: {error}", program.display()));
    Failure::Exit(EXIT_NOT_STARTED)
}

/// Makes the exit code of a program that of this process.
pub fn exit_with(code: i32) -> Result<(), Failure> {
    match code {
        0 => Ok(()),
        code => Err(Failure::Exit(code)),
    }
}
