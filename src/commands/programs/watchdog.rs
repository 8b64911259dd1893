//! A second process of this binary, which kills the processes of a program if its supervisor dies.
//!
//! The watchdog reads the id of the program's group, and then waits for the end of its input. It also looks for a variable of the
//! program's environment. That finds orphans in other groups, and a program whose supervisor died before it had sent the id.

use std::env;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal};
use vaultdb_kv::failpoint;

use crate::commands::programs::processes::{groups_below, signal_groups, to_group};
use crate::hidden_args::withhold_token;

/// Has `NAME=VALUE` of that variable. Not `VAULTDB_…`: those variables are settings.
const VARIABLE: &str = "VAULT_WATCHDOG";
/// A process can begin a new group between the search and the signal.
const KILL_ROUNDS: usize = 3;

/// Dropping it leaves the program alone.
pub struct Watchdog(Option<Child>);

impl Watchdog {
    pub fn start(variable: &str, value: &str) -> io::Result<Self> {
        let mut command = Command::new(own_binary());
        // Under another name, it survives `pkill vaultdb`.
        command.arg0("watchdog").env(VARIABLE, format!("{variable}={value}")).process_group(0);
        withhold_token(&mut command);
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
    let announced = io::read_to_string(io::stdin()).unwrap_or_default().trim().parse().ok();
    for _ in 0..KILL_ROUNDS {
        let mut groups =
            groups_below(|process| Some(process.group) == announced || process.was_started_with(&marker));
        groups.extend(announced.and_then(to_group));
        signal_groups(&groups, Signal::KILL);
    }
    true
}

/// The link of Linux still works after an upgrade has replaced the file.
fn own_binary() -> PathBuf {
    let link = Some(PathBuf::from("/proc/self/exe")).filter(|link| link.exists());
    link.or_else(|| env::current_exe().ok())
        .or_else(|| env::args_os().next().map(PathBuf::from))
        .unwrap_or_default()
}
