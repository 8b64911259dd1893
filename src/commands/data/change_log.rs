//! `vaultdb log`: the recent changes with their authors, newest first.

use std::num::NonZeroUsize;

use clap::Args;
use vaultdb_client::{ChangedKey, Cluster, LogEntry, Moment};
use vaultdb_kv::Revision;

use crate::commands::client_args::ClusterArgs;
use crate::commands::data::key_history::{show_note, show_revision};
use crate::commands::moment::{parse_moment, MOMENT_HELP};
use crate::commands::output::{print_part, remark, show_key, to_json, Output};
use crate::commands::prefix::PrefixArgs;
use crate::commands::saved::{LogFilter, TrailArgs};
use crate::failure::Failure;

const REVISIONS_DEFAULT: usize = 20;

#[derive(Debug, Args)]
#[command(after_help = MOMENT_HELP)]
pub struct LogArgs {
    #[command(flatten)]
    prefix: PrefixArgs,
    /// Only changes of this author: a name such as ada, a kind such as token or expiry, or 'user ada'
    #[arg(long, value_name = "AUTHOR")]
    by: Option<String>,
    /// Only changes after this
    #[arg(long, value_name = "WHEN", value_parser = parse_moment)]
    since: Option<Moment>,
    /// Only changes before this revision
    #[arg(long, value_name = "REVISION")]
    before: Option<Revision>,
    /// Show at most this many revisions [default: 20, or all with --since]
    #[arg(long, value_name = "N")]
    limit: Option<NonZeroUsize>,
    #[command(flatten)]
    trail: TrailArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl LogArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let (prefix, before) = (self.prefix.or_all()?, self.before.unwrap_or(Revision::MAX));
        let by = self.by.as_deref().filter(|by| !by.is_empty());
        let default = if self.since.is_some() { usize::MAX } else { REVISIONS_DEFAULT };
        let mut left = self.limit.map_or(default, NonZeroUsize::get);
        // This returns whether more entries are wanted.
        let mut show = |entry: &LogEntry| {
            if left == 0 {
                remark(&format!("for older changes, add --before {}", entry.revision + 1));
                return Ok(false);
            }
            left -= 1;
            print_part(match self.cluster.output {
                Output::Text => describe(entry),
                Output::Json => to_json(entry) + "\n",
            })
        };
        if let Some(source) = &self.trail.from {
            return self.trail.log(source, LogFilter { prefix, by, since: self.since, before }, show).await;
        }
        let mut log = cluster.log(prefix).by(by.unwrap_or_default()).before(before);
        if let Some(since) = self.since {
            log = log.since(since);
        }
        while let Some(page) = log.next_page().await? {
            for entry in &page.entries {
                if !show(entry)? {
                    return Ok(());
                }
            }
            if let Some(oldest) = page.compacted_before {
                remark(&format!("older changes are discarded: the history begins at revision {oldest}"));
            }
        }
        Ok(())
    }
}

fn describe(LogEntry { revision, time_ms, author, note, keys, count }: &LogEntry) -> String {
    let head = show_revision(*revision, *time_ms, author.as_deref());
    let line = |ChangedKey { key, deleted }: &ChangedKey| {
        format!("{head}  {} {}\n", if *deleted { "delete" } else { "set" }, show_key(key))
    };
    let more = count.saturating_sub(keys.len() as u64);
    let more = (more > 0).then(|| format!("{head}  and {more} more\n"));
    keys.iter().map(line).chain(more).chain([show_note(note.as_deref())]).collect()
}
