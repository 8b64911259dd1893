//! The flags and the steps of an export.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;

use clap::Args;
use indicatif::ProgressBar;
use vaultdb_client::{Cluster, Item};
use vaultdb_kv::KeyBounds;

use super::format::{Format, Writer};
use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{for_stdout, remark, show_key};
use crate::commands::pages::{Paged, Pages};
use crate::commands::prefix::{
    doubt_read_prefix, neighbors_among, pattern_warning, warn_and_ask, PrefixArgs,
};
use crate::commands::progress;
use crate::commands::saved::FromArgs;
use crate::failure::Failure;

#[derive(Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    prefix: PrefixArgs,
    /// Only ndjson holds all bytes, and keys with a lease
    #[arg(long, value_enum, ignore_case = true, default_value = "ndjson")]
    format: Format,
    /// Write the keys without the prefix
    #[arg(long)]
    strip_prefix: bool,
    /// Go on although the prefix looks like a mistake
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    pub from: FromArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl ExportArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let prefix = if self.strip_prefix { self.prefix.required()? } else { self.prefix.or_all()? };
        // `Stdout` would split each write at its last line break.
        let mut out = File::from(io::stdout().as_fd().try_clone_to_owned().map_err(cannot_write)?);
        let mut writer = Writer::new(self.format);
        let exported = self.write_keys(&cluster.at(self.from.revision), prefix, &mut out, &mut writer).await;
        match &exported {
            Ok(()) => writer.end(),
            Err(failure) => writer.fail(&failure.to_string()),
        }
        let ended = out.write_all(&for_stdout(writer.unwritten.as_bytes())).map_err(cannot_write);
        if writer.leased > 0 {
            remark(&format!("keys with a lease were skipped: {} (--format ndjson has them)", writer.leased));
        }
        if let Some(name) = &writer.unfit_name {
            remark(&format!("a shell cannot take names such as {name}, and would run their lines as commands: see `vaultdb run`"));
        }
        exported.and(ended).map_err(|failure| Failure::Other(format!("the export is incomplete: {failure}")))
    }

    async fn write_keys(
        &self,
        cluster: &Cluster,
        prefix: &[u8],
        out: &mut File,
        writer: &mut Writer,
    ) -> Result<(), Failure> {
        // This is checked only here, so that the next command in a pipeline gets a failed export, and not an empty one.
        self.prefix.check_not_empty()?;
        if let Some(saved) = self.from.read(&KeyBounds::prefix(prefix)).await? {
            let doubt = match saved.items()?.next() {
                Some(_) => neighbors_among(prefix, saved.items()?)?,
                None => pattern_warning(prefix),
            };
            warn_and_ask(doubt, self.yes)?;
            return self.write_pages(Paged(saved.items()?), prefix, out, writer).await;
        }
        warn_and_ask(doubt_read_prefix(&[cluster], prefix).await?, self.yes)?;
        self.write_pages(cluster.list(prefix).await?, prefix, out, writer).await
    }

    async fn write_pages(
        &self,
        mut listing: impl Pages<Item>,
        prefix: &[u8],
        out: &mut File,
        writer: &mut Writer,
    ) -> Result<(), Failure> {
        // Otherwise the terminal shows the keys, or the output of the next command in the pipeline.
        let is_file = out.metadata().is_ok_and(|metadata| metadata.is_file());
        let progress = if is_file { progress::of_keys("exporting") } else { ProgressBar::hidden() };
        let stripped_bytes = if self.strip_prefix { prefix.len() } else { 0 };
        while let Some(items) = listing.next_page().await? {
            progress.inc(items.len() as u64);
            for mut item in items {
                let key = item.key.clone();
                item.key = key.slice(stripped_bytes.min(key.len())..);
                // Consul keeps an empty key for the folder itself, which would have no name.
                if item.key.is_empty() && item.value.as_ref().is_some_and(|value| value.is_empty()) {
                    continue;
                }
                writer
                    .add(&item)
                    .map_err(|reason| Failure::Other(format!("key {}: {reason}", show_key(&key))))?;
            }
            out.write_all(&for_stdout(writer.take_ready().as_bytes())).map_err(cannot_write)?;
        }
        Ok(())
    }
}

fn cannot_write(error: io::Error) -> Failure {
    Failure::Other(format!("cannot write to standard output: {error}"))
}
