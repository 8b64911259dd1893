//! A second process of this binary, which kills a process group if its supervisor dies.
//!
//! It reads the id of the group, and then waits for the end of its input. If the supervisor dies before it has sent the id, the
//! program may already run. The watchdog then finds it by a variable of its environment.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::{env, fs};

use rustix::process::{kill_process_group, Pid, Signal};
use vaultdb_kv::failpoint;

/// Has `NAME=VALUE` of that variable. Not `VAULTDB_…`: those variables are settings.
const VARIABLE: &str = "VAULT_WATCHDOG";

/// Dropping it leaves the group alone.
pub struct Watchdog(Option<Child>);

impl Watchdog {
    pub fn start(variable: &str, value: &str) -> io::Result<Self> {
        let mut command = Command::new(own_binary());
        // Under another name, it survives `pkill vaultdb`.
        command.arg0("watchdog").env(VARIABLE, format!("{variable}={value}")).process_group(0);
        let child = command.stdin(Stdio::piped()).spawn();
        child
            .map(|child| Self(Some(child)))
            .map_err(|error| io::Error::other(format!("its watchdog: {error}")))
    }

    pub fn guard(&mut self, group: Pid) {
        failpoint::stall("group-unannounced");
        if let Some(input) = self.0.as_mut().and_then(|child| child.stdin.as_mut()) {
            // Somebody may have killed it. That is no reason to stop the program.
            let _ = writeln!(input, "{}", group.as_raw_nonzero());
        }
    }

    /// The id of a child that was reaped may soon be that of another process.
    pub fn note_reaped(&mut self, child: Pid) {
        self.0.take_if(|own| Pid::from_child(own) == child);
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}

/// Returns `false` at once, unless this process was started as a watchdog.
pub fn serve() -> bool {
    let Ok(marker) = env::var(VARIABLE) else { return false };
    let groups = match parse_pid(io::read_to_string(io::stdin()).unwrap_or_default().trim()) {
        Some(group) => vec![group],
        None => processes_with(&marker),
    };
    for group in groups {
        // Only the leader has the id of the group, and it may have ended.
        let _ = kill_process_group(group, Signal::KILL);
    }
    true
}

fn processes_with(marker: &str) -> Vec<Pid> {
    let has_marker =
        |environment: Vec<u8>| environment.split(|byte| *byte == 0).any(|one| one == marker.as_bytes());
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes
        .filter(|process| fs::read(process.path().join("environ")).is_ok_and(has_marker))
        .filter_map(|process| parse_pid(process.file_name().to_str()?))
        .collect()
}

fn parse_pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok().filter(|id| *id > 1)?)
}

/// The link of Linux still works after an upgrade has replaced the file.
fn own_binary() -> PathBuf {
    let link = Some(PathBuf::from("/proc/self/exe")).filter(|link| link.exists());
    link.or_else(|| env::current_exe().ok())
        .or_else(|| env::args_os().next().map(PathBuf::from))
        .unwrap_or_default()
}
