//! `vaultdb undo`. A node undoes a prefix from its history, and [`SavedUndo`] does the rest; this shows the work before and after.
//!
//! Invariant: only the changes that the preview shows are undone, however long the user takes to confirm them.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use clap::Args;
use vaultdb_client::{
    Cluster, Diff, KeyDiff, Moment, Revisions, Status, Times, Undo, UndoPart, UndoReport, WriteError,
};
use vaultdb_kv::limits::TXN_LIST_MAX;
use vaultdb_kv::{unix_ms, Key, KeyBounds, Revision};

use crate::commands::client_args::ClusterArgs;
use crate::commands::cluster::config::{archive_location, ArchiveLocation};
use crate::commands::data::diff_output::DiffStyle;
use crate::commands::data::history::{print_choices, print_diff};
use crate::commands::data::keys::key_parser;
use crate::commands::moment::{check_clocks, parse_moment, MOMENT_HELP};
use crate::commands::note::NoteArgs;
use crate::commands::output::{
    can_ask, confirm_unless, count_keys, is_terminal, print, remark, shell_word, Output,
};
use crate::commands::pages::{Paged, Pages};
use crate::commands::prefix::{
    doubt_changed_prefix, find_neighbors, neighbors_among, root_warning, warn_and_ask, PrefixOrAll,
};
use crate::commands::saved::{
    is_skipped, parse_origin, parse_target, ArchiveArgs, Origin, SavedState, SavedUndo, SortedKeys,
    SOURCE_HELP,
};
use crate::failure::Failure;
use crate::input_file::is_standard_stream;

#[derive(Debug, Args)]
#[command(after_help = format!("{MOMENT_HELP}.\n\n{SOURCE_HELP}."))]
pub struct UndoArgs {
    #[command(flatten)]
    prefix: PrefixOrAll,
    /// Only this key
    #[arg(long, value_parser = key_parser(), conflicts_with_all = ["PREFIX", "prefix", "all"])]
    key: Option<Key>,
    /// The state to go back to [default in an archive: the newest]
    #[arg(long, value_name = "WHEN", value_parser = parse_target, required_unless_present = "from")]
    to: Option<Moment>,
    /// Keep the changes after WHEN [default: now], or take the earlier state from SOURCE
    #[arg(long, value_name = "WHEN|SOURCE", value_parser = parse_origin)]
    from: Option<Origin>,
    /// With a SOURCE: keep the changes after this [default: when SOURCE has been read]
    #[arg(long, value_name = "WHEN", value_parser = parse_moment)]
    keep_after: Option<Moment>,
    #[command(flatten)]
    archive: ArchiveArgs,
    /// Go on without the keys that had a lease, or were created with one
    #[arg(long)]
    skip_leased: bool,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    style: DiffStyle,
    /// Do not ask, and go on although the prefix or the source looks like a mistake
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    pub note: NoteArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl UndoArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let from = match &self.from {
            Some(Origin::Saved(source)) => return self.undo_from_source(cluster, source).await,
            Some(Origin::History(from)) => Some(*from),
            None => None,
        };
        if self.keep_after.is_some() {
            return Err(Failure::usage("--keep-after needs a backup or an archive in --from"));
        }
        let to = self.to.ok_or_else(|| Failure::usage("give the state to go back to with --to"))?;
        match &self.key {
            Some(key) => self.undo_key(cluster, key, to, from).await,
            None => self.undo_prefix(cluster, to, from).await,
        }
    }

    async fn undo_key(
        &self,
        cluster: &Cluster,
        key: &Key,
        to: Moment,
        from: Option<Moment>,
    ) -> Result<(), Failure> {
        let back = match (from, to) {
            // A revert has this form. It must not need the right to a prefix, as a diff does.
            (Some(Moment::Revision(from)), Moment::Revision(to)) if to <= from => Revisions { from, to },
            _ => self.resolve(cluster, key.as_bytes(), to, from).await?.0,
        };
        let (from, to) = (
            &self.read_keys(cluster, Some(back.from)).await?,
            &self.read_keys(cluster, Some(back.to)).await?,
        );
        self.write_back(
            SavedUndo { cluster, from, to, current: from, skips_leased: self.skip_leased },
            &self.command(back)?,
            "--from",
        )
        .await
    }

    async fn undo_prefix(&self, cluster: &Cluster, to: Moment, from: Option<Moment>) -> Result<(), Failure> {
        let prefix = self.prefix.get()?;
        let (back, times) = self.resolve(cluster, prefix, to, from).await?;
        self.check_doubts(doubt_changed_prefix(&[cluster, &cluster.at(back.to)], prefix).await?)?;
        let plan = cluster.diff(prefix, Moment::Revision(back.from), Some(Moment::Revision(back.to)));
        if self.shows_plan() {
            self.show_plan(plan.await?, back, times).await?;
        } else if !self.skip_leased {
            refuse_leased(plan.await?).await?;
        }
        if self.dry_run {
            return Ok(());
        }
        let mut total = UndoReport { from: back.from, to: back.to, ..UndoReport::default() };
        let undo = if prefix.is_empty() { cluster.undo_all(back) } else { cluster.undo(prefix, back) };
        let undo = if self.skip_leased { undo.skip_leased() } else { undo };
        let last_request = self.apply(undo, &mut total).await?;
        // The parts that were written are reported even if a later one has failed.
        self.print_total(&total, times)?;
        match last_request {
            Ok(()) => Ok(()),
            // The same command would fail again.
            Err(WriteError::NotApplied(error)) if error.code() == Some("compacted") => {
                let to = Moment::Revision(back.to);
                let from = Some(Moment::Revision(back.from));
                let advice = self.advise_after_compaction(cluster, prefix, to, from, unix_ms()).await?;
                Err(Failure::Other(format!("part {}: not applied: {error}\n{advice}", total.parts.len() + 1)))
            }
            Err(error) => Err(unfinished(&error.into(), &total, &self.command(back)?, "--from")),
        }
    }

    async fn undo_from_source(&self, cluster: &Cluster, source: &Path) -> Result<(), Failure> {
        let bounds = match &self.key {
            Some(key) => KeyBounds::only(key.as_bytes()),
            None => KeyBounds::prefix(self.prefix.get()?),
        };
        let reads_stdin =
            self.archive.identity.as_deref().into_iter().chain([source]).any(is_standard_stream);
        if reads_stdin && is_terminal() && !self.yes && !self.dry_run {
            return Err(Failure::usage(
                "standard input is in use, so the changes cannot be confirmed: add --dry-run to see them, or --yes to make them",
            ));
        }
        // Reading the source may take long. Errors of the cluster should not wait for that, and an age must count from now.
        let own_id = cluster.status::<Status>().await?.cluster.id;
        let earlier = self.read_kept_state(cluster, &bounds.lower).await?;
        let saved = self.archive.read(source, self.to, &bounds).await?;
        let current = self.read_keys(cluster, None).await?;
        let unknown_owner = self.archive.check_owner(&saved, &own_id, &current)?;
        let odd_keys = self.doubt_keys(cluster, &bounds.lower, &saved.keys).await?;
        self.check_doubts([saved.warning.clone(), unknown_owner, odd_keys].into_iter().flatten())?;
        let from = earlier.as_ref().unwrap_or(&current);
        let again = self.command_for_source(source, &saved, from.revision)?;
        self.write_back(
            SavedUndo { cluster, from, to: &saved.keys, current: &current, skips_leased: self.skip_leased },
            &again,
            "--keep-after",
        )
        .await
    }

    /// The chosen keys at the moment of `--keep-after`.
    async fn read_kept_state(&self, cluster: &Cluster, prefix: &[u8]) -> Result<Option<SortedKeys>, Failure> {
        let revision = match self.keep_after {
            None => return Ok(None),
            Some(Moment::Revision(revision)) => revision,
            Some(time) => {
                let began_ms = unix_ms();
                let diff = cluster.diff(prefix, time, Some(time)).await?;
                self.check_times(&diff, time, None, began_ms)?;
                diff.revisions().from
            }
        };
        self.read_keys(cluster, Some(revision)).await.map(Some)
    }

    /// Reads the chosen keys from the cluster, by default in their current state.
    async fn read_keys(&self, cluster: &Cluster, at: Option<Revision>) -> Result<SortedKeys, Failure> {
        match &self.key {
            Some(key) => SortedKeys::of_key(cluster, key.as_bytes(), at).await,
            None => SortedKeys::of_prefix(cluster, self.prefix.get()?, at).await,
        }
    }

    /// `again` is the command that resumes it.
    async fn write_back(&self, undo: SavedUndo<'_>, again: &str, keeping_flag: &str) -> Result<(), Failure> {
        let back = Revisions { from: undo.from.revision, to: undo.to.revision };
        if self.shows_plan() {
            self.show_plan(Paged(undo.from.changes_to(undo.to)?), back, Times::default()).await?;
        }
        if self.dry_run {
            return Ok(());
        }
        if undo.from.changes_to(undo.to)?.nth(TXN_LIST_MAX).is_some() {
            remark(&format!("if this is interrupted, resume it with: {again}"));
        }
        let mut total = UndoReport { from: back.from, to: back.to, ..UndoReport::default() };
        let result = undo.apply(&mut total, |number, part| self.print_part(number, part)).await;
        self.print_total(&total, Times::default())?;
        result.map_err(|failure| unfinished(&failure, &total, again, keeping_flag))
    }

    /// Returns a warning if the source has none of the keys, or if the prefix covers more than its folder.
    async fn doubt_keys(
        &self,
        cluster: &Cluster,
        prefix: &[u8],
        saved: &SortedKeys,
    ) -> Result<Option<String>, Failure> {
        if saved.entries()?.next().transpose()?.is_none() {
            return Ok(Some(format!(
                "the source has no such key at revision {}, so the undo can only delete: use an older backup, or with an archive an earlier --to",
                saved.revision
            )));
        }
        if self.key.is_some() {
            return Ok(None);
        }
        let in_source = neighbors_among(prefix, saved.items()?)?;
        Ok(find_neighbors(cluster, prefix).await?.or(in_source).or_else(|| root_warning(prefix)))
    }

    /// On a terminal, the question after the plan also covers the warnings.
    fn check_doubts(&self, warnings: impl IntoIterator<Item = String>) -> Result<(), Failure> {
        warn_and_ask(warnings, self.yes || self.shows_plan())
    }

    fn shows_plan(&self) -> bool {
        self.dry_run || (!self.yes && can_ask())
    }

    /// Then asks for a confirmation, unless this is a dry run.
    async fn show_plan(
        &self,
        plan: impl Pages<KeyDiff>,
        back: Revisions,
        times: Times,
    ) -> Result<(), Failure> {
        let is_shown = |change: &KeyDiff| Ok(!is_skipped(change, self.skip_leased)?);
        let count = print_diff(plan, back, times, self.cluster.output, self.style, is_shown).await?;
        confirm_unless(self.dry_run || count == 0, "make these changes")
    }

    /// Fixes the two revisions, and prints those that were given as times.
    async fn resolve(
        &self,
        cluster: &Cluster,
        prefix: &[u8],
        to: Moment,
        from: Option<Moment>,
    ) -> Result<(Revisions, Times), Failure> {
        let began_ms = unix_ms();
        let diff = match cluster.diff(prefix, to, from).await {
            Err(error) if error.code() == Some("compacted") => {
                let advice = self.advise_after_compaction(cluster, prefix, to, from, began_ms).await?;
                return Err(Failure::Other(format!("{error}\n{advice}")));
            }
            diff => diff?,
        };
        let (changes, times) = (diff.revisions(), self.check_times(&diff, to, from, began_ms)?);
        let back = Revisions { from: changes.to, to: changes.from };
        Ok((back, Times { from_ms: times.to_ms, to_ms: times.from_ms, ..times }))
    }

    /// Returns advice on how to take the state of `to` from a backup or the archive.
    async fn advise_after_compaction(
        &self,
        cluster: &Cluster,
        prefix: &[u8],
        to: Moment,
        from: Option<Moment>,
        began_ms: u64,
    ) -> Result<String, Failure> {
        // The commands may be run later, so an age becomes a time.
        let fixed = |moment: Moment| moment.unix_ms(began_ms).map_or(moment, Moment::from_unix_ms);
        let (last_flags, warning) = match from {
            None => (String::new(), ""),
            Some(from) if cluster.diff(prefix, from, Some(from)).await.is_ok() => {
                (format!(" --keep-after {}", fixed(from)), "")
            }
            Some(_) => (
                " --dry-run".to_owned(),
                "\nthat also undoes all later changes, because the history no longer has the state of --from",
            ),
        };
        let archive = archive_location(cluster).await;
        Ok(advise_source(archive, &self.target_flags()?, fixed(to), &last_flags) + warning)
    }

    /// Prints the revisions that the times of a diff have meant. A time of day is refused if the clocks differ.
    fn check_times(
        &self,
        diff: &Diff,
        first: Moment,
        last: Option<Moment>,
        began_ms: u64,
    ) -> Result<Times, Failure> {
        let has_time = [Some(first), last].iter().any(|moment| matches!(moment, Some(Moment::Time(_))));
        if let Some(node_ms) = diff.times().now_ms.filter(|_| has_time) {
            check_clocks(node_ms, began_ms..=unix_ms()).map_err(Failure::Other)?;
        }
        print_choices(diff, self.cluster.output)
    }

    /// Adds up the reports of all requests in `total`. The inner error is that of a request, and the outer one that of the output.
    async fn apply(&self, mut undo: Undo, total: &mut UndoReport) -> Result<Result<(), WriteError>, Failure> {
        loop {
            let mut report = match undo.advance().await {
                Ok(Some(report)) => report,
                Ok(None) => return Ok(Ok(())),
                Err(error) => return Ok(Err(error)),
            };
            let known = total.parts.len();
            report.parts.splice(..0, total.parts.drain(..));
            report.already_undone += total.already_undone;
            report.leased += total.leased;
            if let (Some(first), Some(latest)) = (total.revert, &mut report.revert) {
                latest.to = first.to;
            }
            *total = report;
            (1..)
                .zip(&total.parts)
                .skip(known)
                .try_for_each(|(number, part)| self.print_part(number, part))?;
        }
    }

    fn print_part(
        &self,
        number: usize,
        UndoPart { revision, restored, deleted }: &UndoPart,
    ) -> Result<(), Failure> {
        match self.cluster.output {
            Output::Text => print(format!(
                "part {number}: restored {restored} and deleted {deleted} at revision {revision}\n"
            )),
            Output::Json => Ok(()),
        }
    }

    fn print_total(&self, total: &UndoReport, times: Times) -> Result<(), Failure> {
        if total.leased > 0 && self.cluster.output == Output::Text {
            print(format!("left alone: {} with a lease\n", count_keys(total.leased)))?;
        }
        let revert = total.revert.map(|revert| self.command(revert)).transpose()?;
        self.cluster.output.print(&summary(total, revert), &UndoReport { times, ..total.clone() })
    }

    /// The flags that choose the cluster and the keys of this undo.
    fn target_flags(&self) -> Result<String, Failure> {
        let keys = match &self.key {
            Some(key) => format!("--key={}", shell_word(key.as_bytes())),
            None => prefix_flag(self.prefix.get()?),
        };
        Ok(self.cluster.endpoints_flag() + &keys + if self.skip_leased { " --skip-leased" } else { "" })
    }

    fn command(&self, back: Revisions) -> Result<String, Failure> {
        Ok(undo_command(&self.target_flags()?, back))
    }

    /// The command that repeats this undo with the same two states.
    fn command_for_source(
        &self,
        source: &Path,
        saved: &SavedState,
        kept_after: Revision,
    ) -> Result<String, Failure> {
        let ArchiveArgs { identity, cluster_id, backup_machine_credentials } = &self.archive;
        let flags = [
            ("from", Some(source.into())),
            ("to", saved.is_archive.then(|| saved.keys.revision.to_string().into())),
            ("identity", identity.as_ref().map(OsString::from)),
            ("cluster", cluster_id.as_ref().map(OsString::from)),
            ("keep-after", Some(kept_after.to_string().into())),
        ];
        let words = flags
            .into_iter()
            .filter_map(|(flag, value)| Some(format!(" --{flag}={}", shell_word(value?.as_bytes()))));
        let switch = if *backup_machine_credentials { " --backup-machine-credentials" } else { "" };
        Ok(format!("vaultdb undo {}{}{switch}", self.target_flags()?, String::from_iter(words)))
    }
}

/// Returns the flag that chooses the keys with a prefix, which may be empty.
pub fn prefix_flag(prefix: &[u8]) -> String {
    match prefix {
        [] => "--all".to_owned(),
        _ => format!("--prefix={}", shell_word(prefix)),
    }
}

pub fn undo_command(target_flags: &str, Revisions { from, to }: Revisions) -> String {
    format!("vaultdb undo {target_flags} --from {from} --to {to}")
}

/// The node would find a key with a lease only after it has undone others.
async fn refuse_leased(mut plan: Diff) -> Result<(), Failure> {
    while let Some(changes) = plan.next_page().await? {
        changes.iter().try_for_each(|change| is_skipped(change, false).map(drop))?;
    }
    Ok(())
}

fn unfinished(failure: &Failure, total: &UndoReport, again: &str, keeping_flag: &str) -> Failure {
    Failure::Other(format!(
        "part {}: {failure}\nto try the rest again: {again}\nwithout {keeping_flag}, it also undoes the newer changes; \
         to keep one of those, undo the other keys with --key or with longer prefixes",
        total.parts.len() + 1
    ))
}

/// Returns the commands that take the state of `to` from a backup or an archive.
fn advise_source(
    archive: Option<ArchiveLocation>,
    target_flags: &str,
    to: Moment,
    last_flags: &str,
) -> String {
    let undo = format!("vaultdb undo {target_flags}");
    let Some(ArchiveLocation { url, is_encrypted }) = archive else {
        // A backup refuses `--to`. An archive needs it, or it would give its newest state.
        return format!(
            "a backup may still have that state: {undo} --from BACKUP{last_flags}\n\
             or an archive: {undo} --from ARCHIVE --to {to}{last_flags}"
        );
    };
    let url = shell_word(url.as_bytes());
    let identity = if is_encrypted { " --identity KEY-FILE" } else { "" };
    format!("to take that state from the archive: {undo} --from {url} --to {to}{identity}{last_flags}")
}

fn summary(total: &UndoReport, revert: Option<String>) -> String {
    let written: u64 = total.parts.iter().map(|part| part.restored + part.deleted).sum();
    let state = if total.complete { "done" } else { "incomplete" };
    let done =
        format!("{state}: {} back as at revision {}", count_keys(written + total.already_undone), total.to);
    match revert {
        Some(revert) => format!("{done}\nto revert: {revert}"),
        None if total.complete && total.leased == 0 => "nothing to undo".to_owned(),
        None => done,
    }
}
