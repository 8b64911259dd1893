//! Runs another program in a process group of its own, and passes signals on to it.
//!
//! Invariant: unless it is released, the group does not outlive this process, even if that is killed.

use std::ffi::OsStr;
use std::fs;
use std::future::poll_fn;
use std::io::{self, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, Stdio};
use std::task::Poll;

use rustix::process::{kill_process_group, Pid, Signal};
use tokio::signal::unix::{self, SignalKind};
use vaultdb_kv::{failpoint, unix_ms};

use crate::commands::output::remark;
use crate::failure::Failure;

const FORWARDED: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];
/// Reads the id of a group, and kills the group when its input is closed. If this process is killed before it has sent the id, the
/// program already runs. The watchdog then finds it by a variable of its environment, which it gets as `$0`.
const WATCHDOG: &str = r#"
if read group; then
    read end
    kill -KILL "-$group"
else
    for file in $(grep -lsF "$0" /proc/[0-9]*/environ); do
        group=${file#/proc/}
        kill -KILL "-${group%/*}" 2>/dev/null
    done
fi"#;
/// As in shells, the number of a fatal signal is added to it.
pub const EXIT_SIGNALLED: i32 = 128;
pub const EXIT_NOT_STARTED: i32 = 127;

/// Caught signals. They never have their default effect again.
pub struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// Catches those that ask a process to end.
    pub fn of_stop() -> Result<Self, Failure> {
        Self::catch([Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM], [])
            .map_err(|error| Failure::Other(format!("cannot catch signals: {error}")))
    }

    fn catch(
        unless_ignored: impl IntoIterator<Item = Signal>,
        always: impl IntoIterator<Item = Signal>,
    ) -> io::Result<Self> {
        let caught = unless_ignored.into_iter().filter(|signal| !is_ignored(*signal)).chain(always);
        let streams = caught.map(|signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?)));
        streams.collect::<io::Result<_>>().map(Self)
    }

    pub async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            let mut streams = self.0.iter_mut();
            let caught =
                streams.find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal));
            caught.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// Dropping it kills all its processes.
pub struct ProcessGroup {
    leader: Child,
    watchdog: Child,
    signals: Signals,
    is_released: bool,
}

impl ProcessGroup {
    /// The program gets `variable`, whose value no other process may have.
    pub fn start(command: &mut Command, variable: &str, value: &str) -> io::Result<Self> {
        // Ctrl-Z is caught and dropped: it would suspend only this process.
        let signals = Signals::catch(FORWARDED, [Signal::CHILD, Signal::TSTP])?;
        let watchdog = Command::new("/bin/sh")
            .args(["-c", WATCHDOG, &format!("{variable}={value}")])
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()
            .map_err(|error| io::Error::other(format!("/bin/sh: {error}")))?;
        let leader = command.env(variable, value).process_group(0).spawn()?;
        let group = Self { leader, watchdog, signals, is_released: false };
        failpoint::stall("group-unannounced");
        writeln!(group.watchdog.stdin.as_ref().expect("it is piped"), "{}", group.leader.id())?;
        Ok(group)
    }

    /// Starts one of many runs of a program.
    pub fn start_run(command: &mut Command) -> io::Result<Self> {
        Self::start(command, "VAULT_RUN", &format!("{}-{}", std::process::id(), unix_ms()))
    }

    pub fn signal(&self, signal: Signal) {
        // A suspended process would not act on it.
        for signal in [signal, Signal::CONT] {
            // All processes may have exited.
            let _ = kill_process_group(Pid::from_child(&self.leader), signal);
        }
    }

    /// Forwards signals until the program exits. Returns its exit code.
    pub async fn wait(&mut self) -> i32 {
        loop {
            if let Some(status) = self.leader.try_wait().expect("nothing else waits for this child") {
                return status.code().unwrap_or(EXIT_SIGNALLED + status.signal().unwrap_or(0));
            }
            let signal = self.signals.next().await;
            if FORWARDED.contains(&signal) {
                self.signal(signal);
            }
        }
    }

    /// Lets the processes go on that the program has left behind.
    pub fn release(mut self) {
        self.is_released = true;
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if !self.is_released {
            self.signal(Signal::KILL);
        }
        for child in [&mut self.leader, &mut self.watchdog] {
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}

pub fn not_started(program: &OsStr, error: &io::Error) -> Failure {
    remark(&format!("cannot start {}: {error}", program.display()));
    Failure::Exit(EXIT_NOT_STARTED)
}

/// Catching such a signal would undo `nohup` for the program.
fn is_ignored(signal: Signal) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
}
