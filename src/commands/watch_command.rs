//! `vaultdb watch PREFIX -- COMMAND`: runs a command after keys have changed.
//!
//! Invariant: each change is given to exactly one run, which begins after it. Runs never overlap.

use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::Command;
use std::thread;

use vaultdb_client::Event;
use vaultdb_kv::Revision;

use crate::commands::bursts::{Burst, Bursts};
use crate::commands::output::remark;
use crate::commands::process_group::{not_started, ProcessGroup, Signals, EXIT_SIGNALLED};
use crate::failure::Failure;

/// Ends after `revisions` of them, with the exit code of the last run.
pub async fn run_on_changes(
    mut bursts: Bursts<'_>,
    command: &[OsString],
    runs_at_start: bool,
    mut revisions: u64,
) -> Result<(), Failure> {
    let mut stop = Signals::of_stop()?;
    let mut code =
        if runs_at_start { run(command, Burst::default(), bursts.watch.revision()).await? } else { 0 };
    while revisions > 0 {
        let burst = tokio::select! {
            // A signal during a run has been passed on to the command, and waits here.
            biased;
            signal = stop.next() => return Err(Failure::Exit(EXIT_SIGNALLED + signal.as_raw())),
            burst = bursts.next(revisions) => burst?,
        };
        revisions -= burst.revisions;
        code = run(command, burst, bursts.watch.revision()).await?;
    }
    match code {
        0 => Ok(()),
        code => Err(Failure::Exit(code)),
    }
}

/// Returns the exit code. `reached` is the revision of a run without changes.
async fn run(command: &[OsString], burst: Burst, reached: Revision) -> Result<i32, Failure> {
    let revision = burst.last.as_ref().map_or(reached, |last| last.revision);
    let mut group = start(command, burst, revision).map_err(|error| not_started(&command[0], &error))?;
    let code = group.wait().await;
    // The command may have started a server.
    group.release();
    if code != 0 {
        remark(&format!("{} failed with exit code {code} at revision {revision}", command[0].display()));
    }
    Ok(code)
}

fn start(
    words: &[OsString],
    Burst { input, last, .. }: Burst,
    revision: Revision,
) -> io::Result<ProcessGroup> {
    let (kind, key) = match &last {
        None => ("start", &[][..]),
        Some(Event { key, after, .. }) => (if after.is_some() { "set" } else { "delete" }, &key[..]),
    };
    // No variable can hold a zero byte.
    let key = OsStr::from_bytes(if key.contains(&0) { &[] } else { key });
    let (reader, mut writer) = io::pipe()?;
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).stdin(reader);
    command.env("VAULT_EVENT", kind).env("VAULT_KEY", key).env("VAULT_REVISION", revision.to_string());
    let group = ProcessGroup::start_run(&mut command)?;
    // The command need not read its input.
    thread::Builder::new().spawn(move || writer.write_all(input.as_bytes()))?;
    Ok(group)
}
