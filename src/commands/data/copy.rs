//! `vaultdb cp` and `vaultdb mv`. The node plans each batch, and the command asks for one after the other.

use std::fmt;

use clap::Args;
use serde_json::json;
use vaultdb_client::{Cluster, CopyOptions, CopyReport, Copying, Item, RequestError, WriteError};
use vaultdb_kv::Key;

use crate::commands::client_args::ClusterArgs;
use crate::commands::data::keys::key_parser;
use crate::commands::note::NoteArgs;
use crate::commands::output::{count_keys, print_part, remark, shell_word, show_key, Output};
use crate::commands::prefix::{doubt_changed_prefix, root_warning, warn_and_ask};
use crate::commands::progress;
use crate::failure::Failure;

const AFTER_HELP: &str = "\
Up to 128 keys and 4 MiB are one atomic write. If a larger one is interrupted, run the same command again.
The command fails if another client removes a key before its turn.";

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
    /// Go on although keys with a lease stay where they are
    #[arg(long)]
    skip_leased: bool,
    /// Only check, and show the new names
    #[arg(long)]
    dry_run: bool,
    /// Go on although the names look like a mistake
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    pub note: NoteArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Clone, Copy)]
enum Verb {
    Copied,
    Moved,
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Copied => "copied",
            Self::Moved => "moved",
        })
    }
}

impl CopyArgs {
    pub async fn copy(self, cluster: &Cluster) -> Result<(), Failure> {
        let begun = cluster.copy(self.source.as_bytes(), self.target.as_bytes(), self.options()).await;
        let copying = self.confirm(cluster, begun).await?;
        if self.dry_run {
            return self.preview(cluster, Verb::Copied).await;
        }
        self.transfer(copying, Verb::Copied).await
    }

    pub async fn move_keys(self, cluster: &Cluster) -> Result<(), Failure> {
        let begun = cluster.move_keys(self.source.as_bytes(), self.target.as_bytes(), self.options()).await;
        let copying = self.confirm(cluster, begun).await?;
        if self.dry_run {
            return self.preview(cluster, Verb::Moved).await;
        }
        self.transfer(copying, Verb::Moved).await?;
        // The move is done, so the command succeeds even if this read fails.
        let is_movable = |item: &Item| item.lease.is_none();
        if self.prefix && matches!(find_key(cluster, &self.source, is_movable).await, Ok(Some(_))) {
            remark("keys that were created meanwhile are still at the source: run the command again to move them");
        }
        Ok(())
    }

    fn options(&self) -> CopyOptions {
        CopyOptions { prefix: self.prefix, overwrite: self.overwrite }
    }

    /// Explains a refusal, and stops at keys with a lease and at names that look like a mistake.
    async fn confirm(
        &self,
        cluster: &Cluster,
        begun: Result<Copying, RequestError>,
    ) -> Result<Copying, Failure> {
        let copying = begun.map_err(|error| self.explain(WriteError::NotApplied(error)))?;
        let source = self.source.as_bytes();
        if self.prefix && !self.skip_leased {
            self.refuse_leased(cluster).await?;
        }
        let doubt = if self.prefix { doubt_changed_prefix(&[cluster], source).await } else { Ok(None) };
        let target = self.target.as_bytes();
        let odd_name = name_warning(source, target, self.prefix).or_else(|| root_warning(target));
        warn_and_ask(
            doubt.map_err(WriteError::NotApplied)?.into_iter().chain(odd_name),
            self.yes || self.dry_run,
        )?;
        Ok(if self.skip_leased { copying.skip_leased() } else { copying })
    }

    /// The batches would find a key with a lease only after they have changed others.
    async fn refuse_leased(&self, cluster: &Cluster) -> Result<(), Failure> {
        let found = find_key(cluster, &self.source, |item| item.lease.is_some()).await;
        match found.map_err(WriteError::NotApplied)? {
            None => Ok(()),
            Some(Item { key, .. }) => Err(Failure::Other(format!(
                "not applied: {} has a lease, so it must stay where it is: to take the other keys, add --skip-leased",
                show_key(&key)
            ))),
        }
    }

    /// Writes all batches, and prints the sum of their reports.
    async fn transfer(&self, mut copying: Copying, verb: Verb) -> Result<(), Failure> {
        let CopyReport { keys, leased, revision, .. } = self.write_batches(&mut copying, verb).await?;
        let leased_note = format!("not {verb}: {} with a lease", count_keys(leased));
        if keys > 0 {
            if leased > 0 {
                remark(&leased_note);
            }
            let text = format!("{verb} {} at revision {revision}", count_keys(keys));
            self.cluster
                .output
                .print(&text, &json!({ "keys": keys, "leased": leased, "revision": revision }))?;
        }
        match copying.shortfall() {
            Some(shortfall) => Err(Failure::Other(shortfall.to_string())),
            None if keys == 0 => Err(Failure::Other(leased_note)),
            None => Ok(()),
        }
    }

    /// Writes one batch after the other, and returns the sum of their reports.
    async fn write_batches(&self, copying: &mut Copying, verb: Verb) -> Result<CopyReport, Failure> {
        let progress = progress::of_keys(&verb.to_string());
        progress::set_total(&progress, copying.keys());
        let mut total = CopyReport::default();
        while copying.shortfall().is_none() {
            let batch = copying.advance().await.map_err(|error| match total.keys {
                0 => self.explain(error),
                keys => Failure::Other(format!(
                    "{verb} {}, but the next batch failed: {error}. To go on, run the command again",
                    count_keys(keys)
                )),
            })?;
            let Some(batch) = batch else { break };
            progress.inc(batch.keys + batch.leased);
            total =
                CopyReport { keys: total.keys + batch.keys, leased: total.leased + batch.leased, ..batch };
        }
        Ok(total)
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

/// Returns the first key of a folder that matches, without its value.
async fn find_key(
    cluster: &Cluster,
    folder: &Key,
    matches: fn(&Item) -> bool,
) -> Result<Option<Item>, RequestError> {
    let mut listing = cluster.list_keys(folder.as_bytes()).await?;
    while let Some(items) = listing.next_page().await? {
        if let Some(item) = items.into_iter().find(matches) {
            return Ok(Some(item));
        }
    }
    Ok(None)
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
