//! The flags and the steps of an import that compares first: it shows its plan, asks, and writes only what differs.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use serde::Serialize;
use serde_json::json;
use vaultdb_client::Cluster;
use vaultdb_kv::Revision;

use super::apply::{Apply, Unchanged};
use super::flags::Format;
use super::plan::{Counts, Plan};
use super::wanted::Wanted;
use crate::commands::client_args::ClusterArgs;
use crate::commands::data::diff_output::{exit_if_different, DiffStyle};
use crate::commands::output::{
    can_ask, confirm_unless, count, count_keys, print, remark, shell_word, show_key, Output,
};
use crate::commands::pages::Paged;
use crate::commands::prefix::{doubt_changed_prefix, warn_and_ask};
use crate::failure::Failure;

#[derive(Debug, Args)]
pub struct DeployArgs {
    /// Write only the keys whose values differ; up to 128 changes are one atomic write
    #[arg(long, conflicts_with = "from_etcd")]
    changed: bool,
    /// Like --changed, and delete the keys with this prefix that the input lacks [default: that of --add-prefix]
    #[arg(long, value_name = "PREFIX", require_equals = true, conflicts_with_all = ["from_etcd", "partial"])]
    prune: Option<Option<OsString>>,
    /// With --prune: delete all keys of the cluster that the input lacks
    #[arg(long, requires = "prune", conflicts_with = "add_prefix")]
    all: bool,
    /// With --prune: do not ask, and go on although the prefix or the input looks like a mistake
    #[arg(long, requires = "prune")]
    yes: bool,
    /// Show the plan: what would change, with the old and new values; write nothing
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run: exit with code 4 if anything would change
    #[arg(long, requires = "dry_run")]
    exit_code: bool,
    /// Like --changed, but fail if the folder has changed since this revision, which a plan names
    #[arg(long, value_name = "REVISION", conflicts_with_all = ["from_etcd", "dry_run"])]
    if_revision: Option<Revision>,
    #[command(flatten)]
    style: DiffStyle,
}

/// How the input was read.
#[derive(Clone, Copy)]
pub enum ReadAs {
    File(Format),
    Directory { files: u64 },
}

impl ReadAs {
    fn describe(self) -> String {
        match self {
            Self::File(format) => format!("read as {format}"),
            Self::Directory { files } => format!("read from {}", count(files, "file")),
        }
    }

    fn to_json(self) -> serde_json::Value {
        match self {
            Self::File(format) => json!(format),
            Self::Directory { .. } => json!("directory"),
        }
    }
}

#[derive(Serialize)]
struct PlanHead {
    format: serde_json::Value,
    revision: Revision,
    #[serde(flatten)]
    counts: Counts,
    skipped: u64,
}

/// An import with its checked flags.
pub struct Deploy<'a> {
    args: &'a DeployArgs,
    pruned_prefix: Option<&'a [u8]>,
    /// The prefix of `--prune`, or else that of `--add-prefix`. It is empty if there is neither.
    folder: &'a [u8],
    output: Output,
    endpoints_flag: String,
}

impl DeployArgs {
    /// Whether any of these flags is given. `--lines` or `--names-only` alone counts, so that [`DeployArgs::check`] refuses it.
    pub fn is_wanted(&self) -> bool {
        self.changed
            || self.prune.is_some()
            || self.dry_run
            || self.if_revision.is_some()
            || self.style.is_given()
    }

    pub fn check<'a>(&'a self, added_prefix: &'a [u8], cluster: &ClusterArgs) -> Result<Deploy<'a>, Failure> {
        if self.style.is_given() && !self.dry_run && self.prune.is_none() {
            return Err(Failure::usage("--names-only and --lines are for a plan: add --dry-run"));
        }
        let pruned_prefix =
            self.prune.as_ref().map(|given| given.as_ref().map_or(added_prefix, |prefix| prefix.as_bytes()));
        let folder = pruned_prefix.unwrap_or(added_prefix);
        match (folder.is_empty(), self.all) {
            (true, false) if self.prune.is_some() => Err(Failure::usage(
                "--prune needs a prefix: give --add-prefix app/ or --prune=app/, or --all for all keys",
            )),
            (true, false) if self.if_revision.is_some() => {
                Err(Failure::usage("--if-revision needs a folder: give --add-prefix app/ or --prune=app/"))
            }
            (false, true) => Err(Failure::usage("give --prune a prefix or --all, not both")),
            _ => Ok(Deploy {
                args: self,
                pruned_prefix,
                folder,
                output: cluster.output,
                endpoints_flag: cluster.endpoints_flag(),
            }),
        }
    }
}

impl Deploy<'_> {
    pub async fn run(&self, cluster: &Cluster, wanted: Wanted, read_as: ReadAs) -> Result<(), Failure> {
        let plan = Plan::new(cluster, wanted, self.pruned_prefix).await?;
        if self.args.dry_run {
            self.show(&plan, read_as, ". Nothing was written").await?;
            for doubt in doubts(cluster, &plan).await? {
                remark(&format!("{doubt}. In a script, the import needs --yes"));
            }
            return exit_if_different(self.args.exit_code, plan.counts.changes());
        }
        let condition = self.args.if_revision.map(|since| Unchanged { folder: self.folder, since });
        if condition.is_some() && plan.counts.changes() > 0 && !plan.common_prefix.starts_with(self.folder) {
            return Err(Failure::Other(format!(
                "not applied: --if-revision checks only the folder {}, but the input changes keys outside it",
                show_key(self.folder)
            )));
        }
        if self.pruned_prefix.is_some() {
            self.confirm(cluster, &plan, read_as).await?;
        }
        let mut apply = Apply {
            cluster,
            plan: &plan,
            condition,
            folder: self.folder,
            endpoints_flag: self.endpoints_flag.clone(),
            undo: None,
        };
        apply.run().await?;
        self.report(&apply, read_as)
    }

    /// On a terminal, the question after the plan also covers the warnings.
    async fn confirm(&self, cluster: &Cluster, plan: &Plan<'_>, read_as: ReadAs) -> Result<(), Failure> {
        let asks = !self.args.yes && can_ask();
        if asks {
            self.show(plan, read_as, "").await?;
        }
        warn_and_ask(doubts(cluster, plan).await?, self.args.yes || asks)?;
        confirm_unless(!asks || plan.counts.changes() == 0, "make these changes")
    }

    async fn show(&self, plan: &Plan<'_>, read_as: ReadAs, ending: &str) -> Result<(), Failure> {
        let (counts, revision) = (plan.counts, plan.revision());
        if self.output == Output::Text {
            print(read_as.describe() + "\n")?;
        }
        let head = PlanHead { format: read_as.to_json(), revision, counts, skipped: plan.wanted.leased };
        self.args.style.print(&head, Paged(plan.changes()?), self.output, |_| Ok(true)).await?;
        if self.output == Output::Json {
            return Ok(());
        }
        let Counts { new, changed, equal, deleted } = counts;
        let pruned = if deleted > 0 { format!(", and delete {deleted}") } else { String::new() };
        let keys = count_keys(new + changed + equal);
        print(format!("would import {keys}: {new} new, {changed} changed, {equal} equal{pruned}{ending}\nplanned at revision {revision}\n"))
    }

    fn report(&self, apply: &Apply<'_>, read_as: ReadAs) -> Result<(), Failure> {
        let Counts { new, changed, equal, deleted } = apply.plan.counts;
        let imported = new + changed;
        let revision = apply.undo.map_or(apply.plan.revision(), |undo| undo.from);
        let revert = apply.revert_command();
        let outcome = match &revert {
            Some(revert) => format!("stored at revision {revision}\nto revert: {revert}"),
            None => format!("nothing to change at revision {revision}"),
        };
        let text = format!(
            "imported {}, deleted {deleted}, left {equal} equal, {}\n{outcome}",
            count_keys(imported),
            read_as.describe()
        );
        let json = json!({
            "imported": imported, "deleted": deleted, "equal": equal, "skipped": apply.plan.wanted.leased, "format": read_as.to_json(),
            "revision": revision, "revert": apply.undo, "revert_command": revert,
        });
        self.output.print(&text, &json)
    }
}

/// Returns all reasons for which a script needs `--yes`.
async fn doubts(cluster: &Cluster, plan: &Plan<'_>) -> Result<Vec<String>, Failure> {
    let Some(prefix) = plan.pruned_prefix else { return Ok(Vec::new()) };
    let odd_prefix = doubt_changed_prefix(&[cluster], prefix).await?.or_else(|| missing_slash(prefix));
    Ok(odd_prefix.into_iter().chain(plan.doubts.iter().cloned()).collect())
}

/// As `--add-prefix`, `app` replaces `app/color` with `appcolor`, even where there is no neighbor.
fn missing_slash(prefix: &[u8]) -> Option<String> {
    prefix.last().is_some_and(|last| !last.is_ascii_punctuation()).then(|| {
        let folder = shell_word(&[prefix, b"/"].concat());
        format!(
            "--prune covers all keys that begin with {}, and not only the folder {folder}",
            show_key(prefix)
        )
    })
}
