//! `vaultdb watch PREFIX -- COMMAND`: runs a command after keys have changed.
//!
//! Invariant: each change is given to exactly one run, which begins after it. Runs never overlap. Changes do not queue up here
//! meanwhile: the watch is a position in the history of the cluster.

use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::{self, Command};
use std::thread;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{timeout_at, Instant};
use vaultdb_client::{Event, Watch};
use vaultdb_kv::{unix_ms, Revision};

use crate::commands::output::{remark, to_json};
use crate::commands::process_group::{ProcessGroup, Signals, EXIT_NOT_STARTED, EXIT_SIGNALLED};
use crate::failure::Failure;

/// A burst ends after this long without a change, or at one of the limits. Its last revision is never split.
const QUIET_TIME: Duration = Duration::from_millis(100);
const BURST_TIME_MAX: Duration = Duration::from_secs(1);
const BURST_BYTES_MAX: usize = 16 << 20;
const STOP_SIGNALS: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];

/// The changes for one run.
#[derive(Default)]
struct Burst {
    /// A line of JSON for each event.
    input: String,
    last: Option<Event>,
    revisions: u64,
}

/// Ends after `revisions` of them, with the exit code of the last run.
pub async fn run_on_changes(
    mut watch: Watch,
    command: &[OsString],
    runs_at_start: bool,
    mut revisions: u64,
) -> Result<(), Failure> {
    let mut stop = Signals::catch(STOP_SIGNALS, [])
        .map_err(|error| Failure::Other(format!("cannot catch signals: {error}")))?;
    let mut code = if runs_at_start { run(command, Burst::default(), watch.revision()).await? } else { 0 };
    while revisions > 0 {
        let burst = tokio::select! {
            // A signal during a run has been passed on to the command, and waits here.
            biased;
            signal = stop.next() => return Err(Failure::Exit(EXIT_SIGNALLED + signal.as_raw())),
            burst = gather(&mut watch, revisions) => burst?,
        };
        revisions -= burst.revisions;
        code = run(command, burst, watch.revision()).await?;
    }
    match code {
        0 => Ok(()),
        code => Err(Failure::Exit(code)),
    }
}

pub async fn next_events(watch: &mut Watch) -> Result<Vec<Event>, Failure> {
    let events = watch.next().await;
    events.map_err(|error| {
        Failure::Other(format!("the watch ended after revision {}: {error}", watch.revision()))
    })
}

async fn gather(watch: &mut Watch, revisions_max: u64) -> Result<Burst, Failure> {
    let mut events = next_events(watch).await?;
    let (mut burst, end) = (Burst::default(), Instant::now() + BURST_TIME_MAX);
    loop {
        burst.input.extend(events.iter().map(|event| to_json(event) + "\n"));
        burst.last = events.pop();
        burst.revisions += 1;
        if burst.revisions == revisions_max || burst.input.len() >= BURST_BYTES_MAX || Instant::now() >= end {
            return Ok(burst);
        }
        match timeout_at(end.min(Instant::now() + QUIET_TIME), watch.next()).await {
            Ok(Ok(more)) => events = more,
            // An error that lasts is reported after this run.
            _ => return Ok(burst),
        }
    }
}

/// Returns the exit code. `reached` is the revision of a run without changes.
async fn run(command: &[OsString], burst: Burst, reached: Revision) -> Result<i32, Failure> {
    let revision = burst.last.as_ref().map_or(reached, |last| last.revision);
    let mut group = start(command, burst, revision).map_err(|error| {
        remark(&format!("cannot start {}: {error}", command[0].display()));
        Failure::Exit(EXIT_NOT_STARTED)
    })?;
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
    let group = ProcessGroup::start(&mut command, "VAULT_RUN", &format!("{}-{}", process::id(), unix_ms()))?;
    // The command need not read its input.
    thread::Builder::new().spawn(move || writer.write_all(input.as_bytes()))?;
    Ok(group)
}
