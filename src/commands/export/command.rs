//! The flags and the steps of an export.
//!
//! An export of NDJSON has no trailer, so that every line is a key. To let the reader notice an incomplete export anyway, one that
//! fails ends with a line that `import` refuses, and one that is killed while it writes to a pipe ends in the middle of a line.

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
use crate::commands::prefix::{find_neighbors, PrefixArgs};
use crate::commands::progress;
use crate::commands::saved::FromArgs;
use crate::failure::Failure;

/// Of the last line of NDJSON so far, an export holds this back.
const LINE_END: &str = "}\n";
/// A pipe takes a write of this size whole or not at all (`PIPE_BUF`).
const ATOMIC_WRITE_BYTES: usize = 4096;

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
        if let Some(saved) = self.from.read(&KeyBounds::prefix(prefix)).await? {
            return self.write_pages(Paged(saved.items()?), prefix, out, writer).await;
        }
        find_neighbors(cluster, prefix).await?.inspect(|warning| remark(warning));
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
                writer
                    .add(&item)
                    .map_err(|reason| Failure::Other(format!("key {}: {reason}", show_key(&key))))?;
            }
            let held_back = if self.format == Format::Ndjson { LINE_END.len() } else { 0 };
            let ready = writer.unwritten.drain(..writer.unwritten.len().saturating_sub(held_back));
            pieces(&for_stdout(ready.as_str().as_bytes()))
                .try_for_each(|piece| out.write_all(piece))
                .map_err(cannot_write)?;
        }
        Ok(())
    }
}

/// Splits lines into atomic writes, so that each ends within a line.
fn pieces(mut lines: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let around_end = lines.iter().skip(ATOMIC_WRITE_BYTES - 1).take(2);
        let shorter_by = if around_end.copied().any(|byte| byte == b'\n') { LINE_END.len() } else { 0 };
        lines.split_off(..lines.len().min(ATOMIC_WRITE_BYTES - shorter_by)).filter(|piece| !piece.is_empty())
    })
}

fn cannot_write(error: io::Error) -> Failure {
    Failure::Other(format!("cannot write to standard output: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_write_ends_with_a_complete_line() {
        for length in 10..300 {
            let lines = format!("{{{}}}\n", "x".repeat(length)).repeat(1_000) + "{";
            let pieces: Vec<_> = pieces(lines.as_bytes()).collect();
            assert_eq!(pieces.concat(), lines.as_bytes());
            assert!(pieces.iter().all(|piece| matches!(piece, [.., b'x' | b'{'])), "{length}");
        }
    }
}
