//! `vaultdb ls` and `vaultdb get --prefix`, in constant memory.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use vaultdb_client::{Cluster, Item};
use vaultdb_kv::{KeyBounds, Revision};

use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{print, print_part, show_key, to_json, Output};
use crate::commands::pages::{Paged, Pages};
use crate::commands::prefix::{explain_no_match, PrefixArgs};
use crate::commands::saved::FromArgs;
use crate::failure::Failure;

#[derive(Debug, Args)]
pub struct ListingArgs {
    #[command(flatten)]
    prefix: PrefixArgs,
    /// List one level, with each folder in place of its keys
    #[arg(long)]
    folders: bool,
    /// What ends the name of a folder
    #[arg(long, value_name = "TEXT", default_value = "/", requires = "folders")]
    separator: OsString,
    #[command(flatten)]
    pub from: FromArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl ListingArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let cluster = cluster.at(self.from.revision);
        let prefix = self.prefix.or_all()?;
        if let Some(saved) = self.from.read(&KeyBounds::prefix(prefix)).await? {
            let separator = if self.folders { self.separator.as_bytes() } else { b"" };
            let names = Paged(names(saved.items()?, prefix.len(), separator));
            return print_listing(prefix, saved.revision, names, self.cluster.output).await;
        }
        let listing = if self.folders {
            cluster.list_folder(prefix, self.separator.as_bytes()).await?
        } else {
            cluster.list_keys(prefix).await?
        };
        print_listing(prefix, listing.revision(), listing, self.cluster.output).await
    }
}

/// Drops the values, and puts each folder in place of its keys. An empty separator makes no folders.
fn names<'a>(
    items: impl Iterator<Item = Result<Item, Failure>> + 'a,
    prefix_bytes: usize,
    separator: &'a [u8],
) -> impl Iterator<Item = Result<Item, Failure>> + 'a {
    let name = move |item: Item| {
        let start = (prefix_bytes..item.key.len())
            .find(|at| !separator.is_empty() && item.key[*at..].starts_with(separator));
        match start {
            Some(at) => {
                Item { key: item.key.slice(..at + separator.len()), value: None, revision: 0, lease: None }
            }
            None => Item { value: None, ..item },
        }
    };
    let mut last = None;
    items.map(move |item| item.map(name)).filter(move |item| {
        !item.as_ref().is_ok_and(|item| last.replace(item.key.clone()).as_ref() == Some(&item.key))
    })
}

/// A line for each key, with its value if the listing has values.
pub async fn print_listing(
    prefix: &[u8],
    revision: Revision,
    listing: impl Pages<Item>,
    output: Output,
) -> Result<(), Failure> {
    let line = |item: &Item| match &item.value {
        Some(value) => format!("{} = {}\n", show_key(&item.key), show_key(value)),
        None => show_key(&item.key) + "\n",
    };
    let has_items = print_items(revision, listing, output, line).await?;
    if !has_items {
        explain_no_match(prefix);
    }
    Ok(())
}

/// Returns whether there were any items.
pub async fn print_items(
    revision: Revision,
    mut listing: impl Pages<Item>,
    output: Output,
    as_text: impl Fn(&Item) -> String,
) -> Result<bool, Failure> {
    if output == Output::Json {
        print("{\"items\":[")?;
    }
    let mut separator = "";
    let mut has_items = false;
    while let Some(items) = listing.next_page().await? {
        has_items |= !items.is_empty();
        let parts = items.iter().map(|item| match output {
            Output::Json => std::mem::replace(&mut separator, ",").to_owned() + &to_json(item),
            Output::Text => as_text(item),
        });
        if !print_part(parts.collect::<String>())? {
            return Ok(has_items);
        }
    }
    if output == Output::Json {
        print(format!("],\"revision\":{revision}}}\n"))?;
    }
    Ok(has_items)
}
