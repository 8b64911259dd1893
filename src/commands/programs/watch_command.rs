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

use crate::commands::output::remark;
use crate::commands::programs::bursts::{Burst, Bursts};
use crate::commands::programs::supervisor::{background_command, exit_with, not_started, Supervisor};
use crate::failure::Failure;

/// Ends after `revisions` of them, with the exit code of the last run.
pub async fn run_on_changes(
    mut bursts: Bursts<'_>,
    words: &[OsString],
    runs_at_start: bool,
    mut revisions: u64,
) -> Result<(), Failure> {
    let (mut supervisor, mut code) = (Supervisor::new()?.ending_at_hangup(), 0);
    if runs_at_start {
        code = run(&mut supervisor, words, Burst::default(), bursts.watch.revision()).await?;
    }
    while revisions > 0 {
        let burst = supervisor.between_runs(bursts.next(revisions)).await?;
        revisions -= burst.revisions;
        code = run(&mut supervisor, words, burst, bursts.watch.revision()).await?;
    }
    exit_with(code)
}

/// Returns the exit code. `reached` is the revision of a run without changes.
async fn run(
    supervisor: &mut Supervisor,
    words: &[OsString],
    burst: Burst,
    reached: Revision,
) -> Result<i32, Failure> {
    let revision = burst.last.as_ref().map_or(reached, |last| last.revision);
    let mut command = prepare(words, burst, revision).map_err(|error| not_started(&words[0], &error))?;
    let mut program = supervisor.start_run(&mut command)?;
    // It holds the input open, and so would keep the thread that writes it waiting.
    drop(command);
    let code = program.wait().await;
    // The command may have started a server.
    program.release().await;
    if code != 0 {
        remark(&format!("{} failed with exit code {code} at revision {revision}", words[0].display()));
    }
    Ok(code)
}

fn prepare(words: &[OsString], Burst { input, last, .. }: Burst, revision: Revision) -> io::Result<Command> {
    let (kind, key) = match &last {
        None => ("start", &[][..]),
        Some(Event { key, after, .. }) => (if after.is_some() { "set" } else { "delete" }, &key[..]),
    };
    // No variable can hold a zero byte.
    let key = OsStr::from_bytes(if key.contains(&0) { &[] } else { key });
    let (reader, mut writer) = io::pipe()?;
    let mut command = background_command(words);
    command
        .stdin(reader)
        .env("VAULT_EVENT", kind)
        .env("VAULT_KEY", key)
        .env("VAULT_REVISION", revision.to_string());
    // The command need not read its input.
    thread::Builder::new().spawn(move || writer.write_all(input.as_bytes()))?;
    Ok(command)
}
