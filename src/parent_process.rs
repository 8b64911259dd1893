//! Ends a child process together with its parent, even if the parent is killed. Only Linux offers that.

use std::os::unix::process::parent_id;
use std::process::Command;

use crate::failure::Failure;

/// Not `VAULTDB_…`: those variables are settings.
const VARIABLE: &str = "VAULT_PARENT_PID";

/// Called by the parent. It must start the command on its main thread: Linux watches that thread, not the process.
pub fn tie_to_this_process(command: &mut Command) {
    command.env(VARIABLE, std::process::id().to_string());
}

/// Called by the child. Does nothing unless the parent has asked for it.
///
/// # Errors
/// If the parent has already exited.
pub fn exit_with_parent() -> Result<(), Failure> {
    let Ok(parent) = std::env::var(VARIABLE) else { return Ok(()) };
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))
        .expect("SIGKILL is a valid signal");
    match parent == parent_id().to_string() {
        true => Ok(()),
        false => Err(Failure::Other(format!("the parent process {parent} has exited"))),
    }
}
