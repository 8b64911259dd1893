//! `vaultdb undo`. The node does the work; this shows it before and after.
//!
//! Invariant: only the changes that the preview shows are undone, however long the user takes to confirm them.

use clap::Args;
use vaultdb_client::{Cluster, Moment, Revisions, Times, Undo, UndoPart, UndoReport, WithTimes};
use vaultdb_kv::unix_ms;

use crate::commands::client_args::ClusterArgs;
use crate::commands::history::{print_choices, print_diff};
use crate::commands::moment::{check_clocks, parse_moment, MOMENT_HELP};
use crate::commands::output::{can_ask, confirm, count_keys, print, remark, shell_word, Output};
use crate::commands::prefix::{find_neighbors, PrefixArgs};
use crate::failure::Failure;

#[derive(Debug, Args)]
#[command(after_help = MOMENT_HELP)]
pub struct UndoArgs {
    #[command(flatten)]
    prefix: PrefixArgs,
    /// The state to go back to
    #[arg(long, value_name = "WHEN", value_parser = parse_moment)]
    to: Moment,
    /// Keep the changes after this [default: now]
    #[arg(long, value_name = "WHEN", value_parser = parse_moment)]
    from: Option<Moment>,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
    /// Do not ask, even on a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl UndoArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let prefix = self.prefix.required()?;
        let (back, times) = self.resolve(cluster, prefix).await?;
        find_neighbors(cluster, prefix).await?.inspect(|warning| remark(warning));
        if self.dry_run || (!self.yes && can_ask()) {
            let preview = cluster.diff(prefix, Moment::Revision(back.from), Some(Moment::Revision(back.to)));
            let count =
                print_diff(preview.await?, times, self.cluster.output, false, |change| !change.is_leased())
                    .await?;
            if self.dry_run {
                return Ok(());
            }
            if count > 0 && !confirm("make these changes")? {
                return Err(Failure::Other("not confirmed: nothing was changed".into()));
            }
        }
        let mut total = UndoReport { from: back.from, to: back.to, ..UndoReport::default() };
        let result = self.apply(cluster.undo(prefix, back), &mut total).await;
        if total.leased > 0 && self.cluster.output == Output::Text {
            print(format!("left alone: {} with a lease\n", count_keys(total.leased)))?;
        }
        self.cluster.output.print(&summary(prefix, &total), &WithTimes { answer: &total, times })?;
        result.map_err(|failure| {
            Failure::Other(format!(
                "part {}: {failure}\nto try the rest again: {}\nwithout --from, it also undoes the newer changes",
                total.parts.len() + 1,
                command(prefix, back)
            ))
        })
    }

    /// Fixes the two revisions, and prints those that were given as times.
    async fn resolve(&self, cluster: &Cluster, prefix: &[u8]) -> Result<(Revisions, Times), Failure> {
        let began_ms = unix_ms();
        let diff = cluster.diff(prefix, self.to, self.from).await?;
        let has_time =
            [Some(self.to), self.from].iter().any(|moment| matches!(moment, Some(Moment::Time(_))));
        if let Some(node_ms) = diff.times().now_ms.filter(|_| has_time) {
            check_clocks(node_ms, began_ms..=unix_ms()).map_err(Failure::Other)?;
        }
        let (changes, times) =
            (diff.revisions(), print_choices(&diff, self.to, self.from, self.cluster.output)?);
        let back = Revisions { from: changes.to, to: changes.from };
        Ok((back, Times { from_ms: times.to_ms, to_ms: times.from_ms, ..times }))
    }

    /// Adds up the reports of all requests in `total`.
    async fn apply(&self, mut undo: Undo, total: &mut UndoReport) -> Result<(), Failure> {
        while let Some(mut report) = undo.advance().await? {
            let known = total.parts.len();
            report.parts.splice(..0, total.parts.drain(..));
            report.already_undone += total.already_undone;
            report.leased += total.leased;
            if let (Some(first), Some(latest)) = (total.revert, &mut report.revert) {
                latest.to = first.to;
            }
            *total = report;
            for (number, UndoPart { revision, restored, deleted }) in (1..).zip(&total.parts).skip(known) {
                if self.cluster.output == Output::Text {
                    print(format!(
                        "part {number}: restored {restored} and deleted {deleted} at revision {revision}\n"
                    ))?;
                }
            }
        }
        Ok(())
    }
}

fn summary(prefix: &[u8], total: &UndoReport) -> String {
    let written: u64 = total.parts.iter().map(|part| part.restored + part.deleted).sum();
    let state = if total.complete { "done" } else { "incomplete" };
    let done =
        format!("{state}: {} back as at revision {}", count_keys(written + total.already_undone), total.to);
    match total.revert {
        Some(revert) => format!("{done}\nto revert: {}", command(prefix, revert)),
        None if total.complete => "nothing to undo".to_owned(),
        None => done,
    }
}

fn command(prefix: &[u8], Revisions { from, to }: Revisions) -> String {
    format!("vaultdb undo --prefix={} --from {from} --to {to}", shell_word(prefix))
}
