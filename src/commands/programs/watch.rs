//! `vaultdb watch`: prints changes, or runs a command after them, until it is interrupted.

use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::future::pending;
use std::io::{self, PipeReader, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::Command;
use std::thread;
use std::time::Duration;

use clap::Args;
use vaultdb_client::{Cluster, Event, WatchOptions};
use vaultdb_kv::units::parse_duration;
use vaultdb_kv::Revision;

use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{print_part, remark, show_key, to_json, Output};
use crate::commands::prefix::{FurtherPrefixes, PrefixArgs};
use crate::commands::programs::bursts::{watch_ended, Burst, Bursts, Watched};
use crate::commands::programs::stopping::Policy;
use crate::commands::programs::supervisor::{exit_with, not_started, to_command, Outcome, Supervisor};
use crate::failure::Failure;

const AFTER_HELP: &str = "\
With a command, nothing is printed. It runs once after each burst of changes, never twice at a time,
and again at the next change if it has failed. Its standard input has the changes as lines of JSON.
VAULT_KEY, VAULT_EVENT (set, delete or start) and VAULT_REVISION describe the last one.
The watch then outlasts any outage, unless --timeout is given.

Example:
  vaultdb watch nginx/ -- systemctl reload nginx";

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct WatchArgs {
    #[command(flatten)]
    prefix: PrefixArgs,
    #[command(flatten)]
    further: FurtherPrefixes,
    /// Only this key
    #[arg(long, conflicts_with_all = ["prefix", "PREFIX"])]
    key: Option<OsString>,
    /// Begin after this revision [default: now]
    #[arg(long, value_name = "REVISION")]
    since: Option<Revision>,
    /// Also print the previous values
    #[arg(long)]
    before: bool,
    /// Exit after this many revisions
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Also run the command once at the start, when the watch has begun
    #[arg(long, requires = "command")]
    initial: bool,
    /// Wait a random time up to this before the command, so that several instances do not run it at once
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "command")]
    splay: Option<Duration>,
    /// The program to run after changes, and its arguments
    #[arg(last = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl WatchArgs {
    pub fn runs_command(&self) -> bool {
        !self.command.is_empty() && (self.prefix.given() != Ok(None) || self.key.is_some())
    }

    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let options = WatchOptions { since: self.since, before: self.before };
        let prefixes;
        let keys = match &self.key {
            Some(key) => Watched::Key(key.as_bytes()),
            None => {
                prefixes = self.further.after(self.prefix()?)?;
                Watched::Prefixes(&prefixes)
            }
        };
        let revisions = self.count.unwrap_or(u64::MAX);
        if self.runs_command() {
            let retry_policy = self.cluster.retry_policy();
            let splay = self.splay.unwrap_or_default();
            let bursts = Bursts::begin(cluster, keys, options, retry_policy, splay).await?;
            return run_on_changes(bursts, &self.command, self.initial, revisions).await;
        }
        let mut watch = keys.begin(cluster, options).await?;
        for _ in 0..revisions {
            let events = watch.next().await.map_err(|error| watch_ended(&watch, &error))?;
            let lines = events.iter().map(|event| match self.cluster.output {
                Output::Text => describe(event),
                Output::Json => to_json(event) + "\n",
            });
            if !print_part(lines.collect::<String>())? {
                break;
            }
        }
        Ok(())
    }

    /// As for other commands, a prefix that begins with a dash follows `--`. Any other word there is a command.
    fn prefix(&self) -> Result<&[u8], Failure> {
        let advice = "to run a command, give a prefix before --, or '' for all keys";
        match (self.prefix.given()?, &self.command[..]) {
            (Some(prefix), _) => Ok(prefix),
            (None, []) => Ok(&[]),
            (None, [prefix]) if !self.initial && prefix.as_bytes().starts_with(b"-") => Ok(prefix.as_bytes()),
            (None, _) => Err(Failure::usage(advice)),
        }
    }
}

fn describe(Event { key, revision, before, after, .. }: &Event) -> String {
    let key = show_key(key);
    let was = before.as_ref().map(|before| format!(" (was {})", show_key(&before.value))).unwrap_or_default();
    match after {
        Some(after) => format!("{revision} set {key} = {}{was}\n", show_key(&after.value)),
        None => format!("{revision} delete {key}{was}\n"),
    }
}

/// Gives each change to exactly one run of the command, which begins after it. Runs never overlap.
/// Ends after this many `revisions`, with the exit code of the last run.
async fn run_on_changes(
    mut bursts: Bursts<'_>,
    words: &[OsString],
    runs_at_start: bool,
    mut revisions: u64,
) -> Result<(), Failure> {
    let mut supervisor = Supervisor::new(Policy::Hook)?;
    let mut code = 0;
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
    let (mut command, input) =
        prepare(words, burst, revision).map_err(|error| not_started(&words[0], &error))?;
    let program = supervisor.start_run(&mut command, Some(input))?;
    // The command holds the input open, and so would keep the thread that writes it waiting.
    drop(command);
    let Outcome::Exited(code) = program.supervise::<Infallible>(pending()).await;
    if code != 0 {
        remark(&format!("{} failed with exit code {code} at revision {revision}", words[0].display()));
    }
    Ok(code)
}

fn prepare(
    words: &[OsString],
    Burst { input, last, .. }: Burst,
    revision: Revision,
) -> io::Result<(Command, PipeReader)> {
    let (kind, key) = match &last {
        None => ("start", &[][..]),
        Some(Event { key, after, .. }) => (if after.is_some() { "set" } else { "delete" }, &key[..]),
    };
    // No variable can hold a zero byte.
    let key = OsStr::from_bytes(if key.contains(&0) { &[] } else { key });
    let (reader, mut writer) = io::pipe()?;
    let mut command = to_command(words);
    command.env("VAULT_EVENT", kind).env("VAULT_KEY", key).env("VAULT_REVISION", revision.to_string());
    // A thread writes the input, because the command may never read it.
    thread::Builder::new().spawn(move || writer.write_all(input.as_bytes()))?;
    Ok((command, reader))
}
