//! The `vaultdb` process: a node, or a command for nodes and their data.
//!
//! Where to start reading:
//!
//! - `node.rs` starts and stops the parts in order.
//! - `commands/command.rs` lists the commands, and `commands/output.rs` escapes what they send to a terminal.
//! - `commands/import/records.rs` recognizes formats.
//! - `input_file.rs` reads the files that users name, with `kv/src/text.rs`; `kv/src/units.rs` and `kv/src/moment.rs` parse all durations
//!   and times.
//! - `failure.rs` has the exit codes, and `advice.rs` adds the next step to an error message.
//! - `security/` decides whether the node uses TLS and tokens.
//! - `memory.rs` finds the memory budget, which `config/src/memory.rs` divides (ADR 28). A share decides whether a request waits or is
//!   refused, never what a log entry does.
//! - `commands/saved/` reads keys from a backup, and undoes from it with ordinary transactions.
//! - `commands/programs/supervisor.rs` runs the programs of `run`, `lock` and `watch`, and `stopping.rs` decides how they end.
//! - `commands/etcd/` translates etcd's flags for etcd mode (ADR 48).

mod advice;
mod cluster_settings;
mod commands;
mod continuous_backup;
mod data_dir_lock;
mod disk_wait;
mod escape;
mod etcd_layout;
mod etcd_mode;
mod failure;
mod hidden_args;
mod home_paths;
mod input_file;
mod logging;
mod memory;
mod node;
mod node_options;
mod panics;
mod parent_process;
mod repeated_logs;
mod security;
mod servers;
mod service_manager;
mod stderr_queue;

use std::io::Write;

use commands::Command;
use hidden_args::{given_args, hide_tokens};
use rustix::fs::Mode;

/// Runs the command that the arguments of the process name, and exits with its code.
pub fn run() {
    commands::signals::unblock_all();
    if commands::programs::watchdog::serve() {
        return;
    }
    memory::tune_allocator();
    let result = Command::parse(given_args(), std::env::vars_os()).and_then(|command| {
        if !command.has_etcd_flags() {
            hide_tokens();
        }
        // Other users of the machine get no access to what the process writes. A user's program keeps the user's mask.
        if !command.runs_user_program() {
            rustix::process::umask(Mode::RWXG | Mode::RWXO);
        }
        command.run()
    });
    // The queue is drained first, because a full one would have no room for the reason of a failure.
    stderr_queue::drain();
    let code = result.map_or_else(|failure| failure.report(), |()| 0);
    stderr_queue::drain();
    let _ = std::io::stdout().flush();
    // The process skips its exit handlers. A thread may still wait for a disk that hangs, and RocksDB's handlers abort the process
    // if a thread still uses RocksDB.
    signal_hook::low_level::exit(code);
}
