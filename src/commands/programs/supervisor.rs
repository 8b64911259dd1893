//! Runs another program in a process group of its own, passes signals on to it, and stops it.
//!
//! Invariant: unless it is released, the group does not outlive this process, even if that is killed.

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{
    self, kill_process, kill_process_group, test_kill_process_group, Pid, Signal, WaitOptions,
};
use tokio::time::timeout;
use vaultdb_kv::unix_ms;

use crate::commands::output::remark;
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
}

impl Supervisor {
    pub fn new() -> Result<Self, Failure> {
        // Orphans would otherwise go to a first process that may never reap them, and so stay in their group.
        #[cfg(target_os = "linux")]
        let _ = process::set_child_subreaper(Some(process::getpid()));
        // Ctrl-Z is caught and dropped: it would suspend only this process.
        let signals =
            Signals::catch(STOP_SIGNALS.into_iter().chain(RELOAD_SIGNALS), [Signal::CHILD, Signal::TSTP]);
        let signals = signals.map_err(|error| Failure::Other(format!("cannot catch signals: {error}")))?;
        Ok(Self { signals, stop: None, ends_at_hangup: false })
    }

    pub fn ending_at_hangup(self) -> Self {
        Self { ends_at_hangup: true, ..self }
    }

    /// Starts one of many runs of a program.
    pub fn start_run(&mut self, command: &mut Command) -> Result<Program<'_>, Failure> {
        self.start(command, "VAULT_RUN", &format!("{}-{}", std::process::id(), unix_ms()))
    }

    /// The program gets `variable`, whose value no other process may have.
    pub fn start(
        &mut self,
        command: &mut Command,
        variable: &str,
        value: &str,
    ) -> Result<Program<'_>, Failure> {
        let started = Watchdog::start(variable, value).and_then(|watchdog| {
            Ok((watchdog, Pid::from_child(&command.env(variable, value).process_group(0).spawn()?)))
        });
        let (mut watchdog, leader) = started.map_err(|error| not_started(command.get_program(), &error))?;
        watchdog.guard(leader);
        Ok(Program { supervisor: self, leader, watchdog, code: None, is_released: false })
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
        if STOP_SIGNALS.contains(&signal) || (signal == Signal::HUP && self.ends_at_hangup) {
            self.stop.get_or_insert(signal);
        }
        signal
    }
}

/// Dropping it kills all its processes.
pub struct Program<'s> {
    supervisor: &'s mut Supervisor,
    /// This is also the id of the group.
    leader: Pid,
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

    /// Asks all its processes to end, and kills those that are left after `grace`. Returns when they are gone.
    pub async fn stop(&mut self, grace: Duration) {
        // If only a start script has died of a signal, the rest has got it, too, and may take a second one as "at once". But the
        // background jobs of a shell ignore SIGINT.
        let is_stopping =
            self.code.is_some() && matches!(self.supervisor.stop, Some(Signal::TERM | Signal::QUIT));
        if !is_stopping {
            self.signal_all(Signal::TERM);
        }
        if timeout(grace, self.wait_for_all()).await.is_err() {
            self.signal_all(Signal::KILL);
            if timeout(KILL_WAIT_MAX, self.wait_for_all()).await.is_err() {
                remark(&format!(
                    "the process group {} has not ended after SIGKILL",
                    self.leader.as_raw_nonzero()
                ));
            }
        }
    }

    /// Lets the processes go on that the program has left behind, unless this process was asked to end.
    pub async fn release(mut self) {
        match self.supervisor.stop {
            Some(_) => self.stop(GRACE_DEFAULT).await,
            None => self.is_released = true,
        }
    }

    async fn wait_for_all(&mut self) {
        loop {
            self.reap();
            if self.code.is_some() && test_kill_process_group(self.leader).is_err() {
                // The id of the group is free for another one now.
                self.is_released = true;
                return;
            }
            let _ = timeout(GROUP_POLL, self.forward_signal()).await;
        }
    }

    async fn forward_signal(&mut self) {
        let signal = self.supervisor.next_signal().await;
        if STOP_SIGNALS.contains(&signal) {
            self.signal_all(signal);
        } else if RELOAD_SIGNALS.contains(&signal) && self.code.is_none() {
            let _ = kill_process(self.leader, signal);
        }
    }

    fn signal_all(&self, signal: Signal) {
        // A suspended process would not act on it.
        for signal in [signal, Signal::CONT] {
            // All processes may have exited.
            let _ = kill_process_group(self.leader, signal);
        }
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

/// Takes the program and its arguments.
pub fn background_command(words: &[OsString]) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    // A group in the background is suspended when it reads the terminal.
    if io::stdin().is_terminal() {
        command.stdin(Stdio::null());
    }
    command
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
