//! `vaultdb grep`. The node searches; this shows where the text is.

use clap::Args;
use vaultdb_client::{Cluster, Item};
use vaultdb_kv::{Consistency, Key, Revision, Search};

use crate::commands::client_args::ClusterArgs;
use crate::commands::data::keys::key_parser;
use crate::commands::data::listing::print_items;
use crate::commands::output::show_key;
use crate::commands::prefix::PrefixArgs;
use crate::failure::{Failure, EXIT_NOT_FOUND};

/// This much of its line is shown on each side of a match.
const CONTEXT_BYTES_MAX: usize = 80;

#[derive(Debug, Args)]
pub struct GrepArgs {
    /// The text to find; it is not a pattern
    #[arg(value_parser = key_parser(), allow_negative_numbers = true)]
    text: Key,
    #[command(flatten)]
    prefix: PrefixArgs,
    /// Ignore the case of the letters A to Z
    #[arg(short, long)]
    ignore_case: bool,
    /// Print only the keys
    #[arg(short = 'l', long)]
    keys_only: bool,
    /// Search the state at this revision
    #[arg(long, value_name = "N")]
    revision: Option<Revision>,
    /// linearizable, lease or stale [default: the node's]
    #[arg(long, value_name = "LEVEL")]
    pub consistency: Option<Consistency>,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl GrepArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let text = self.text.as_bytes();
        let listing = cluster.at(self.revision).search(text, self.prefix.or_all()?, self.ignore_case).await?;
        let search = Search::new(text, self.ignore_case);
        let line = |Item { key, value, .. }: &Item| match value.as_ref().filter(|_| !self.keys_only) {
            Some(value) => {
                let (start, end) = search.find(value).map_or((0, 0), |at| (at, at + text.len()));
                format!("{} = {}\n", show_key(key), excerpt(value, start, end))
            }
            None => show_key(key) + "\n",
        };
        let has_found = print_items(listing.revision(), listing, self.cluster.output, line).await?;
        has_found.then_some(()).ok_or(Failure::Exit(EXIT_NOT_FOUND))
    }
}

/// Shows a part of a value with its context. `…` marks what is left out.
fn excerpt(value: &[u8], start: usize, end: usize) -> String {
    let is_in_line = |byte: &&u8| !matches!(byte, b'\r' | b'\n');
    let before = value[..start].iter().rev().take(CONTEXT_BYTES_MAX).take_while(is_in_line).count();
    let after = value[end..].iter().take(CONTEXT_BYTES_MAX).take_while(is_in_line).count();
    let begins_character = |at: &usize| value.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
    let start = (start - before..start).find(begins_character).unwrap_or(start);
    let end = (end..=end + after).rfind(begins_character).unwrap_or(end);
    let mark = |left_out: &[u8]| if left_out.is_empty() { "" } else { "…" };
    format!("{}{}{}", mark(&value[..start]), show_key(&value[start..end]), mark(&value[end..]))
}
