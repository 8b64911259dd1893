//! `vaultdb cp` and `vaultdb mv`. The node plans each batch, and the command asks for one after the other.

mod first_key;
mod inventory;
mod verb;

use clap::Args;
use serde_json::json;
use vaultdb_client::{Cluster, CopyOptions, CopyReport, Copying, RequestError, WriteError};
use vaultdb_kv::Key;

use self::first_key::{first_unleased_key, FirstKey};
use self::inventory::Inventory;
use self::verb::Verb;
use crate::commands::client_args::ClusterArgs;
use crate::commands::data::keys::key_parser;
use crate::commands::output::{count_keys, print_part, remark, shell_word, show_key, Output};
use crate::commands::prefix::{find_neighbors, warn_and_ask};
use crate::commands::progress;
use crate::failure::Failure;

const AFTER_HELP: &str = "\
Up to 128 keys and 4 MiB are one atomic write. If a larger one is interrupted, run the same command again.
Keys with a lease stay where they are.";

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct CopyArgs {
    /// The key to take
    #[arg(value_parser = key_parser(), allow_negative_numbers = true)]
    source: Key,
    /// Its new name
    #[arg(value_parser = key_parser(), allow_negative_numbers = true)]
    target: Key,
    /// Take all keys that begin with SOURCE, and put TARGET in its place
    #[arg(long)]
    prefix: bool,
    /// Replace keys that have another value
    #[arg(long)]
    overwrite: bool,
    /// Only check, and show the new names
    #[arg(long)]
    dry_run: bool,
    /// Do not ask about names that look like a mistake, even on a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// Why no further batch was written.
#[derive(PartialEq)]
enum End {
    Complete,
    /// Another client has removed the first key without a lease. This move has changed nothing.
    Overtaken,
}

impl CopyArgs {
    pub async fn copy(self, cluster: &Cluster) -> Result<(), Failure> {
        let begun = cluster.copy(self.source.as_bytes(), self.target.as_bytes(), self.options()).await;
        let copying = self.confirm(cluster, begun).await?;
        if self.dry_run {
            return self.preview(cluster, Verb::Copied).await;
        }
        self.transfer(cluster, copying, Verb::Copied).await
    }

    pub async fn move_keys(self, cluster: &Cluster) -> Result<(), Failure> {
        let begun = cluster.move_keys(self.source.as_bytes(), self.target.as_bytes(), self.options()).await;
        let copying = self.confirm(cluster, begun).await?;
        if self.dry_run {
            return self.preview(cluster, Verb::Moved).await;
        }
        self.transfer(cluster, copying, Verb::Moved).await?;
        // The move is done, so the command succeeds even if this read fails.
        if self.prefix && matches!(first_unleased_key(cluster, &self.source).await, Ok(Some(_))) {
            remark("keys that were created meanwhile are still at the source: run the command again to move them");
        }
        Ok(())
    }

    /// Writes all batches. Fails if keys were gone before their turn, unless the target is complete without them.
    async fn transfer(&self, cluster: &Cluster, copying: Copying, verb: Verb) -> Result<(), Failure> {
        if !self.prefix {
            return self.write(cluster, copying, verb).await.map(drop);
        }
        let expected = copying.keys();
        let began_at = copying.revision();
        let listing = cluster.list_keys(self.source.as_bytes()).await;
        let inventory = async { Inventory::take(listing?, &self.source, expected, began_at).await };
        // The batches do not wait for the later pages, because the first batch of a copy fails once its revision is compacted.
        let (inventory, total) = futures::join!(inventory, self.write(cluster, copying, verb));
        let total = total?;
        let gone = expected.saturating_sub(total.keys + total.leased);
        if gone == 0 {
            return Ok(());
        }
        // These keys may have had leases, or another client may have moved them to the same target.
        let checked = async { inventory?.count_lacking(cluster, &self.target, verb, total.keys).await };
        let reason = "moved by another client, deleted or expired meanwhile";
        let may_lack = |keys| format!("the target may lack {}: {reason}", count_keys(keys));
        match checked.await {
            Ok(0) => {
                remark(&format!("skipped {}: {reason}", count_keys(gone)));
                Ok(())
            }
            Ok(lacking) => Err(Failure::Other(may_lack(lacking))),
            Err(error) => Err(Failure::Other(format!("{}; the check failed: {error}", may_lack(gone)))),
        }
    }

    fn options(&self) -> CopyOptions {
        CopyOptions { prefix: self.prefix, overwrite: self.overwrite }
    }

    /// Explains a refusal, and asks about names that look like a mistake.
    async fn confirm(
        &self,
        cluster: &Cluster,
        begun: Result<Copying, RequestError>,
    ) -> Result<Copying, Failure> {
        let copying = begun.map_err(|error| self.explain(WriteError::NotApplied(error)))?;
        let source = self.source.as_bytes();
        let neighbors = if self.prefix { find_neighbors(cluster, source).await } else { Ok(None) };
        let odd_name = name_warning(source, self.target.as_bytes(), self.prefix);
        warn_and_ask(
            neighbors.map_err(WriteError::NotApplied)?.into_iter().chain(odd_name),
            self.yes || self.dry_run,
        )?;
        Ok(copying)
    }

    /// Writes all batches, and prints and returns the sum of their reports.
    async fn write(&self, cluster: &Cluster, copying: Copying, verb: Verb) -> Result<CopyReport, Failure> {
        let mut total = CopyReport::default();
        let written = self.write_batches(cluster, copying, verb, &mut total).await;
        let end = written.map_err(|error| match total.keys {
            0 => self.explain(error),
            keys => Failure::Other(format!(
                "{verb} {}, but the next batch failed: {error}. To go on, run the command again",
                count_keys(keys)
            )),
        })?;
        let CopyReport { keys, leased, revision, .. } = total;
        if end == End::Overtaken {
            return Err(Failure::Other(format!(
                "nothing was {verb}, because another client is changing this folder: wait for it, and run the command again"
            )));
        }
        // A command that has found no key must not report success.
        if keys + leased == 0 {
            return Err(Failure::KeyNotFound(show_key(self.source.as_bytes())));
        }
        if leased > 0 {
            let left = format!("not {verb}: {} with a lease", count_keys(leased));
            if keys == 0 {
                return Err(Failure::Other(left));
            }
            remark(&left);
        }
        let text = format!("{verb} {} at revision {revision}", count_keys(keys));
        self.cluster.output.print(&text, &json!({ "keys": keys, "leased": leased, "revision": revision }))?;
        Ok(total)
    }

    /// Writes one batch after the other, and adds their reports to `total`.
    async fn write_batches(
        &self,
        cluster: &Cluster,
        mut copying: Copying,
        verb: Verb,
        total: &mut CopyReport,
    ) -> Result<End, WriteError> {
        let first_key = FirstKey::of(&self.source, copying.revision());
        let progress = progress::of_keys(&verb.to_string());
        progress::set_total(&progress, copying.keys());
        while let Some(batch) = copying.advance().await? {
            progress.inc(batch.keys + batch.leased);
            *total =
                CopyReport { keys: total.keys + batch.keys, leased: total.leased + batch.leased, ..batch };
            // A move that has taken a key goes on, because a stop would leave the folder split.
            let may_give_way = matches!(verb, Verb::Moved) && self.prefix && total.keys == 0;
            if !may_give_way {
                continue;
            }
            // All keys so far were gone or leased. If some were leased, only a read shows whether others were gone.
            if total.leased == 0 || first_key.is_gone(cluster).await.map_err(WriteError::NotApplied)? {
                return Ok(End::Overtaken);
            }
        }
        Ok(End::Complete)
    }

    fn explain(&self, error: WriteError) -> Failure {
        match &error {
            WriteError::NotApplied(cause) if cause.code() == Some("key_not_found") => {
                let advice = if self.prefix { "" } else { " (for a folder, give --prefix)" };
                Failure::KeyNotFound(show_key(self.source.as_bytes()) + advice)
            }
            _ => error.into(),
        }
    }

    async fn preview(&self, cluster: &Cluster, verb: Verb) -> Result<(), Failure> {
        let source = self.source.as_bytes();
        let output = self.cluster.output;
        let mut keys = 0;
        let mut leased = 0;
        let mut show = |key: &[u8], is_leased: bool| {
            match is_leased {
                true => leased += 1,
                false => keys += 1,
            }
            let new_name = [self.target.as_bytes(), &key[source.len()..]].concat();
            match output == Output::Text && !is_leased {
                true => print_part(format!("{} -> {}\n", show_key(key), show_key(&new_name))).map(drop),
                false => Ok(()),
            }
        };
        if self.prefix {
            let mut listing = cluster.list_keys(source).await?;
            while let Some(items) = listing.next_page().await? {
                items.iter().try_for_each(|item| show(&item.key, item.lease.is_some()))?;
            }
        } else if let Some(found) = cluster.get(source).await? {
            show(source, found.lease.is_some())?;
        }
        let left = if leased > 0 { format!(", but not {leased} with a lease") } else { String::new() };
        let text = format!("dry run: {} would be {verb}{left}", count_keys(keys));
        output.print(&text, &json!({ "keys": keys, "leased": leased, "dry_run": true }))
    }
}

/// Returns a warning if only one of the two names is that of a folder. The target takes the place of the source as it is.
fn name_warning(source: &[u8], target: &[u8], is_prefix: bool) -> Option<String> {
    let has_separator = |name: &[u8]| name.last().is_some_and(u8::is_ascii_punctuation);
    let (effect, meant) = match (source.ends_with(b"/"), target.ends_with(b"/")) {
        (false, true) if !is_prefix => {
            let name = source.rsplit(|byte| *byte == b'/').next()?;
            (format!("the new key is named {}", show_key(target)), [source.to_vec(), [target, name].concat()])
        }
        (true, false) if is_prefix && !has_separator(target) => {
            let effect = format!("{}NAME becomes {}NAME", show_key(source), show_key(target));
            (effect, [source.to_vec(), [target, b"/"].concat()])
        }
        (false, true) if !has_separator(source) => {
            let effect = format!("{}/NAME becomes {}/NAME", show_key(source), show_key(target));
            (effect, [[source, b"/"].concat(), target.to_vec()])
        }
        _ => return None,
    };
    Some(format!("{effect}: you may mean {}", meant.map(|name| shell_word(&name)).join(" ")))
}
