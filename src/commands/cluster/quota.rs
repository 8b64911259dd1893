//! `vaultdb quota`.

use clap::{ArgGroup, Args, Subcommand};
use vaultdb_client::{Cluster, Quota, QuotaUsage, WriteError};
use vaultdb_kv::quota::Forecast;
use vaultdb_kv::units::{parse_size, show_size};

use crate::commands::client_args::ClusterArgs;
use crate::commands::output::show_key;
use crate::commands::prefix::{doubt_changed_prefix, warn_and_ask, PrefixOrAll};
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
    /// Sets or replaces the quota of a prefix, or of all keys together.
    #[command(group = ArgGroup::new("limits").required(true).multiple(true))]
    Set {
        #[command(flatten)]
        prefix: PrefixOrAll,
        /// The maximum size of keys and values, such as 1GiB
        #[arg(long, value_name = "SIZE", group = "limits", value_parser = parse_size)]
        bytes: Option<u64>,
        /// The maximum number of keys
        #[arg(long, value_name = "N", group = "limits")]
        keys: Option<u64>,
        /// Go on although the prefix looks like a mistake
        #[arg(long)]
        yes: bool,
    },
    /// Removes the quota of a prefix, or that of all keys together.
    Remove {
        #[command(flatten)]
        prefix: PrefixOrAll,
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
            Action::Set { prefix, bytes, keys, yes } => {
                let (prefix, quota) = (as_text(&prefix)?, Quota { bytes_max: bytes, keys_max: keys });
                warn_and_ask(
                    doubt_changed_prefix(&[cluster], prefix.as_bytes())
                        .await
                        .map_err(WriteError::NotApplied)?,
                    yes,
                )?;
                let changed = match prefix {
                    "" => quotas.set_for_all_keys(quota).await?,
                    _ => quotas.set(prefix, quota).await?,
                };
                output.print(&format!("the quota of {} is {quota}", show_prefix(prefix)), &changed)
            }
            Action::Remove { prefix } => {
                let prefix = as_text(&prefix)?;
                let changed = match prefix {
                    "" => quotas.remove_for_all_keys().await?,
                    _ => quotas.remove(prefix).await?,
                };
                match (changed, show_prefix(prefix)) {
                    (changed, name) if changed.existed => {
                        output.print(&format!("removed the quota of {name}"), &changed)
                    }
                    (_, name) => {
                        Err(Failure::Other(format!("{name} has no quota: see `vaultdb quota list`")))
                    }
                }
            }
        }
    }
}

/// Begins with the current usage of all quotas.
pub async fn forecast(cluster: &Cluster) -> Forecast {
    let mut forecast = Forecast::default();
    for QuotaUsage { prefix, bytes, bytes_max, keys, keys_max } in
        cluster.quotas().list().await.unwrap_or_default().quotas
    {
        forecast.add_quota(prefix, Quota { bytes_max, keys_max }, bytes, keys);
    }
    forecast
}

fn as_text(prefix: &PrefixOrAll) -> Result<&str, Failure> {
    str::from_utf8(prefix.get()?).map_err(|_| Failure::usage("the prefix of a quota must be UTF-8"))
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
