//! `vaultdb watch`: prints changes until it is interrupted.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use vaultdb_client::{Cluster, Event, WatchOptions};
use vaultdb_kv::Revision;

use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{print_part, show_key, to_json, Output};
use crate::failure::Failure;

#[derive(Debug, Args)]
pub struct WatchArgs {
    /// Only keys that begin with this [default: all keys]
    #[arg(default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// Only this key
    #[arg(long, conflicts_with = "prefix")]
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
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl WatchArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let options = WatchOptions { since: self.since, before: self.before };
        let mut watch = match &self.key {
            Some(key) => cluster.watch_key(key.as_bytes(), options).await?,
            None => cluster.watch(self.prefix.as_bytes(), options).await?,
        };
        for _ in 0..self.count.unwrap_or(u64::MAX) {
            let events = watch.next().await.map_err(|error| {
                Failure::Other(format!("the watch ended after revision {}: {error}", watch.revision()))
            })?;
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
}

fn describe(Event { key, revision, before, after, .. }: &Event) -> String {
    let key = show_key(key);
    let was = before.as_ref().map(|before| format!(" (was {})", show_key(&before.value))).unwrap_or_default();
    match after {
        Some(after) => format!("{revision} set {key} = {}{was}\n", show_key(&after.value)),
        None => format!("{revision} delete {key}{was}\n"),
    }
}
