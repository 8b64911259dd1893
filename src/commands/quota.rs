//! `vaultdb quota`.

use clap::{ArgGroup, Args, Subcommand};
use vaultdb_client::{Cluster, Quota, QuotaUsage};
use vaultdb_kv::units::{parse_size, show_size};

use crate::commands::client_args::ClusterArgs;
use crate::commands::output::show_key;
use crate::failure::Failure;

#[derive(Debug, Args)]
#[command(mut_args = |flag| flag.global(true))]
pub struct QuotaArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Lists the quotas and how much of each is used; this is the default.
    List,
    /// Sets or replaces the quota of a prefix.
    #[command(group = ArgGroup::new("limits").required(true).multiple(true))]
    Set {
        /// The beginning of the keys; '' means all keys
        prefix: String,
        /// The most bytes of keys and values, such as 1GiB
        #[arg(long, value_name = "SIZE", group = "limits", value_parser = parse_size)]
        bytes: Option<u64>,
        /// The most keys
        #[arg(long, value_name = "N", group = "limits")]
        keys: Option<u64>,
    },
    /// Removes the quota of a prefix.
    Remove {
        /// The prefix, as it was set
        prefix: String,
    },
}

impl QuotaArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let (quotas, output) = (cluster.quotas(), self.cluster.output);
        match self.action.unwrap_or(Action::List) {
            Action::List => {
                let list = quotas.list().await?;
                output.print(&describe(&list.quotas), &list)
            }
            Action::Set { prefix, bytes, keys } => {
                let quota = Quota { bytes_max: bytes, keys_max: keys };
                output.print(
                    &format!("the quota of {} is {quota}", show_prefix(&prefix)),
                    &quotas.set(&prefix, quota).await?,
                )
            }
            Action::Remove { prefix } => match quotas.remove(&prefix).await? {
                changed if changed.existed => {
                    output.print(&format!("removed the quota of {}", show_prefix(&prefix)), &changed)
                }
                _ => Err(Failure::Other(format!(
                    "{} has no quota: see `vaultdb quota list`",
                    show_prefix(&prefix)
                ))),
            },
        }
    }
}

pub fn describe(quotas: &[QuotaUsage]) -> String {
    let head = ["BYTES", "QUOTA", "KEYS", "QUOTA", "PREFIX"].map(str::to_owned);
    let rows = quotas.iter().map(|usage| {
        let [bytes_max, keys_max] =
            [usage.bytes_max.map(show_size), usage.keys_max.map(|keys| keys.to_string())]
                .map(|limit| limit.unwrap_or_else(|| "-".into()));
        [show_size(usage.bytes), bytes_max, usage.keys.to_string(), keys_max, show_prefix(&usage.prefix)]
    });
    let line = |[bytes, bytes_max, keys, keys_max, prefix]: [String; 5]| {
        format!("{bytes:>11} {bytes_max:>10} {keys:>10} {keys_max:>10}  {prefix}")
    };
    Vec::from_iter([head].into_iter().chain(rows).map(line)).join("\n")
}

fn show_prefix(prefix: &str) -> String {
    match prefix {
        "" => "(all keys)".into(),
        _ => show_key(prefix.as_bytes()),
    }
}
