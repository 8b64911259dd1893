//! One node process: start, signals, status and log.

use std::fs::{self, File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{kill_process, waitid, Pid, Signal, WaitId, WaitIdOptions};

use crate::support::http::{self, Request};
use crate::support::wait::{eventually, eventually_ok};
use crate::support::Status;

/// Time limit for a killed process to exit, or a paused one to stop.
const KILLED_LIMIT: Duration = Duration::from_secs(10);
/// Time limit for a process to exit after SIGTERM. Longer than the limit that a node sets itself.
const STOPPED_LIMIT: Duration = Duration::from_secs(30);
/// Time limit for `GET /status`, which is served from memory.
const STATUS_LIMIT: Duration = Duration::from_secs(2);
/// Time limit for the health of a component to change.
const HEALTH_LIMIT: Duration = Duration::from_secs(40);
/// Bytes of the log that are shown if a test fails.
const LOG_TAIL_BYTES: usize = 6_000;
/// Bytes of the first panic that are shown before them.
const LOG_PANIC_BYTES: usize = 800;
const BINARY: &str = env!("CARGO_BIN_EXE_vaultdb");

/// The binary under test, without the environment's settings, cloud credentials and proxies.
pub fn vaultdb() -> Command {
    release(Path::new(BINARY))
}

fn release(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    for (name, _) in std::env::vars_os() {
        let upper = name.to_string_lossy().to_uppercase();
        if upper.starts_with("VAULTDB_") || upper.starts_with("AWS_") || upper.ends_with("_PROXY") {
            command.env_remove(name);
        }
    }
    command.stdin(Stdio::null());
    command
}

/// How a process exited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stopped {
    /// `None` if it was killed by a signal.
    pub code: Option<i32>,
}

pub struct Node {
    pub name: String,
    pub binary: PathBuf,
    pub http: u16,
    pub etcd: Option<u16>,
    /// The port on which the node listens for its peers.
    pub raft: u16,
    /// The port that peers connect to.
    pub advertised_raft: u16,
    pub data: PathBuf,
    pub log: PathBuf,
    /// Additional flags.
    pub flags: Vec<String>,
    /// Settings, as `VAULTDB_*` variables.
    pub env: Vec<(&'static str, String)>,
    child: Option<Child>,
}

impl Node {
    pub fn new(name: &str, dir: &Path, http: u16, raft: u16) -> Self {
        Self {
            name: name.to_owned(),
            binary: BINARY.into(),
            http,
            etcd: None,
            raft,
            advertised_raft: raft,
            data: dir.join(name),
            log: dir.join(format!("{name}.log")),
            flags: Vec::new(),
            env: Vec::new(),
            child: None,
        }
    }

    /// Starts the process; `join` is the value of `-join`.
    pub fn start(&mut self, join: Option<&str>) {
        let mut command = release(&self.binary);
        command.args(["-id", &self.name]);
        command.args(["-haddr", &format!("localhost:{}", self.http)]);
        command.args(["-raddr", &format!("localhost:{}", self.raft)]);
        if self.advertised_raft != self.raft {
            command.args(["--advertise-raddr", &format!("localhost:{}", self.advertised_raft)]);
        }
        command.args(self.etcd.map(|port| format!("--etcd-addr=localhost:{port}")));
        if let Some(join) = join {
            command.args(["-join", join]);
        }
        command.args(&self.flags).arg(&self.data);
        self.spawn(&mut command);
    }

    /// Starts the process with a custom command line.
    pub fn spawn(&mut self, command: &mut Command) {
        assert!(self.child.is_none(), "{} runs already", self.name);
        if let Some(filter) = std::env::var_os("VAULTDB_TEST_LOG") {
            command.env("VAULTDB_LOG", filter);
        }
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        let (out, err) = (self.log_file(), self.log_file());
        let child = command.stdout(out).stderr(err).spawn();
        self.child = Some(child.unwrap_or_else(|error| panic!("{} does not start: {error}", self.name)));
    }

    fn log_file(&self) -> File {
        let open = OpenOptions::new().create(true).append(true).open(&self.log);
        open.unwrap_or_else(|error| panic!("{}: {error}", self.log.display()))
    }

    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    pub fn runs(&self) -> bool {
        self.child.is_some()
    }

    /// Sends a signal; panics if the process has already exited, so that a crash is not hidden.
    pub fn signal(&mut self, signal: Signal) {
        if let Some(code) = self.exited() {
            panic!("{} ended by itself with {code:?}:\n{}", self.name, self.log_tail());
        }
        let child = self.child.as_ref().unwrap_or_else(|| panic!("{} does not run", self.name));
        // The process has not been reaped, so its pid cannot have been reused.
        let pid = Pid::from_raw(i32::try_from(child.id()).expect("a pid")).expect("a pid");
        kill_process(pid, signal).unwrap_or_else(|error| panic!("signal to {}: {error}", self.name));
    }

    /// Returns once all threads have stopped. On a busy machine, they can still acknowledge a write after SIGSTOP was sent.
    pub fn pause(&mut self) {
        self.signal(Signal::STOP);
        let pid = Pid::from_child(self.child.as_ref().expect("it got the signal"));
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        eventually(&format!("{} is paused", self.name), KILLED_LIMIT, || {
            let stopped = waitid(WaitId::Pid(pid), options).map_err(|error| error.to_string())?;
            stopped.map(drop).ok_or("it still runs".to_owned())
        });
    }

    /// Sends SIGKILL without waiting for the exit.
    pub fn kill9(&mut self) {
        self.signal(Signal::KILL);
    }

    /// Waits until the process has exited.
    pub fn reap(&mut self, limit: Duration) -> Stopped {
        let mut child = self.child.take().unwrap_or_else(|| panic!("{} does not run", self.name));
        let ended = eventually_ok(limit, || match child.try_wait() {
            Ok(Some(status)) => Ok(status),
            Ok(None) => Err("still running".to_owned()),
            Err(error) => Err(error.to_string()),
        });
        match ended {
            Ok(status) => Stopped { code: status.code() },
            Err(reason) => {
                self.child = Some(child);
                panic!("{} has not ended within {limit:?}: {reason}", self.name);
            }
        }
    }

    pub fn reap_killed(&mut self) {
        self.reap(KILLED_LIMIT);
    }

    /// Sends SIGTERM and waits until the process has exited.
    pub fn terminate(&mut self) -> Stopped {
        // In its first moments, a process has no handler yet and would die without an exit code.
        eventually(&format!("{} handles SIGTERM", self.name), STOPPED_LIMIT, || match self.exited() {
            Some(code) => panic!("{} ended by itself with {code:?}:\n{}", self.name, self.log_tail()),
            None if self.pid().is_none_or(catches_sigterm) => Ok(()),
            None => Err("it has no handler".to_owned()),
        });
        self.signal(Signal::TERM);
        self.reap(STOPPED_LIMIT)
    }

    /// The exit code, if the process has exited by itself.
    pub fn exited(&mut self) -> Option<Option<i32>> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        Some(status.code())
    }

    /// # Errors
    /// The reason why there is no status.
    pub fn status(&self) -> Result<Status, String> {
        let response = http::send(self.http, &Request::get("/status").limit(STATUS_LIMIT))
            .map_err(|failure| format!("{}: {failure}", self.name))?;
        if response.status != 200 {
            return Err(format!("{}: status answers {}: {}", self.name, response.status, response.text()));
        }
        Ok(Status(response.json()))
    }

    /// Waits until the node responds to `GET /status`.
    pub fn wait_answers(&mut self, limit: Duration) -> Status {
        let what = format!("{} answers GET /status", self.name);
        eventually(&what, limit, || {
            if let Some(code) = self.exited() {
                panic!("{} ended with {code:?}:\n{}", self.name, self.log_tail());
            }
            self.status()
        })
    }

    /// Waits until a component has this state, and returns the reason.
    pub fn wait_component(&self, name: &str, state: &str) -> String {
        eventually(&format!("{name} of {} is {state}", self.name), HEALTH_LIMIT, || {
            let (found, reason) = self.status()?.component(name);
            if found == state {
                Ok(reason)
            } else {
                Err(format!("{found:?}: {reason}"))
            }
        })
    }

    pub fn log_text(&self) -> String {
        fs::read(&self.log).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    }

    /// The end of the log, preceded by the first panic, since a long backtrace could push it out.
    pub fn log_tail(&self) -> String {
        let text = self.log_text();
        let tail = boundary(&text, text.len().saturating_sub(LOG_TAIL_BYTES));
        let panic = text.find("panicked at").filter(|at| *at < tail).map(|at| {
            let end = boundary(&text, (at + LOG_PANIC_BYTES).min(tail));
            format!("{}\n[…]\n", &text[at..end])
        });
        panic.unwrap_or_default() + &text[tail..]
    }
}

fn catches_sigterm(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let caught =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigCgt:\t")?, 16).ok());
    caught.is_some_and(|mask| mask & (1 << (Signal::TERM.as_raw() - 1)) != 0)
}

/// The last character boundary up to `at`.
fn boundary(text: &str, mut at: usize) -> usize {
    while !text.is_char_boundary(at) {
        at -= 1;
    }
    at
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // These fail only if the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
