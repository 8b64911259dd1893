//! `vaultdb history`: the versions of one key, newest first.

use std::num::NonZeroUsize;

use clap::Args;
use vaultdb_client::{Cluster, KeyHistory, KeyVersion};
use vaultdb_kv::{Key, Revision};

use crate::commands::client_args::ClusterArgs;
use crate::commands::data::key_diff::{show_lines, show_value};
use crate::commands::data::keys::key_parser;
use crate::commands::output::{
    is_terminal, print, print_painted, print_part, remark, show_key, show_time, to_json, Output,
};
use crate::commands::saved::TrailArgs;
use crate::escape::escape_line;
use crate::failure::Failure;

/// What a node gives in one answer.
const PAGE_VERSIONS_MAX: usize = 1_000;

#[derive(Debug, Args)]
pub struct HistoryArgs {
    /// The key whose versions are listed
    #[arg(value_parser = key_parser(), allow_negative_numbers = true)]
    key: Key,
    /// Show at most this many versions
    #[arg(long, value_name = "N", default_value = "20")]
    limit: NonZeroUsize,
    /// Begin with the version before this revision [default: the latest]
    #[arg(long, value_name = "REVISION")]
    before: Option<Revision>,
    /// Show the lines that each version has changed
    #[arg(long)]
    lines: bool,
    /// Show who wrote each version, also in a pipe
    #[arg(long)]
    authors: bool,
    #[command(flatten)]
    trail: TrailArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl HistoryArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let mut versions = Versions::begin(cluster, &self).await?;
        let oldest = versions.page.oldest_revision;
        let Some(mut version) = versions.next().await? else {
            let since = if oldest > 1 {
                format!(" (the history begins at revision {oldest})")
            } else {
                String::new()
            };
            return Err(Failure::KeyNotFound(show_key(self.key.as_bytes()) + &since));
        };
        let mut shown = 0;
        let has_more = loop {
            let previous = versions.next().await?;
            let wants_more = match self.cluster.output {
                Output::Text => print_painted(&self.describe(&version, previous.as_ref()))?,
                Output::Json => print_part(
                    if shown == 0 { "{\"versions\":[" } else { "," }.to_owned() + &to_json(&version),
                )?,
            };
            shown += 1;
            match previous {
                _ if !wants_more => return Ok(()),
                Some(previous) if shown < self.limit.get() => version = previous,
                previous => break previous.is_some(),
            }
        };
        let is_first = version.state.is_some_and(|state| state.version == 1);
        match self.cluster.output {
            Output::Json => print(format!("],\"more\":{has_more},\"oldest_revision\":{oldest}}}\n"))?,
            Output::Text if has_more => {
                remark(&format!("for older versions, add --before {}", version.revision))
            }
            Output::Text if !is_first => {
                remark(&format!("older versions are discarded: the history begins at revision {oldest}"))
            }
            Output::Text => {}
        }
        Ok(())
    }

    fn describe(
        &self,
        KeyVersion { revision, time_ms, state, author, note }: &KeyVersion,
        previous: Option<&KeyVersion>,
    ) -> String {
        // Scripts read the columns by their positions.
        let head =
            show_revision(*revision, *time_ms, author.as_deref().filter(|_| self.authors || is_terminal()));
        let note = show_note(note.as_deref());
        match state {
            None => format!("{head}  delete\n{note}"),
            Some(state) if self.lines => {
                let old = previous.and_then(|previous| Some(&previous.state.as_ref()?.value[..]));
                format!("{head}  set\n{note}{}", show_lines(old, &state.value))
            }
            Some(state) => format!("{head}  set {}\n{note}", show_value(&state.value)),
        }
    }
}

/// Returns the start of a line: the revision, its time, and its author if it has one.
pub fn show_revision(revision: Revision, time_ms: Option<u64>, author: Option<&str>) -> String {
    let author = author.map(|author| format!("  [{}]", show_key(author.as_bytes()))).unwrap_or_default();
    format!("{revision}  {}{author}", time_ms.map_or("time unknown".to_owned(), show_time))
}

/// Returns the line with a note, if there is one. It is indented, so that scripts can tell it from a change.
pub fn show_note(note: Option<&str>) -> String {
    note.map(|note| format!("    note: {}\n", escape_line(note))).unwrap_or_default()
}

/// Reads page by page, and one version beyond the limit: what the last one has replaced.
struct Versions<'a> {
    cluster: &'a Cluster,
    key: &'a Key,
    page_versions: usize,
    page: KeyHistory,
    last: Option<Revision>,
}

impl<'a> Versions<'a> {
    async fn begin(cluster: &'a Cluster, args: &'a HistoryArgs) -> Result<Self, Failure> {
        let wanted = args.limit.get().saturating_add(1);
        let page_versions = wanted.min(PAGE_VERSIONS_MAX);
        let page = match &args.trail.from {
            Some(source) => {
                args.trail.history(source, &args.key, args.before.unwrap_or(Revision::MAX), wanted).await?
            }
            None => cluster.history(args.key.as_bytes(), args.before, page_versions).await?,
        };
        Ok(Self { cluster, key: &args.key, page_versions, page, last: None })
    }

    async fn next(&mut self) -> Result<Option<KeyVersion>, Failure> {
        if self.page.versions.is_empty() && self.page.next.is_some() {
            self.page = self.cluster.history(self.key.as_bytes(), self.last, self.page_versions).await?;
        }
        let version = (!self.page.versions.is_empty()).then(|| self.page.versions.remove(0));
        self.last = version.as_ref().map(|found| found.revision);
        Ok(version)
    }
}
