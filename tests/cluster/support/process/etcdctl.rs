//! Runs the `etcdctl` of the system. It is built on clientv3, the Go client that Kubernetes uses, and has its retry rules.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;

/// Between the end of a watch and the next one.
const RESTART_PAUSE: Duration = Duration::from_millis(100);

pub fn is_installed() -> bool {
    command(&[]).arg("version").output().is_ok_and(|output| output.status.success())
}

/// Without the `ETCDCTL_*` variables of the environment.
fn command(ports: &[u16]) -> Command {
    let mut command = Command::new("etcdctl");
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.args(ports.iter().map(|port| format!("--endpoints=127.0.0.1:{port}")));
    command.arg("--write-out=json").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    command
}

/// What it prints. `None` after an error, which says nothing about the outcome of a write.
pub fn run(ports: &[u16], timeout_ms: u64, arguments: &str, input: &str) -> Option<String> {
    let mut command = command(ports);
    command.arg(format!("--command-timeout={timeout_ms}ms")).args(arguments.split(' '));
    let mut child = command.stdin(Stdio::piped()).spawn().expect("etcdctl starts");
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

#[derive(Default)]
struct Watching {
    events: Vec<Value>,
    child: Option<Child>,
    is_stopped: bool,
}

/// `etcdctl watch` from the first write of a cluster on, with old values. If it exits, the next one resumes after its last event.
pub struct Watch {
    shared: Arc<Mutex<Watching>>,
    thread: Option<JoinHandle<()>>,
}

impl Watch {
    pub fn start(ports: Vec<u16>, prefix: &'static str) -> Self {
        let shared = Arc::<Mutex<Watching>>::default();
        let own = shared.clone();
        let thread = thread::spawn(move || {
            while follow(&own, &ports, prefix) {
                thread::sleep(RESTART_PAUSE);
            }
        });
        Self { shared, thread: Some(thread) }
    }

    /// Of the last event.
    pub fn revision(&self) -> u64 {
        self.shared.lock().revision()
    }

    pub fn events(&self) -> Vec<Value> {
        self.shared.lock().events.clone()
    }
}

impl Watching {
    fn revision(&self) -> u64 {
        self.events.last().map_or(1, |event| event["kv"]["mod_revision"].as_u64().unwrap())
    }
}

/// Runs one process to its end. Returns `false` if the watch is stopped.
fn follow(shared: &Mutex<Watching>, ports: &[u16], prefix: &str) -> bool {
    let mut watching = shared.lock();
    if watching.is_stopped {
        return false;
    }
    let start = format!("--rev={}", watching.revision() + 1);
    let mut child = command(ports).args(["watch", "--prefix", prefix, "--prev-kv", &start]).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    watching.child = Some(child);
    drop(watching);
    // Only the last line of a killed process is not JSON.
    for response in lines.map_while(|line| serde_json::from_str::<Value>(&line.ok()?).ok()) {
        shared.lock().events.extend(response["Events"].as_array().cloned().unwrap_or_default());
    }
    let mut child = shared.lock().child.take().unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    true
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut watching = self.shared.lock();
        watching.is_stopped = true;
        // It may have exited already.
        drop(watching.child.as_mut().map(Child::kill));
        drop(watching);
        drop(self.thread.take().map(JoinHandle::join));
    }
}
