//! Verifies each part of a data directory, and decides how it is healed. Changes nothing.
//!
//! The rule: a node keeps its id for as long as its identity and the end of its log verify, since all its promises are there. The
//! rest is derived from committed entries, and is replaced from the nearest good copy.

use std::cmp::Reverse;
use std::path::Path;

use vaultdb_storage::{
    Damage, DamageKind, DiskLog, IntactLog, LogId, LogReport, Snapshot, StateFiles, StorageError,
    StoreOptions,
};

use super::error::OfflineError;
use crate::identity::{self, Identity};
use crate::log_entry::LogPayload;
use crate::log_place::wal_dir;
use crate::repair::journal::Journal;
use crate::repair::quarantine::{self, Phase};

/// Each error describes the damage of its part.
#[derive(Debug)]
pub struct Inspection {
    pub identity: Result<Identity, String>,
    pub log: LogReport,
    /// Its last entry.
    pub state: Result<Option<LogId>, String>,
    /// The state if its files verify, even if the log does not continue it.
    verified_state: Option<Source>,
    pub snapshot: Result<Option<Snapshot>, String>,
    /// What the node has found while it ran.
    pub noted: Option<Damage>,
    /// The member from which the snapshot was fetched for that damage.
    pub fetched_from: Option<String>,
}

#[derive(Debug, Clone)]
pub enum Remedy {
    /// The node needs no other one.
    Local(Source, IntactLog),
    /// It needs the state of any other member, and keeps its id.
    Fetch(IntactLog),
    /// It needs a majority of the others, and joins again under a new id.
    Rebuild,
    /// The data may be the only copy of some writes, so only an operator may give them up.
    Keep,
}

/// From where the state comes.
#[derive(Debug, Clone)]
pub enum Source {
    /// It is intact, up to this entry.
    State(Option<LogId>),
    Snapshot(Snapshot),
    /// The log has all entries since the first.
    Log,
}

/// What a forced recovery would keep.
#[derive(Debug)]
pub struct Recovery {
    pub source: Source,
    pub last_log: Option<LogId>,
}

impl Source {
    pub(crate) fn applied(&self) -> Option<LogId> {
        match self {
            Source::State(applied) => *applied,
            Source::Snapshot(snapshot) => snapshot.meta().applied.log_id,
            Source::Log => None,
        }
    }

    /// Makes it the state of the directory.
    pub(crate) fn install(&self, files: &StateFiles) -> Result<(), StorageError> {
        match self {
            Source::State(_) => Ok(()),
            Source::Snapshot(snapshot) => files.install(snapshot),
            Source::Log => files.remove_state(),
        }
    }
}

/// Reads all data from the disk.
///
/// # Errors
/// Those that say nothing about the data, such as a missing permission or a later format.
pub fn inspect(data_dir: &Path, store: &StoreOptions) -> Result<Inspection, OfflineError> {
    let identity = finding(identity::FILE.load::<Identity>(data_dir))?.and_then(|identity| {
        let identity = identity.ok_or("identity.json is missing")?;
        let is_member = identity.node_id.is_some() && identity.cluster_id.is_some();
        is_member
            .then_some(identity)
            .ok_or_else(|| "identity.json is that of a node that has not joined".to_owned())
    });
    let files = StateFiles::new(data_dir, store);
    // The state comes before the log, since its cluster version tells whether this release knows the formats of the rest.
    let (state, snapshot) = (finding(files.verify_state())?, finding(files.verify_snapshot())?);
    let owner = identity.as_ref().ok().map(|identity| identity.instance.as_str());
    let log = finding(DiskLog::<LogPayload>::inspect(&wal_dir(data_dir), owner))?;
    let log = log.unwrap_or_else(|damage| LogReport { damage: Some(damage), intact: None });
    let verified_state = state.clone().ok().map(Source::State);
    let state = state.and_then(|applied| match log.intact.filter(|_| log.damage.is_none()) {
        Some(log) if !log.continues(applied) => Err(format!(
            "the state under rocksdb/ lacks entries before {}, where the log begins",
            log.first_index
        )),
        _ => Ok(applied),
    });
    let fetched_from = Journal::load(data_dir)?.fetched_from;
    Ok(Inspection {
        identity,
        log,
        state,
        verified_state,
        snapshot,
        noted: noted_damage(data_dir)?,
        fetched_from,
    })
}

pub(super) fn noted_damage(data_dir: &Path) -> Result<Option<Damage>, OfflineError> {
    match quarantine::found(data_dir).map_err(|error| OfflineError::Refused(error.to_string()))? {
        Some((Phase::Found | Phase::Moving | Phase::Joining, reason)) => {
            Ok(Some(Damage { kind: DamageKind::Member, reason }))
        }
        Some((Phase::Rebuilding | Phase::Over, _)) | None => Ok(Journal::load(data_dir)?.damage),
    }
}

fn finding<T>(verified: Result<T, StorageError>) -> Result<Result<T, String>, StorageError> {
    match verified {
        Err(error) if error.is_damage() => Ok(Err(error.to_string())),
        verified => verified.map(Ok),
    }
}

impl Inspection {
    /// The damage that matters most. `None` if the node can run on these data as they are.
    pub fn damage(&self) -> Option<&str> {
        let noted =
            self.noted.as_ref().filter(|noted| noted.kind != DamageKind::Files).map(|noted| &noted.reason);
        let Self { identity, log, state, snapshot, .. } = self;
        let found = [
            noted,
            identity.as_ref().err(),
            log.damage.as_ref(),
            state.as_ref().err(),
            snapshot.as_ref().err(),
        ];
        found.into_iter().flatten().next().map(String::as_str)
    }

    /// Whether the state or the snapshot verifies, and nothing else speaks against it.
    pub fn can_give_state(&self) -> bool {
        (self.verified_state.is_some() || self.snapshot_source().is_some())
            && self.noted.as_ref().is_none_or(|noted| noted.kind == DamageKind::Files)
    }

    /// A state that is older than the snapshot was set back.
    fn has_current_state(&self) -> bool {
        let of_snapshot = self.snapshot_source().and_then(|snapshot| snapshot.applied());
        self.state.as_ref().is_ok_and(|applied| *applied >= of_snapshot)
    }

    fn snapshot_source(&self) -> Option<Source> {
        self.snapshot.clone().ok().flatten().map(Source::Snapshot)
    }

    /// The state from which the log leads furthest. A forced recovery begins with it. `None` if there is none.
    pub fn recovery(&self, data_dir: &Path) -> Result<Option<Recovery>, OfflineError> {
        let state = self.verified_state.clone();
        let is_whole = self.log.damage.is_none() && self.has_current_state();
        if let (Some(source), Some(log), true) = (state.clone(), self.log.intact, is_whole) {
            return Ok(Some(Recovery { last_log: log.last.max(source.applied()), source }));
        }
        // The first one wins a tie. Opening a state removes a snapshot that is newer.
        let mut candidates = [state, self.snapshot_source(), Some(Source::Log)];
        candidates.sort_by_key(|source| Reverse(source.as_ref().map(Source::applied)));
        let mut best: Option<Recovery> = None;
        for source in candidates.into_iter().flatten() {
            let last_log =
                DiskLog::<LogPayload>::salvage(&wal_dir(data_dir), source.applied(), |_, _| Ok(()))?;
            // A source without any entry is never chosen: its `last_log` is `None`, which is the lowest value.
            if last_log > best.as_ref().and_then(|best| best.last_log) {
                best = Some(Recovery { source, last_log });
            }
        }
        Ok(best)
    }

    pub fn remedy(&self) -> Remedy {
        let noted = self.noted.as_ref().map(|noted| noted.kind);
        let log = match (noted, &self.identity, self.log.intact) {
            (Some(DamageKind::Fork), ..) => return Remedy::Keep,
            (Some(DamageKind::Member | DamageKind::Diverged), ..) | (_, Err(_), _) | (.., None) => {
                return Remedy::Rebuild
            }
            (.., Some(log)) => log,
        };
        // What no verification finds in the state may be in the node's own snapshot, too.
        let is_hidden = noted == Some(DamageKind::State) && self.state.is_ok();
        let trusts_snapshot = !is_hidden || self.fetched_from.is_some();
        let source = match (&self.state, &self.snapshot) {
            (Ok(applied), _) if !is_hidden && log.continues(*applied) => Source::State(*applied),
            (_, Ok(Some(snapshot))) if trusts_snapshot && log.continues(snapshot.meta().applied.log_id) => {
                Source::Snapshot(snapshot.clone())
            }
            _ if log.continues(None) => Source::Log,
            _ => return Remedy::Fetch(log),
        };
        Remedy::Local(source, log)
    }
}
