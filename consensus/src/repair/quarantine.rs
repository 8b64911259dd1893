//! Sets the data of a node aside that cannot keep its id, so that it can be rebuilt from its peers. They are never served.
//!
//! ```text
//! quarantine.json     the progress, the reason, and the addresses of the peers
//! quarantined/        wal/, rocksdb/, snapshots/ and identity.json as they were found, for the last quarantine
//! quarantined-first/  the same for the first of several quarantines, while none of the rebuilds was completed
//! ```
//! Invariant: once data are marked, their node id is never used again: the identity is set aside with them, and the node joins
//! the same cluster under a new id ([ADR 11](../../../docs/design/repair.md#adr-11-corruption)). Each step is one atomic change of the
//! directory. After a crash the next start continues with the step that follows.

use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use vaultdb_kv::{failpoint, unix_ms, NodeId};
use vaultdb_storage::{create_dir, remove, remove_incoming_snapshots, rename, StorageError, VersionedFile};

use super::known_members::Members;
use crate::identity::{Identity, IdentityError};

/// The directory for data that are set aside.
pub const QUARANTINED: &str = "quarantined";
/// The directory for the first ones, if the rebuilt data are set aside before the rebuild is complete.
pub const FIRST: &str = "quarantined-first";
/// Encodes [`Reason::Diverged`] in the file. It is a part of the format, and must not follow the wording of messages.
const DIVERGED: &str = "the state of this node differs from the majority's";
const FILE: VersionedFile = VersionedFile { name: "quarantine.json", format: 1 };
/// What is set aside, in this order. The identity is last, so that a crash before leaves the owner of the data known.
const PARTS: [&str; 4] = ["wal", "rocksdb", "snapshots", "identity.json"];

/// The node gives up after this many quarantines within an hour: its disk or memory must be faulty.
pub const QUARANTINES_MAX: usize = 3;
const WINDOW: Duration = Duration::from_secs(60 * 60);

/// Held while the record is read and replaced. A running node may mark its data on one thread while it notes the end of a
/// rebuild on another, and the mark must not get lost.
static RECORD_LOCK: Mutex<()> = Mutex::new(());

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Data are marked as corrupt. Nothing was moved.
    Found,
    /// Data are being moved.
    Moving,
    /// All data are set aside, and the node has not joined again.
    Joining,
    /// The node has joined under a new id, but is not a full member yet.
    Rebuilding,
    /// Notes that the node is a full member again.
    Over,
}

/// Why data are quarantined, with a message for the operator.
///
/// A reason is stored as one string. Release 0.9.0 refuses a further field, and a node must be able to go back to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(from = "String", into = "String")]
pub enum Reason {
    #[error("{0}")]
    Damaged(String),
    /// The data are whole, but differ from the majority's.
    #[error("{0}")]
    Diverged(String),
}

impl From<String> for Reason {
    fn from(stored: String) -> Self {
        match stored.contains(DIVERGED) {
            true => Self::Diverged(stored),
            false => Self::Damaged(stored),
        }
    }
}

impl From<Reason> for String {
    fn from(reason: Reason) -> Self {
        match reason {
            Reason::Diverged(message) if !message.contains(DIVERGED) => format!("{DIVERGED}: {message}"),
            Reason::Diverged(message) | Reason::Damaged(message) => message,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Record {
    phase: Phase,
    reason: Reason,
    /// The only cluster that the node may join. In [`Phase::Found`] this field and the next two are set only if the previous
    /// phase was [`Phase::Joining`].
    cluster_id: Option<String>,
    /// The node's former id, which is never used again.
    former_id: Option<NodeId>,
    /// HTTP addresses of the other members.
    peers: Vec<String>,
    /// When data were set aside, in Unix milliseconds, oldest first.
    at_ms: Vec<u64>,
    /// Whether the rebuild after the previous quarantine was not completed, as far as is known.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    again: bool,
}

impl Record {
    fn found(reason: Reason, at_ms: Vec<u64>, again: bool) -> Self {
        Record {
            phase: Phase::Found,
            reason,
            cluster_id: None,
            former_id: None,
            peers: Vec::new(),
            at_ms,
            again,
        }
    }

    /// The record once more data are found corrupt; `None` while an earlier mark is being processed.
    fn after(known: Option<Record>, reason: Reason) -> Option<Self> {
        // The lost record could have been of any phase.
        let Some(known) = known else { return Some(Record::found(reason, Vec::new(), true)) };
        let found = |again| Record::found(reason, known.at_ms.clone(), again);
        match known.phase {
            Phase::Found | Phase::Moving => None,
            // The new identity was not used yet. Only the record is certain to name the right cluster.
            Phase::Joining => {
                let Record { cluster_id, former_id, peers, .. } = known.clone();
                Some(Record { cluster_id, former_id, peers, ..found(true) })
            }
            Phase::Rebuilding => Some(found(true)),
            Phase::Over => Some(found(false)),
        }
    }

    /// `others`: addresses of members besides those on disk. `None` if the data are only marked.
    fn rebuild(self, others: &[String]) -> Option<Rebuild> {
        let Record { cluster_id, former_id, mut peers, .. } = self;
        peers.extend(others.iter().filter(|other| !peers.contains(other)).cloned().collect::<Vec<_>>());
        Some(Rebuild { cluster_id: cluster_id?, former_id, peers })
    }
}

/// What a node needs to join again after its data were set aside.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rebuild {
    pub cluster_id: String,
    pub former_id: Option<NodeId>,
    /// HTTP addresses.
    pub peers: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum QuarantineError {
    /// The node cannot be rebuilt. Nothing was moved.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Durably marks the data as corrupt. The next start sets them aside. An earlier mark is kept.
pub fn mark(data_dir: &Path, reason: Reason) -> Result<(), StorageError> {
    let _lock = RECORD_LOCK.lock();
    // A damaged record is replaced.
    let known: Option<Record> = FILE.load(data_dir).ok().flatten();
    if let Some(marked) = Record::after(known, reason) {
        FILE.save(data_dir, &marked)?;
        failpoint::reach("quarantine-marked");
    }
    Ok(())
}

/// The progress of a quarantine and its reason, if there is one.
///
/// # Errors
/// [`QuarantineError::Refused`] when the record is damaged and there is no identity: then its phase is unknown.
pub fn found(data_dir: &Path) -> Result<Option<(Phase, String)>, QuarantineError> {
    Ok(load(data_dir)?.map(|record| (record.phase, record.reason.to_string())))
}

/// Returns the directory with the data from before a rebuild, unless the rebuild is known to be complete.
pub fn data_before_rebuild(data_dir: &Path) -> Option<PathBuf> {
    let first = data_dir.join(FIRST);
    match found(data_dir) {
        Ok(Some((Phase::Over, _))) => None,
        _ if first.is_dir() => Some(first),
        _ => Some(data_dir.join(QUARANTINED)).filter(|dir| dir.is_dir()),
    }
}

fn load(data_dir: &Path) -> Result<Option<Record>, QuarantineError> {
    match FILE.load(data_dir) {
        // Usually the record of a completed quarantine. If the data are corrupt, they will be marked again.
        Err(error) if error.is_damage() && data_dir.join("identity.json").exists() => Ok(None),
        Err(corrupt @ StorageError::Corrupt { .. }) => Err(QuarantineError::Refused(format!(
            "{corrupt}; there is no identity.json: empty the data directory to join again"
        ))),
        loaded => Ok(loaded?),
    }
}

/// Takes back a mark, because an operator has chosen to use the data.
pub fn unmark(data_dir: &Path) -> Result<(), QuarantineError> {
    advance(data_dir, Phase::Found, Phase::Over)
}

/// Frees the space of the quarantined tables, for a verified snapshot. The log stays, and so does all of a copy that has diverged.
pub fn remove_tables(data_dir: &Path) -> Result<(), StorageError> {
    let record: Option<Record> = FILE.load(data_dir).ok().flatten();
    let is_replaced = matches!(
        record,
        Some(Record { phase: Phase::Rebuilding | Phase::Over, reason: Reason::Damaged(_), .. })
    );
    let tables = ["snapshots", "rocksdb"].map(|part| data_dir.join(QUARANTINED).join(part));
    if is_replaced && tables.iter().any(|part| part.exists()) {
        log::warn!("the snapshot does not fit beside the tables in {QUARANTINED}/: removing those");
        tables.iter().try_for_each(|part| remove(part))?;
    }
    Ok(())
}

fn nothing_marked() -> QuarantineError {
    QuarantineError::Refused("nothing was found corrupt".into())
}

/// What the node would join if its data were set aside for this reason. Changes nothing.
pub fn plan(
    data_dir: &Path,
    name: &str,
    reason: &str,
    others: &[String],
) -> Result<Rebuild, QuarantineError> {
    let known = load(data_dir)?;
    let marked =
        Record::after(known.clone(), Reason::Damaged(reason.into())).or(known).ok_or_else(nothing_marked)?;
    begin(data_dir, name, others, &marked, unix_ms())?.rebuild(others).ok_or_else(nothing_marked)
}

/// Sets the marked data aside, or continues after a crash. The caller has made sure that a majority of the voters keeps its data.
pub fn set_aside(data_dir: &Path, name: &str, others: &[String]) -> Result<Rebuild, QuarantineError> {
    let mut record = load(data_dir)?.ok_or_else(nothing_marked)?;
    while step(data_dir, name, others, &mut record)? {
        failpoint::reach("quarantine-step");
    }
    record.rebuild(others).ok_or_else(nothing_marked)
}

/// One change of the directory. Returns whether another one has to follow.
fn step(
    data_dir: &Path,
    name: &str,
    others: &[String],
    record: &mut Record,
) -> Result<bool, QuarantineError> {
    match record.phase {
        Phase::Found => {
            let begun = begin(data_dir, name, others, record, unix_ms())?;
            remove_earlier(data_dir, record.again)?;
            FILE.save(data_dir, &begun)?;
            log::error!("{}: quarantining the data to rebuild this node from its peers", begun.reason);
            *record = begun;
            Ok(true)
        }
        Phase::Moving => {
            let aside = data_dir.join(QUARANTINED);
            create_dir(&aside)?;
            // Incoming snapshots tell nothing about the damage, and the rebuild needs their space.
            remove_incoming_snapshots(&data_dir.join("snapshots"));
            if let Some(part) = PARTS.iter().find(|part| data_dir.join(part).exists()) {
                rename(&data_dir.join(part), &aside.join(part))?;
            } else {
                record.phase = Phase::Joining;
                FILE.save(data_dir, record)?;
            }
            Ok(true)
        }
        Phase::Joining | Phase::Rebuilding | Phase::Over => Ok(false),
    }
}

/// The record for [`Phase::Moving`]. It contains all that is needed once the identity has been moved.
fn begin(
    data_dir: &Path,
    name: &str,
    others: &[String],
    marked: &Record,
    now_ms: u64,
) -> Result<Record, QuarantineError> {
    let refused = |what: &str| {
        QuarantineError::Refused(format!(
            "{}; {what}, so nothing was moved: run `vaultdb check` on the directory, and see docs/operate/recovery.md, \"Corrupt data\"",
            marked.reason
        ))
    };
    let identity = match Identity::load(data_dir, name) {
        Ok(identity) => identity,
        Err(IdentityError::Storage(error)) if error.is_damage() => None,
        Err(IdentityError::Storage(error)) => return Err(error.into()),
        Err(e) => return Err(refused(&e.to_string())),
    };
    let members = Members::load(data_dir)?.filter(|members| members.name == name);
    let known_id = identity.as_ref().and_then(|identity| identity.cluster_id.clone());
    let cluster_id = marked.cluster_id.clone().or(known_id);
    let cluster_id = cluster_id.or_else(|| members.as_ref().map(|members| members.cluster_id.clone()));
    let Some(cluster_id) = cluster_id else {
        return Err(refused("this node's cluster is unknown"));
    };
    let members = members.filter(|members| members.cluster_id == cluster_id);
    let former_id = marked.former_id.or(identity.and_then(|identity| identity.node_id));
    let former_id = former_id.or(members.as_ref().map(|members| members.node_id));
    let peers = members.as_ref().map_or_else(|| marked.peers.clone(), Members::peers);
    // A node that has lost its list of members learns of them when they call it.
    if members.is_some() && peers.is_empty() && others.is_empty() {
        return Err(refused("no other member is known"));
    }
    let window_ms = u64::try_from(WINDOW.as_millis()).unwrap_or(u64::MAX);
    let mut at_ms: Vec<u64> =
        marked.at_ms.iter().copied().filter(|at| now_ms.saturating_sub(*at) < window_ms).collect();
    if at_ms.len() >= QUARANTINES_MAX {
        return Err(refused(&format!("it is the {}th time within an hour", at_ms.len() + 1)));
    }
    at_ms.push(now_ms);
    let phase = Phase::Moving;
    let reason = marked.reason.clone();
    Ok(Record { phase, reason, cluster_id: Some(cluster_id), former_id, peers, at_ms, again: false })
}

/// Removes the data of earlier quarantines. But until a rebuild is complete, the first ones are kept: the peers may have lost
/// their data meanwhile, and the node has only a part of them since.
fn remove_earlier(data_dir: &Path, again: bool) -> Result<(), StorageError> {
    let aside = data_dir.join(QUARANTINED);
    let first = data_dir.join(FIRST);
    match again {
        true if aside.exists() && !first.exists() => rename(&aside, &first),
        true => remove(&aside),
        false => remove(&first).and_then(|()| remove(&aside)),
    }
}

/// Notes that the node has joined again and its new identity is on disk.
pub fn joined(data_dir: &Path) -> Result<(), QuarantineError> {
    advance(data_dir, Phase::Joining, Phase::Rebuilding)
}

/// Notes that the node is a full member again.
pub fn over(data_dir: &Path) -> Result<(), QuarantineError> {
    advance(data_dir, Phase::Rebuilding, Phase::Over)
}

fn advance(data_dir: &Path, from: Phase, to: Phase) -> Result<(), QuarantineError> {
    let _lock = RECORD_LOCK.lock();
    match load(data_dir)? {
        Some(record) if record.phase == from => {
            FILE.save(data_dir, &Record { phase: to, ..record })?;
            failpoint::reach("quarantine-step");
            Ok(())
        }
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
#[path = "quarantine_tests.rs"]
mod tests;
