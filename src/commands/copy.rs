//! `vaultdb cp` and `vaultdb mv`. The node plans each part; this asks for one after the other.

use clap::Args;
use serde_json::json;
use vaultdb_client::{Cluster, CopyOptions, CopyReport, Copying, RequestError, WriteError};
use vaultdb_kv::Key;

use crate::commands::client_args::ClusterArgs;
use crate::commands::keys::key_parser;
use crate::commands::output::{count_keys, remark, show_key};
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
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl CopyArgs {
    pub async fn copy(self, cluster: &Cluster) -> Result<(), Failure> {
        let begun = cluster.copy(self.source.as_bytes(), self.target.as_bytes(), self.options()).await;
        self.finish(begun, "copied").await
    }

    pub async fn move_keys(self, cluster: &Cluster) -> Result<(), Failure> {
        let begun = cluster.move_keys(self.source.as_bytes(), self.target.as_bytes(), self.options()).await;
        self.finish(begun, "moved").await?;
        // The move is done, so a failure of this read is none of the command.
        if self.prefix && has_keys(cluster, &self.source).await.unwrap_or(false) {
            remark("keys that were created meanwhile are still at the source: run the command again to move them");
        }
        Ok(())
    }

    fn options(&self) -> CopyOptions {
        CopyOptions { prefix: self.prefix, overwrite: self.overwrite }
    }

    async fn finish(&self, begun: Result<Copying, RequestError>, verb: &str) -> Result<(), Failure> {
        let copying = begun.map_err(|error| match error.code() {
            Some("key_not_found") => {
                let advice = if self.prefix { "" } else { " (for a folder, give --prefix)" };
                Failure::KeyNotFound(show_key(self.source.as_bytes()) + advice)
            }
            _ => WriteError::NotApplied(error).into(),
        })?;
        let mut total = CopyReport::default();
        write_parts(copying, verb, &mut total).await.map_err(|error| match total.keys {
            0 => error.into(),
            keys => Failure::Other(format!(
                "{verb} {}, but the next part failed: {error}. To go on, run the command again",
                count_keys(keys)
            )),
        })?;
        let CopyReport { keys, leased, revision, .. } = total;
        if leased > 0 {
            let left = format!("not {verb}: {} with a lease", count_keys(leased));
            if keys == 0 {
                return Err(Failure::Other(left));
            }
            remark(&left);
        }
        let text = format!("{verb} {} at revision {revision}", count_keys(keys));
        self.cluster.output.print(&text, &json!({ "keys": keys, "leased": leased, "revision": revision }))
    }
}

async fn write_parts(mut copying: Copying, verb: &str, total: &mut CopyReport) -> Result<(), WriteError> {
    let progress = progress::of_keys(verb);
    progress::set_total(&progress, copying.keys());
    while let Some(part) = copying.advance().await? {
        progress.inc(part.keys + part.leased);
        *total = CopyReport { keys: total.keys + part.keys, leased: total.leased + part.leased, ..part };
    }
    Ok(())
}

/// Whether the first page of a prefix has a key without a lease.
async fn has_keys(cluster: &Cluster, prefix: &Key) -> Result<bool, RequestError> {
    let page = cluster.list_keys(prefix.as_bytes()).await?.next_page().await?;
    Ok(page.unwrap_or_default().iter().any(|item| item.lease.is_none()))
}
