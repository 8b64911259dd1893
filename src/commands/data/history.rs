//! `vaultdb diff` and `vaultdb compact`.

use clap::Args;
use vaultdb_client::{Cluster, Diff, KeyDiff, Moment, Revisions, Times};
use vaultdb_kv::{KeyBounds, Revision};

use crate::commands::client_args::ClusterArgs;
use crate::commands::data::key_diff::show_change;
use crate::commands::moment::{describe_choice, MOMENT_HELP};
use crate::commands::output::{count_keys, print, print_painted, print_part, to_json, Output};
use crate::commands::pages::{Paged, Pages};
use crate::commands::prefix::PrefixArgs;
use crate::commands::saved::{parse_origin, ArchiveArgs, Origin, SavedState, SortedKeys, SOURCE_HELP};
use crate::failure::Failure;

#[derive(Debug, Args)]
#[command(after_help = format!("{MOMENT_HELP}.\n\n{SOURCE_HELP}."))]
pub struct DiffArgs {
    #[command(flatten)]
    prefix: PrefixArgs,
    /// The old state
    #[arg(long, value_name = "WHEN|SOURCE", value_parser = parse_origin)]
    from: Origin,
    /// The new state [default: now]. After an archive in --from, WHEN is the moment to take from it
    #[arg(long, value_name = "WHEN|SOURCE", value_parser = parse_origin)]
    to: Option<Origin>,
    #[command(flatten)]
    archive: ArchiveArgs,
    /// Also in a pipe, show the changed lines of values in place of the values
    #[arg(long)]
    lines: bool,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Debug, Args)]
pub struct CompactArgs {
    /// The number of the oldest revision that stays readable; `vaultdb status` shows the current one
    #[arg(value_parser = parse_revision)]
    revision: Revision,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

const NOT_A_REVISION: &str =
    "give the number of a revision, from 1 on; `vaultdb status` shows the current one";

fn parse_revision(text: &str) -> Result<Revision, &'static str> {
    text.parse().or(Err(NOT_A_REVISION))
}

impl DiffArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let bounds = KeyBounds::prefix(self.prefix.or_all()?);
        let read = async |source, moment| {
            self.archive.read(source, moment, &bounds).await.map(SavedState::into_keys)
        };
        let current = async || SortedKeys::of_prefix(cluster, &bounds.lower, None).await;
        let (old, new) = match (&self.from, &self.to) {
            (Origin::History(from), None) => return self.in_history(cluster, *from, None).await,
            (Origin::History(from), Some(Origin::History(to))) => {
                return self.in_history(cluster, *from, Some(*to)).await
            }
            (Origin::History(_), Some(Origin::Saved(_))) => {
                return Err(Failure::usage("give the backup in --from"))
            }
            (Origin::Saved(source), None) => (read(source, None).await?, current().await?),
            (Origin::Saved(source), Some(Origin::History(moment))) => {
                (read(source, Some(*moment)).await?, current().await?)
            }
            (Origin::Saved(old), Some(Origin::Saved(new))) => {
                (read(old, None).await?, read(new, None).await?)
            }
        };
        let revisions = Revisions { from: old.revision, to: new.revision };
        let changes = Paged(old.changes_to(&new)?);
        print_diff(changes, revisions, Times::default(), self.cluster.output, self.lines, |_| Ok(true))
            .await
            .map(drop)
    }

    async fn in_history(&self, cluster: &Cluster, from: Moment, to: Option<Moment>) -> Result<(), Failure> {
        let diff = cluster.diff(self.prefix.or_all()?, from, to).await?;
        let (revisions, times) = (diff.revisions(), print_choices(&diff, self.cluster.output)?);
        print_diff(diff, revisions, times, self.cluster.output, self.lines, |_| Ok(true)).await.map(drop)
    }
}

/// Tells which revisions the times of a diff have meant, and returns these times.
pub fn print_choices(diff: &Diff, output: Output) -> Result<Times, Failure> {
    let (times, revisions) = (diff.times(), diff.revisions());
    for (time_ms, revision) in [(times.from_ms, revisions.from), (times.to_ms, revisions.to)] {
        if let (Some(time_ms), Output::Text) = (time_ms, output) {
            print(describe_choice(time_ms, revision))?;
        }
    }
    Ok(times)
}

#[derive(serde::Serialize)]
struct DiffHead {
    #[serde(flatten)]
    revisions: Revisions,
    #[serde(flatten)]
    times: Times,
}

/// Returns the number of keys.
pub async fn print_diff(
    mut diff: impl Pages<KeyDiff>,
    revisions: Revisions,
    times: Times,
    output: Output,
    wants_lines: bool,
    is_shown: impl Fn(&KeyDiff) -> Result<bool, Failure>,
) -> Result<u64, Failure> {
    let Revisions { from, to } = revisions;
    if output == Output::Json {
        let page = to_json(&DiffHead { revisions, times });
        print(format!("{},\"changes\":[", page.trim_end_matches('}')))?;
    }
    let (mut count, mut separator) = (0, "");
    'pages: while let Some(changes) = diff.next_page().await? {
        for change in changes {
            if !is_shown(&change)? {
                continue;
            }
            count += 1;
            let wants_more = match output {
                Output::Json => {
                    print_part(std::mem::replace(&mut separator, ",").to_owned() + &to_json(&change))?
                }
                Output::Text => print_painted(&show_change(&change, wants_lines))?,
            };
            if !wants_more {
                break 'pages;
            }
        }
    }
    match output {
        Output::Json => print("]}\n")?,
        Output::Text => print(format!("{}, from revision {from} to {to}\n", count_keys(count)))?,
    }
    Ok(count)
}

impl CompactArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        // This is not a usage error, so that every revision that does not exist has the same exit code.
        if self.revision == 0 {
            return Err(Failure::Other(NOT_A_REVISION.to_owned()));
        }
        let answer = cluster.compact(self.revision).await?;
        self.cluster
            .output
            .print(&format!("the history begins at revision {}", answer.oldest_revision), &answer)
    }
}
