//! `vaultdb run PREFIX... -- COMMAND`: starts a program with the keys as its variables.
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
use crate::commands::prefix::{neighbors_warning, warn_and_ask, FurtherPrefixes, PrefixOrAll};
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
const TOO_LARGE: &str = "the keys have more than 1 MiB, which is too much for environment variables";

const AFTER_HELP: &str = "\
A name is the key without the prefix, with _ for each character other than a letter or a digit.
With several prefixes, a later one overrides an earlier one.
The command is not started if a prefix has no key, or if a key cannot become a variable.
It waits out any outage of the cluster, unless --timeout is given. The exit code is that of the command.

Example:
  vaultdb run common/ shop/ --upcase --restart -- ./server";

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct RunArgs {
    #[command(flatten)]
    prefix: PrefixOrAll,
    #[command(flatten)]
    further: FurtherPrefixes,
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
        let prefixes = &self.further.after(self.prefix.get()?)?;
        if self.restart {
            return self.supervise(cluster, prefixes).await;
        }
        let Start { variables, .. } = self.read_first(cluster, prefixes).await?;
        // The program takes the place of this process, and so gets its terminal and its signals.
        let error = to_command(&self.command).envs(environment(&variables)).exec();
        Err(not_started(&self.command[0], &error))
    }

    async fn supervise(&self, cluster: &Cluster, prefixes: &[&[u8]]) -> Result<(), Failure> {
        // A program must not keep running on keys that it may no longer read.
        let retry_policy = self.cluster.retry_policy().limiting_wait_for_credentials();
        let splay = self.splay.unwrap_or_default();
        // The watch begins before the read, so no change falls between them.
        let mut bursts =
            Bursts::begin(cluster, Watched::Prefixes(prefixes), WatchOptions::default(), retry_policy, splay)
                .await?;
        let mut start = self.read_first(cluster, prefixes).await?;
        let mut supervisor = Supervisor::new(Policy::Job { grace: self.grace })?;
        loop {
            let program =
                supervisor.start_run(to_command(&self.command).envs(environment(&start.variables)), None)?;
            let change =
                async { (Stop::Graceful, self.read_changed(cluster, prefixes, &mut bursts, &start).await) };
            start.variables = match program.supervise(change).await {
                Outcome::Exited(code) => return exit_with(code),
                Outcome::Interrupted(changed) => changed?,
            };
            remark(&format!("the keys have changed: starting {} again", self.command[0].display()));
        }
    }

    async fn read_first(&self, cluster: &Cluster, prefixes: &[&[u8]]) -> Result<Start, Failure> {
        let layers = read(cluster, prefixes, self.cluster.retry_policy())
            .await?
            .ok_or_else(|| Failure::Other(TOO_LARGE.into()))?;
        let neighbors = neighbors_of(&layers);
        let takes_neighbors = self.yes || neighbors.is_some();
        warn_and_ask(neighbors, self.yes)?;
        let refusal =
            |reason| Failure::Other(format!("{} is not started: {reason}", self.command[0].display()));
        Ok(Start { variables: self.convert(layers).map_err(refusal)?, takes_neighbors })
    }

    /// Waits until the keys give other variables, with which the program could start.
    async fn read_changed(
        &self,
        cluster: &Cluster,
        prefixes: &[&[u8]],
        bursts: &mut Bursts<'_>,
        current: &Start,
    ) -> Result<Variables, Failure> {
        loop {
            bursts.next(u64::MAX).await?;
            let layers = read(cluster, prefixes, bursts.retry_policy).await?;
            let variables = layers.ok_or_else(|| TOO_LARGE.to_owned()).and_then(|layers| {
                match neighbors_of(&layers) {
                    Some(warning) if !current.takes_neighbors => return Err(warning),
                    Some(warning) => remark(&warning),
                    None => {}
                }
                self.convert(layers)
            });
            match variables {
                Ok(variables) if variables == current.variables => {}
                Ok(variables) => return Ok(variables),
                // Otherwise one mistaken write would stop all instances of the program.
                Err(reason) => remark(&format!("the command keeps its environment variables: {reason}")),
            }
        }
    }

    /// A layer without a key is refused, because its prefix may be mistyped. The empty key of a folder marks one that is meant to be empty.
    fn convert(&self, layers: Vec<Layer<'_>>) -> Result<Variables, String> {
        let no_key = |prefix: &[u8]| match prefix {
            [] => "the cluster has no key".to_owned(),
            _ => format!("no key has the prefix {}: check it, or write the keys first", show_key(prefix)),
        };
        let first_prefix = layers[0].prefix;
        let mut variables = Variables::new();
        for Layer { prefix, items } in layers {
            if items.is_empty() {
                return Err(no_key(prefix));
            }
            variables.extend(self.variables.convert(prefix, items)?);
        }
        match variables.is_empty() {
            true => Err(no_key(first_prefix)),
            false => Ok(variables),
        }
    }
}

/// The keys with one of the prefixes.
struct Layer<'a> {
    prefix: &'a [u8],
    items: Vec<Item>,
}

fn neighbors_of(layers: &[Layer<'_>]) -> Option<String> {
    layers.iter().find_map(|layer| neighbors_warning(layer.prefix, &layer.items))
}

fn environment(variables: &Variables) -> impl Iterator<Item = (&String, &OsStr)> {
    variables.iter().map(|(name, value)| (name, OsStr::from_bytes(value)))
}

/// Returns `None` if the keys are too large.
async fn read<'a>(
    cluster: &Cluster,
    prefixes: &[&'a [u8]],
    mut retry_policy: RetryPolicy,
) -> Result<Option<Vec<Layer<'a>>>, RequestError> {
    let mut listings = 1;
    loop {
        match retry_policy.retry(async || list(cluster, prefixes).await).await {
            Err(error) if error.code() == Some("compacted") && listings < LISTINGS_MAX => listings += 1,
            result => return result,
        }
    }
}

/// Reads all layers at the revision of the first one.
async fn list<'a>(cluster: &Cluster, prefixes: &[&'a [u8]]) -> Result<Option<Vec<Layer<'a>>>, RequestError> {
    let mut layers = Vec::new();
    let mut revision = None;
    let mut bytes = 0;
    for prefix in prefixes {
        let mut listing = cluster.at(revision).list(prefix).await?;
        revision = Some(listing.revision());
        let mut items = Vec::new();
        while let Some(page) = listing.next_page().await? {
            for Item { key, value, .. } in &page {
                bytes += VARIABLE_OVERHEAD_BYTES + key.len() + value.as_ref().map_or(0, |value| value.len());
            }
            if bytes > ENVIRONMENT_BYTES_MAX {
                return Ok(None);
            }
            items.extend(page);
        }
        layers.push(Layer { prefix, items });
    }
    Ok(Some(layers))
}
