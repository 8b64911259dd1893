//! `vaultdb run PREFIX -- COMMAND`: starts a program with the keys as its variables.
//!
//! Invariants: the variables are those of one revision, and two runs never overlap. An outage of the cluster does not stop the program.

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use clap::Args;
use futures::FutureExt;
use rustix::process::Signal;
use tokio::time::timeout;
use vaultdb_client::{Cluster, Item, RequestError, WatchOptions};
use vaultdb_kv::units::parse_duration;

use crate::commands::bursts::{Bursts, Watched};
use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{remark, show_key};
use crate::commands::process_group::{not_started, ProcessGroup, Signals, EXIT_SIGNALLED};
use crate::commands::variables::{VariableArgs, Variables};
use crate::failure::Failure;

/// Linux usually allows 2 MiB for the arguments and variables of a program, with a pointer and two more bytes for each.
const ENVIRONMENT_BYTES_MAX: usize = 1 << 20;
const VARIABLE_OVERHEAD_BYTES: usize = 10;
const TOO_LARGE: &str = "the keys with this prefix have more than 1 MiB, which is too much for variables";

const AFTER_HELP: &str = "\
A name is the key without the prefix, with _ for each character other than a letter or a digit.
It waits out any outage of the cluster, unless --timeout is given. The exit code is that of the command.

Example:
  vaultdb run shop/ --upcase --restart -- ./server";

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct RunArgs {
    /// The keys that begin with this become variables
    prefix: OsString,
    /// Stop the command and start it again when the variables change
    #[arg(long)]
    restart: bool,
    /// At a restart, the time between SIGTERM and SIGKILL
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "10s", requires = "restart")]
    grace: Duration,
    #[command(flatten)]
    variables: VariableArgs,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl RunArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        if self.restart {
            return self.supervise(cluster).await;
        }
        // The program takes the place of this process, and so gets its terminal and its signals.
        let error = self.command(&self.read_first(cluster).await?).exec();
        Err(not_started(&self.command[0], &error))
    }

    async fn supervise(&self, cluster: &Cluster) -> Result<(), Failure> {
        // The watch begins before the read, so no change falls between them.
        let keys = Watched::Prefix(self.prefix.as_bytes());
        let mut bursts =
            Bursts::begin(cluster, keys, WatchOptions::default(), self.cluster.patience()).await?;
        let mut variables = self.read_first(cluster).await?;
        let mut stop = Signals::of_stop()?;
        loop {
            let mut group = self.start(&variables)?;

            let changed = tokio::select! {
                biased;
                code = group.wait() => return if code == 0 { Ok(()) } else { Err(Failure::Exit(code)) },
                changed = self.read_changed(cluster, &mut bursts, &variables) => changed,
            };
            group.signal(Signal::TERM);
            // Dropping the group kills what is left of it.
            let _ = timeout(self.grace, group.wait()).await;
            // A program that was asked to end is not started again. Many take SIGHUP as a request to reload.
            if let Some(signal) =
                std::iter::from_fn(|| stop.next().now_or_never()).find(|signal| *signal != Signal::HUP)
            {
                return Err(Failure::Exit(EXIT_SIGNALLED + signal.as_raw()));
            }
            variables = changed?;
            remark(&format!("the keys have changed: starting {} again", self.command[0].display()));
        }
    }

    fn command(&self, variables: &Variables) -> Command {
        let mut command = Command::new(&self.command[0]);
        command
            .args(&self.command[1..])
            .envs(variables.iter().map(|(name, value)| (name, OsStr::from_bytes(value))));
        command
    }

    fn start(&self, variables: &Variables) -> Result<ProcessGroup, Failure> {
        let mut command = self.command(variables);
        // A group in the background is suspended when it reads the terminal.
        if io::stdin().is_terminal() {
            command.stdin(Stdio::null());
        }
        ProcessGroup::start_run(&mut command).map_err(|error| not_started(&self.command[0], &error))
    }

    async fn read_first(&self, cluster: &Cluster) -> Result<Variables, Failure> {
        self.read(cluster).await?.ok_or_else(|| Failure::Other(TOO_LARGE.into()))
    }

    /// Waits until the variables differ from the current ones.
    async fn read_changed(
        &self,
        cluster: &Cluster,
        bursts: &mut Bursts<'_>,
        current: &Variables,
    ) -> Result<Variables, Failure> {
        loop {
            bursts.next(u64::MAX).await?;
            match self.read(cluster).await? {
                Some(variables) if variables != *current => return Ok(variables),
                Some(_) => {}
                None => remark(&format!("the command keeps its variables: {TOO_LARGE}")),
            }
        }
    }

    /// Returns `None` if the keys are too large.
    async fn read(&self, cluster: &Cluster) -> Result<Option<Variables>, Failure> {
        let prefix = self.prefix.as_bytes();
        let Some(items) = self.cluster.patience().ask(async || list(cluster, prefix).await).await? else {
            return Ok(None);
        };
        if items.is_empty() {
            remark(&format!("no key has the prefix {}", show_key(prefix)));
        }
        let (variables, left_out) = self.variables.convert(prefix, items);
        left_out.iter().for_each(|sentence| remark(sentence));
        Ok(Some(variables))
    }
}

async fn list(cluster: &Cluster, prefix: &[u8]) -> Result<Option<Vec<Item>>, RequestError> {
    let (mut listing, mut items, mut bytes) = (cluster.list(prefix).await?, Vec::new(), 0);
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
