//! Starts the program again in the same process, so that a node needs no supervisor for it. A process has only one consensus.

use std::env;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use crate::failure::Failure;
use crate::stderr_queue;

/// Returns only if it fails. The exit code then asks the supervisor for the restart.
pub fn start_again() -> Failure {
    stderr_queue::drain();
    let mut args = env::args_os();
    let name = args.next().unwrap_or_default();
    let error =
        program().map_or_else(|error| error, |program| Command::new(program).arg0(name).args(args).exec());
    Failure::Unfit(format!("this node must be started again, and cannot do that itself: {error}"))
}

/// The path as it was started, because the process is named after it. That may be a link with the name `etcd`.
#[cfg(target_os = "linux")]
fn program() -> io::Result<PathBuf> {
    let started = rustix::param::linux_execfn().to_str();
    started.map_or_else(|_| env::current_exe(), std::path::absolute)
}

#[cfg(not(target_os = "linux"))]
fn program() -> io::Result<PathBuf> {
    env::current_exe()
}
