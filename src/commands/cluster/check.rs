//! `vaultdb check`: verifies the data directory of a stopped node, and says what to do about damage. Changes nothing.

use std::path::{Path, PathBuf};

use clap::Parser;
use vaultdb_consensus::offline::{data_before_rebuild, inspect, Inspection, Remedy, Source};
use vaultdb_storage::migration::lacks_format;
use vaultdb_storage::{DamageKind, LogId, StoreOptions};

use crate::commands::output::print;
use crate::data_dir_lock::lock_for_reading;
use crate::escape::escape_text;
use crate::etcd_layout::Layout;
use crate::failure::Failure;
use crate::security::{find_damaged_secret, was_started};

const ABOUT: &str = "Verifies the data of a stopped node";
const AFTER_HELP: &str = "\
Reads the identity, the log, the state, the snapshot and the cluster secret from the disk, and changes
nothing. For a node in etcd mode, pass its --data-dir.

Exit codes: 0 intact, 70 damaged, 2 usage, 1 anything else.";
const DAMAGED: i32 = 70;

const FETCH: &str = "\
Start the node, and any other member whose state is intact. The node keeps its vote, and copies that state.
If no member has an intact state, run `vaultdb recover --force-new-cluster` on the node with the highest
last_log. If every last_log is unknown or none, restore a backup with `vaultdb restore`.";
const REBUILD: &str = "\
Start the node, and a majority of the voters besides it. It moves its data to quarantined/ and joins again.
If no such majority is left, check all nodes. Choose the one with the highest last_log, and run
`vaultdb recover --force-new-cluster` on it. Later writes are lost. If every last_log is unknown
or none, restore a backup.";
const UNFINISHED: &str = "\
A recovery of this node was interrupted, so its last_log may be too low. Run that command again.";
const SECRET: &str = "Start the node. It restores cluster-secret from its own copy.";
const KEEP: &str = "\
The node does not start, because it and the cluster each have writes that the other lacks. Copy this directory.
To read its data, run `vaultdb recover --force-new-cluster` on the copy, and start that with other addresses.
Then empty this directory, and let the node join again.";

#[derive(Debug, Parser)]
#[command(about = ABOUT, after_help = AFTER_HELP)]
pub struct Check {
    /// The data directory
    data_dir: PathBuf,
}

impl Check {
    /// # Errors
    /// [`Failure`], also if the data are damaged.
    pub fn run(self) -> Result<(), Failure> {
        let refused = |reason: &str| Failure::Other(format!("{}: {reason}", self.data_dir.display()));
        let dir = find_data(&self.data_dir).ok_or_else(|| {
            refused("it is not a data directory: give the one that the node is started with")
        })?;
        let _lock = lock_for_reading(&dir)?;
        if lacks_format(&dir, "identity.json").unwrap_or(false) {
            return Err(refused("release 0.1.0 wrote these data: start the node once, which converts them"));
        }
        let found = inspect(&dir, &StoreOptions::default())?;
        let secret = find_damaged_secret(&dir);
        let advice = if secret.is_some() && found.damage().is_none() { SECRET } else { advise(&found) };
        let advice = match data_before_rebuild(&dir) {
            Some(earlier) if found.damage().or(secret.as_deref()).is_none() && !is_recovering(&found) => {
                explain_rebuild(&earlier)
            }
            Some(earlier) => format!("{advice}\n{}", explain_rebuild(&earlier)),
            None => advice.to_owned(),
        };
        print(format!(
            "{}{advice}\n",
            describe(&found, found.recovery(&dir)?.map(|kept| kept.last_log), secret.as_ref())
        ))?;
        found.damage().or(secret.as_deref()).map_or(Ok(()), |_| Err(Failure::Exit(DAMAGED)))
    }
}

fn has_data(dir: &Path) -> bool {
    was_started(dir)
        || data_before_rebuild(dir).is_some()
        || ["identity.json", "rocksdb"].iter().any(|part| dir.join(part).exists())
}

/// Shows it as TERM-INDEX.
pub(super) fn show_entry(id: Option<LogId>) -> String {
    id.map_or("none".into(), |LogId { term, index }| format!("{term}-{index}"))
}

fn describe(found: &Inspection, last_log: Option<Option<LogId>>, secret: Option<&String>) -> String {
    let Inspection { identity, log, state, snapshot, noted, .. } = found;
    let up_to = |id: Option<LogId>| {
        id.map_or("intact, empty".into(), |_| format!("intact, up to entry {}", show_entry(id)))
    };
    let identity = identity.as_ref().map(|identity| {
        let id = identity.node_id.unwrap_or_default();
        let cluster = identity.cluster_id.as_deref().unwrap_or_default();
        format!("intact, {} (id {id}) of cluster {cluster}", identity.name)
    });
    let snapshot = snapshot
        .as_ref()
        .map(|found| found.as_ref().map_or("none".into(), |found| up_to(found.meta().applied.log_id)));
    let mut lines = vec![
        ("identity", identity),
        ("log", log.damage.as_ref().map_or(Ok("intact".into()), Err)),
        ("state", state.as_ref().map(|applied| up_to(*applied))),
        ("snapshot", snapshot),
        ("last_log", Ok(last_log.map_or("unknown".into(), show_entry))),
    ];
    lines.extend(secret.map(|damage| ("secret", Err(damage))));
    if let Some(noted) = noted {
        lines.push((
            "last run",
            if noted.kind == DamageKind::Files { Ok(noted.reason.clone()) } else { Err(&noted.reason) },
        ));
    }
    let line = |(part, found): (&str, Result<String, &String>)| {
        format!("{part}: {}\n", escape_text(&found.unwrap_or_else(|damage| format!("DAMAGED: {damage}"))))
    };
    lines.into_iter().map(line).collect()
}

fn is_recovering(found: &Inspection) -> bool {
    found.identity.as_ref().is_ok_and(|identity| identity.recovering_from.is_some())
}

fn explain_rebuild(earlier: &Path) -> String {
    format!(
        "The rebuild of this node may be incomplete. Its earlier data is in {}.\n\
         If the other members are lost, that may be the only copy: keep it, and run `vaultdb check` on it.",
        escape_text(&earlier.to_string_lossy())
    )
}

fn advise(found: &Inspection) -> &'static str {
    match found.remedy() {
        _ if is_recovering(found) => UNFINISHED,
        _ if found.damage().is_none() => "Nothing is damaged.",
        Remedy::Local(Source::State(_), _) => {
            "Start the node. It removes the damaged files, whose content is in its state."
        }
        Remedy::Local(Source::Snapshot(_), _) => {
            "Start the node. It repairs its state from its snapshot and its log."
        }
        Remedy::Local(Source::Log, _) => "Start the node. It repairs its state from its log.",
        Remedy::Fetch(_) => FETCH,
        Remedy::Rebuild => REBUILD,
        Remedy::Keep => KEEP,
    }
}

/// Returns the folder with the node's files. In etcd mode, that is below the directory that the operator names.
pub(super) fn find_data(given: &Path) -> Option<PathBuf> {
    [given.to_owned(), Layout::of(given).own_dir()].into_iter().find(|dir| has_data(dir))
}
