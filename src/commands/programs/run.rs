//! `vaultdb run PREFIX -- COMMAND`: starts a program with the keys as its variables.
//!
//! Invariants: the program starts only with all keys of one revision, and two runs never overlap. Neither an outage of
//! the cluster nor keys that it could not start with stop the program.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::time::Duration;

use clap::Args;
use vaultdb_client::{Cluster, Item, RequestError, WatchOptions};
use vaultdb_kv::units::parse_duration;

use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{remark, show_key};
use crate::commands::prefix::{neighbors_warning, warn_and_ask, PrefixOrAll};
use crate::commands::programs::bursts::{Bursts, Watched};
use crate::commands::programs::outage::RetryPolicy;
use crate::commands::programs::stopping::{Policy, Stop};
use crate::commands::programs::supervisor::{exit_with, not_started, to_command, Outcome, Supervisor};
use crate::commands::programs::variables::{VariableArgs, Variables};
use crate::failure::Failure;

/// Linux usually allows 2 MiB for the arguments and variables of a program, with a pointer and two more bytes for each.
const ENVIRONMENT_BYTES_MAX: usize = 1 << 20;
const VARIABLE_OVERHEAD_BYTES: usize = 10;
/// A listing begins again if its node restarts and its revision is compacted between two pages.
const LISTINGS_MAX: usize = 100;
const TOO_LARGE: &str =
    "the keys with this prefix have more than 1 MiB, which is too much for environment variables";

const AFTER_HELP: &str = "\
A name is the key without the prefix, with _ for each character other than a letter or a digit.
The command is not started if there is no key, or if a key cannot become a variable.
It waits out any outage of the cluster, unless --timeout is given. The exit code is that of the command.

Example:
  vaultdb run shop/ --upcase --restart -- ./server";

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct RunArgs {
    #[command(flatten)]
    prefix: PrefixOrAll,
    /// Stop the command and start it again when the environment variables change
    #[arg(long)]
    restart: bool,
    /// The time between SIGTERM and SIGKILL [default: 10s, but no limit for the command after a signal from outside]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "restart")]
    grace: Option<Duration>,
    /// Wait a random time up to this before a restart, so that several instances do not restart at once
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "restart")]
    splay: Option<Duration>,
    /// Go on although the prefix covers several folders
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    variables: VariableArgs,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// What the program was last started with.
struct Start {
    variables: Variables,
    /// Whether the user has agreed to a prefix that covers several folders.
    takes_neighbors: bool,
}

impl RunArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let prefix = self.prefix.get()?;
        if self.restart {
            return self.supervise(cluster, prefix).await;
        }
        let Start { variables, .. } = self.read_first(cluster, prefix).await?;
        // The program takes the place of this process, and so gets its terminal and its signals.
        let error = to_command(&self.command).envs(environment(&variables)).exec();
        Err(not_started(&self.command[0], &error))
    }

    async fn supervise(&self, cluster: &Cluster, prefix: &[u8]) -> Result<(), Failure> {
        // A program must not keep running on keys that it may no longer read.
        let retry_policy = self.cluster.retry_policy().limiting_wait_for_credentials();
        let splay = self.splay.unwrap_or_default();
        // The watch begins before the read, so no change falls between them.
        let mut bursts =
            Bursts::begin(cluster, Watched::Prefix(prefix), WatchOptions::default(), retry_policy, splay)
                .await?;
        let mut start = self.read_first(cluster, prefix).await?;
        let mut supervisor = Supervisor::new(Policy::Job { grace: self.grace })?;
        loop {
            let program =
                supervisor.start_run(to_command(&self.command).envs(environment(&start.variables)), None)?;
            let change =
                async { (Stop::Graceful, self.read_changed(cluster, prefix, &mut bursts, &start).await) };
            start.variables = match program.supervise(change).await {
                Outcome::Exited(code) => return exit_with(code),
                Outcome::Interrupted(changed) => changed?,
            };
            remark(&format!("the keys have changed: starting {} again", self.command[0].display()));
        }
    }

    async fn read_first(&self, cluster: &Cluster, prefix: &[u8]) -> Result<Start, Failure> {
        let items = read(cluster, prefix, self.cluster.retry_policy())
            .await?
            .ok_or_else(|| Failure::Other(TOO_LARGE.into()))?;
        let neighbors = neighbors_warning(prefix, &items);
        let takes_neighbors = self.yes || neighbors.is_some();
        warn_and_ask(neighbors, self.yes)?;
        let refusal =
            |reason| Failure::Other(format!("{} is not started: {reason}", self.command[0].display()));
        Ok(Start { variables: self.convert(prefix, items).map_err(refusal)?, takes_neighbors })
    }

    /// Waits until the keys give other variables, with which the program could start.
    async fn read_changed(
        &self,
        cluster: &Cluster,
        prefix: &[u8],
        bursts: &mut Bursts<'_>,
        current: &Start,
    ) -> Result<Variables, Failure> {
        loop {
            bursts.next(u64::MAX).await?;
            let items = read(cluster, prefix, bursts.retry_policy).await?;
            let variables = items.ok_or_else(|| TOO_LARGE.to_owned()).and_then(|items| {
                match neighbors_warning(prefix, &items) {
                    Some(warning) if !current.takes_neighbors => return Err(warning),
                    Some(warning) => remark(&warning),
                    None => {}
                }
                self.convert(prefix, items)
            });
            match variables {
                Ok(variables) if variables == current.variables => {}
                Ok(variables) => return Ok(variables),
                // Otherwise one mistaken write would stop all instances of the program.
                Err(reason) => remark(&format!("the command keeps its environment variables: {reason}")),
            }
        }
    }

    fn convert(&self, prefix: &[u8], items: Vec<Item>) -> Result<Variables, String> {
        match self.variables.convert(prefix, items)? {
            variables if !variables.is_empty() => Ok(variables),
            _ if prefix.is_empty() => Err("the cluster has no key".into()),
            _ => {
                Err(format!("no key has the prefix {}: check it, or write the keys first", show_key(prefix)))
            }
        }
    }
}

fn environment(variables: &Variables) -> impl Iterator<Item = (&String, &OsStr)> {
    variables.iter().map(|(name, value)| (name, OsStr::from_bytes(value)))
}

/// Returns `None` if the keys are too large.
async fn read(
    cluster: &Cluster,
    prefix: &[u8],
    mut retry_policy: RetryPolicy,
) -> Result<Option<Vec<Item>>, RequestError> {
    let mut listings = 1;
    loop {
        match retry_policy.retry(async || list(cluster, prefix).await).await {
            Err(error) if error.code() == Some("compacted") && listings < LISTINGS_MAX => listings += 1,
            result => return result,
        }
    }
}

async fn list(cluster: &Cluster, prefix: &[u8]) -> Result<Option<Vec<Item>>, RequestError> {
    let mut listing = cluster.list(prefix).await?;
    let mut items = Vec::new();
    let mut bytes = 0;
    while let Some(page) = listing.next_page().await? {
        for Item { key, value, .. } in &page {
            bytes += VARIABLE_OVERHEAD_BYTES + key.len() + value.as_ref().map_or(0, |value| value.len());
        }
        if bytes > ENVIRONMENT_BYTES_MAX {
            return Ok(None);
        }
        items.extend(page);
    }
    Ok(Some(items))
}
