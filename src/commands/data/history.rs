//! `vaultdb diff` and `vaultdb compact`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use serde_json::json;
use vaultdb_client::{Cluster, Diff, KeyDiff, Moment, Revisions, Times};
use vaultdb_kv::{KeyBounds, Revision};

use crate::commands::client_args::ClusterArgs;
use crate::commands::data::diff_output::{exit_if_different, DiffStyle};
use crate::commands::moment::{describe_choice, MOMENT_HELP};
use crate::commands::output::{count_keys, print, show_key, Output};
use crate::commands::pages::{Paged, Pages};
use crate::commands::prefix::PrefixArgs;
use crate::commands::saved::{parse_origin, ArchiveArgs, Origin, SavedState, SortedKeys, Spool, SOURCE_HELP};
use crate::failure::Failure;

#[derive(Debug, Args)]
#[command(after_help = format!("{MOMENT_HELP}.\n\n{SOURCE_HELP}."))]
pub struct DiffArgs {
    #[command(flatten)]
    prefix: PrefixArgs,
    /// Compare the keys under PREFIX with those under this one, as in: diff staging/ prod/
    #[arg(value_name = "OTHER", conflicts_with_all = ["from", "to"])]
    other: Option<OsString>,
    /// The old state
    #[arg(long, value_name = "WHEN|SOURCE", value_parser = parse_origin, required_unless_present = "other")]
    from: Option<Origin>,
    /// The new state [default: now]. After an archive in --from, WHEN is the moment to take from it
    #[arg(long, value_name = "WHEN|SOURCE", value_parser = parse_origin)]
    to: Option<Origin>,
    #[command(flatten)]
    archive: ArchiveArgs,
    #[command(flatten)]
    style: DiffStyle,
    /// Exit with code 4 if any key differs
    #[arg(long)]
    exit_code: bool,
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
        let changes = match (&self.other, &self.from) {
            (Some(other), _) => {
                self.compare_folders(cluster, [self.prefix.required()?, other.as_bytes()]).await?
            }
            (None, Some(from)) => self.compare_states(cluster, from).await?,
            (None, None) => return Err(Failure::usage("give --from, or two folders")),
        };
        exit_if_different(self.exit_code, changes)
    }

    /// Compares two folders at one revision, by the names within them.
    async fn compare_folders(&self, cluster: &Cluster, folders: [&[u8]; 2]) -> Result<u64, Failure> {
        let [old_name, new_name] = folders.map(show_key);
        // Otherwise `staging` would also cover `staging-2/`.
        if !folders.iter().all(|folder| folder.last().is_some_and(u8::is_ascii_punctuation)) {
            return Err(Failure::usage(
                "each of the two folders must end with a separator, as in staging/ prod/",
            ));
        }
        let read = async |folder: &[u8], at: Option<Revision>| {
            let listing = cluster.at(at).list(folder).await?;
            let revision = listing.revision();
            let mut spool = Spool::new(&KeyBounds::default());
            spool.add_listing(listing, folder.len(), u64::MAX).await?;
            spool.finish(revision)
        };
        let old = read(folders[0], None).await?;
        let new = read(folders[1], Some(old.revision)).await?;
        // Consul keeps an empty key for the folder itself, which is no setting.
        let is_setting = |KeyDiff { key, before, after }: &KeyDiff| {
            Ok(!key.is_empty() || before.iter().chain(after).any(|state| !state.value.is_empty()))
        };
        let (head, output) = (json!({ "revision": old.revision }), self.cluster.output);
        let count = self.style.print(&head, Paged(old.changes_to(&new)?), output, is_setting).await?;
        if output == Output::Text {
            print(format!(
                "{}, from {old_name} to {new_name} at revision {}\n",
                count_keys(count),
                old.revision
            ))?;
        }
        Ok(count)
    }

    async fn compare_states(&self, cluster: &Cluster, from: &Origin) -> Result<u64, Failure> {
        let bounds = KeyBounds::prefix(self.prefix.or_all()?);
        let read = async |source, moment| {
            self.archive.read(source, moment, &bounds).await.map(SavedState::into_keys)
        };
        let current = async || SortedKeys::of_prefix(cluster, &bounds.lower, None).await;
        let (old, new) = match (from, &self.to) {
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
        print_diff(changes, revisions, Times::default(), self.cluster.output, self.style, |_| Ok(true)).await
    }

    async fn in_history(&self, cluster: &Cluster, from: Moment, to: Option<Moment>) -> Result<u64, Failure> {
        let diff = cluster.diff(self.prefix.or_all()?, from, to).await?;
        let (revisions, times) = (diff.revisions(), print_choices(&diff, self.cluster.output)?);
        print_diff(diff, revisions, times, self.cluster.output, self.style, |_| Ok(true)).await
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
    diff: impl Pages<KeyDiff>,
    revisions: Revisions,
    times: Times,
    output: Output,
    style: DiffStyle,
    is_shown: impl Fn(&KeyDiff) -> Result<bool, Failure>,
) -> Result<u64, Failure> {
    let count = style.print(&DiffHead { revisions, times }, diff, output, is_shown).await?;
    if output == Output::Text {
        print(format!("{}, from revision {} to {}\n", count_keys(count), revisions.from, revisions.to))?;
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
