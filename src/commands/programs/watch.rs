//! `vaultdb watch`: prints changes, or runs a command after them, until it is interrupted.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::Args;
use vaultdb_client::{Cluster, Event, WatchOptions};
use vaultdb_kv::units::parse_duration;
use vaultdb_kv::Revision;

use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{is_terminal, print_part, remark, show_key, to_json, Output};
use crate::commands::prefix::PrefixArgs;
use crate::commands::programs::bursts::{watch_ended, Bursts, Watched};
use crate::commands::programs::watch_command::run_on_changes;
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
        let keys = match &self.key {
            Some(key) => Watched::Key(key.as_bytes()),
            None => Watched::Prefix(self.prefix()?),
        };
        let revisions = self.count.unwrap_or(u64::MAX);
        if self.runs_command() {
            let (patience, splay) = (self.cluster.patience(), self.splay.unwrap_or_default());
            let bursts = Bursts::begin(cluster, keys, options, patience, splay).await?;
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

    /// As for other commands, a single word after `--` is an argument that may begin with a dash.
    fn prefix(&self) -> Result<&[u8], Failure> {
        let advice = "to run a command, give a prefix before --, or '' for all keys";
        match (self.prefix.given()?, &self.command[..]) {
            (Some(prefix), _) => Ok(prefix),
            (None, []) => Ok(&[]),
            (None, [prefix]) if !self.initial => {
                if is_terminal() {
                    remark(&format!("watching the prefix {}; {advice}", show_key(prefix.as_bytes())));
                }
                Ok(prefix.as_bytes())
            }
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
