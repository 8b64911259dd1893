//! `vaultdb ls` and `vaultdb get --prefix`, in constant memory.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use vaultdb_client::{Cluster, Listing};
use vaultdb_kv::{Consistency, Revision};

use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{print, print_part, show_key, to_json, Output};
use crate::failure::Failure;

#[derive(Debug, Args)]
pub struct ListingArgs {
    /// Only keys that begin with this [default: all keys]
    #[arg(default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// Read the state at this revision
    #[arg(long, value_name = "N")]
    revision: Option<Revision>,
    /// linearizable, lease or stale [default: the node's]
    #[arg(long, value_name = "LEVEL")]
    pub consistency: Option<Consistency>,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl ListingArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let listing = cluster.at(self.revision).list_keys(self.prefix.as_bytes()).await?;
        print_listing(listing, self.cluster.output).await
    }
}

/// A line for each key, with its value if the listing has values.
pub async fn print_listing(mut listing: Listing, output: Output) -> Result<(), Failure> {
    if output == Output::Json {
        print("{\"items\":[")?;
    }
    let mut separator = "";
    while let Some(items) = listing.next_page().await? {
        let parts = items.iter().map(|item| match (output, &item.value) {
            (Output::Json, _) => std::mem::replace(&mut separator, ",").to_owned() + &to_json(item),
            (Output::Text, Some(value)) => format!("{} = {}\n", show_key(&item.key), show_key(value)),
            (Output::Text, None) => show_key(&item.key) + "\n",
        });
        if !print_part(parts.collect::<String>())? {
            return Ok(());
        }
    }
    if output == Output::Json {
        print(format!("],\"revision\":{}}}\n", listing.revision()))?;
    }
    Ok(())
}
