//! Opens the Raft log and the state machine, on disk or in memory, and checks that they fit together.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use vaultdb_kv::{failpoint, NodeId};
use vaultdb_storage::log::{durably, LogStore};
use vaultdb_storage::{
    DiskLog, LogId, LogOptions, MemLog, StateFiles, StateMachine, StorageError, StoreOptions, Vote,
};
use vaultdb_tls::TlsError;

use crate::identity::{self, Identity};
use crate::log_entry::LogPayload;
use crate::log_place::{is_log_in, move_log, wal_dir, OWNER};
use crate::migration;
use crate::options::NodeOptions;
use crate::repair::history_check::fork_at;

/// No node has this id. A vote for it raises the term, and helps no candidate.
const NOBODY: NodeId = 0;

/// The open log and state machine of a node. Opening them takes time, because the log's files are replayed.
pub struct Stores {
    pub(crate) log: Arc<dyn LogStore<LogPayload>>,
    pub(crate) store: Arc<StateMachine>,
}

/// Creates the log of a new data directory, so that a missing log is noticed from then on. Returns whether it is empty.
pub fn create_log(data_dir: &Path, options: LogOptions) -> Result<bool, StorageError> {
    let log = DiskLog::<LogPayload>::open(&wal_dir(data_dir), options)?;
    Ok(log.bounds().last.is_none() && log.vote().is_none())
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory is damaged or cannot be read: exit code 70.
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("the data directory belongs to a member of a cluster, but {} is missing or empty", .0.display())]
    LogMissing(PathBuf),
    #[error("cannot move the log to {}: {}", .0.display(), .1)]
    LogPlace(PathBuf, std::io::Error),
    /// The damage was found after the stores were opened. They may still be open.
    #[error("{0}")]
    Corrupt(String),
    #[error(transparent)]
    Certificates(#[from] TlsError),
    #[error("consensus: {0}")]
    Raft(String),
    #[error("consensus thread: {0}")]
    Thread(std::io::Error),
}

impl Stores {
    pub(crate) fn open(options: &NodeOptions) -> Result<Stores, StartError> {
        let store = StoreOptions { disk: options.disk_budget.clone(), ..options.store.clone() };
        let log = LogOptions { disk: options.disk_budget.clone(), ..options.log.clone() };
        let Some(dir) = options.data_dir.as_deref() else {
            let log: Arc<dyn LogStore<LogPayload>> = Arc::new(MemLog::new());
            return Ok(Stores { log, store: Arc::new(StateMachine::in_memory(store)) });
        };
        let new_location = log.place.clone().filter(|location| !is_log_in(dir, location));
        let wal = wal_dir(dir);
        if !has_files(&wal) {
            return Err(StartError::LogMissing(wal));
        }
        let owner = identity::FILE.load::<Identity>(dir)?.map(|identity| identity.instance);
        let log = LogOptions { owner, ..log };
        if let Some(location) = new_location {
            // Opening compares the log with its end mark, which does not move with it. The log must be closed again for the move.
            let checked = open_on_disk(dir, log.clone(), store.clone())?;
            drop(checked);
            move_log(dir, &location).map_err(|error| StartError::LogPlace(location, error))?;
        }
        let (log, store) = open_on_disk(dir, log, store)?;
        Self::over(Arc::new(log), Arc::new(store))
    }

    /// Takes stores that are open already.
    pub fn over(log: Arc<dyn LogStore<LogPayload>>, store: Arc<StateMachine>) -> Result<Stores, StartError> {
        let applied = store.applied().log_id;
        check_reach(&*log, applied)?;
        fit_log(&*log, applied).map_err(StorageError::io("cannot continue the log after the state"))?;
        cover_purged_log(&*log, &store)?;
        Ok(Stores { log, store })
    }
}

/// Returns whether the directory exists and is not empty. The file that names the owner of a moved log does not count.
pub(crate) fn has_files(dir: &Path) -> bool {
    std::fs::read_dir(dir).is_ok_and(|files| files.flatten().any(|file| file.file_name() != OWNER.name))
}

/// Opens the log and the state. It changes no file if a newer release wrote one of them.
pub(crate) fn open_on_disk(
    data_dir: &Path,
    log: LogOptions,
    store: StoreOptions,
) -> Result<(DiskLog<LogPayload>, StateMachine), StorageError> {
    migration::finish(data_dir, &wal_dir(data_dir), &log, &store)?;
    // The state is checked before the log, since its cluster version tells whether this release knows the other formats.
    let applied = StateFiles::new(data_dir, &store).check_formats()?;
    let log = DiskLog::open(&wal_dir(data_dir), log)?;
    // Opening a state that was set back would remove the snapshot from which it can be repaired.
    check_reach(&log, applied)?;
    Ok((log, StateMachine::open(data_dir, store)?))
}

/// Checks that the state reaches the log. The log is purged only up to the durable state, so a state that ends earlier has lost data.
fn check_reach(log: &dyn LogStore<LogPayload>, applied: Option<LogId>) -> Result<(), StorageError> {
    let purged = log.bounds().purged;
    if applied < purged {
        return Err(StorageError::Corrupt {
            what: "the state under rocksdb/".into(),
            reason: format!("it ends at {applied:?}, but the log begins after {purged:?}"),
        });
    }
    Ok(())
}

/// Makes the log continue the state, which may be a snapshot that this log has never led to: after a repair, or after a crash that
/// lost the changes of the log for an installation. Each step can be repeated.
///
/// All of the state is committed. So a log that lacks its last entry has nothing committed after that index.
pub(crate) fn fit_log(log: &dyn LogStore<LogPayload>, applied: Option<LogId>) -> io::Result<()> {
    let Some(applied) = applied.filter(|_| !failpoint::is_on("log-not-fitted")) else { return Ok(()) };
    if log.vote().unwrap_or_default().term < applied.term {
        durably(|done| log.save_vote(Vote { term: applied.term, node_id: NOBODY, committed: false }, done))?;
    }
    let purged = log.bounds().purged;
    let first = log.read(applied.index..applied.index + 2, 1)?.first().map(|(id, _)| *id);
    let continues = match purged == Some(applied) {
        true => first.is_none_or(|next| next > applied),
        false => first == Some(applied),
    };
    if continues {
        return Ok(());
    }
    if log.committed().is_some_and(|committed| committed.index >= applied.index && committed != applied) {
        return Err(io::Error::other(fork_at(applied.index)));
    }
    log.truncate_after(log.committed().max(purged))?;
    log.purge(applied)?;
    durably(|done| log.append(Vec::new(), done))
}

/// Makes sure that a snapshot reaches as far as the log is purged. One that had given up its files is gone after a restart.
///
/// The new one has no files either, because their checksums would make the start read the whole store. It gets them once the log has
/// grown, or a member needs them.
fn cover_purged_log(log: &dyn LogStore<LogPayload>, store: &StateMachine) -> Result<(), StorageError> {
    let reaches = store.current_snapshot().and_then(|snapshot| snapshot.meta().applied.log_id);
    if reaches < log.bounds().purged {
        store.snapshot_without_files()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use vaultdb_kv::{Command, Key};
    use vaultdb_storage::Op;

    use super::*;

    /// After a crash during the installation of a snapshot, openraft finds a snapshot that covers all that it will purge.
    #[test]
    fn a_snapshot_reaches_as_far_as_the_log_is_purged() {
        let id = |index| LogId { term: 1, index };
        let set = Op::Command(Arc::new(Command::Delete { key: Key::new("k").unwrap() }));
        let store = StateMachine::in_memory(StoreOptions::default());
        store.apply(&[(id(100), set.clone())]).unwrap();
        store.build_snapshot().unwrap();
        store.apply(&[(id(2993), set)]).unwrap();
        let log = MemLog::<LogPayload>::new();
        log.append(vec![(id(0), LogPayload::Blank)], Box::new(|_| {})).unwrap();
        let Stores { store, .. } = Stores::over(Arc::new(log), Arc::new(store)).unwrap();
        let reaches = store.current_snapshot().unwrap().meta().applied.log_id;
        assert_eq!(reaches, Some(id(2993)));
    }

    #[test]
    fn a_start_without_a_snapshot_computes_no_checksums() {
        let dir = tempfile::tempdir().unwrap();
        let applied = LogId { term: 1, index: 100 };
        let store = StateMachine::open(dir.path(), StoreOptions::default()).unwrap();
        let set = Command::Set { pairs: vec![(Key::new("k").unwrap(), "v".into())] };
        store.apply(&[(applied, Op::Command(Arc::new(set)))]).unwrap();
        let Stores { log, store } = Stores::over(Arc::new(MemLog::new()), Arc::new(store)).unwrap();
        let snapshot = store.current_snapshot().unwrap();
        assert_eq!(log.bounds().purged, Some(applied));
        assert_eq!(snapshot.meta().applied.log_id, Some(applied));
        assert!(!snapshot.has_files());
    }

    #[test]
    fn a_log_stays_only_if_it_leads_to_the_state() {
        let id = |term, index| LogId { term, index };
        let fitted = |applied| {
            let log = MemLog::<LogPayload>::new();
            let entries = [id(1, 0), id(1, 1), id(3, 2), id(3, 3)].map(|id| (id, LogPayload::Blank));
            durably(|done| log.save_vote(Vote { term: 3, node_id: 1, committed: true }, done)).unwrap();
            durably(|done| log.append(entries.to_vec(), done)).unwrap();
            log.save_committed(Some(id(1, 1))).unwrap();
            fit_log(&log, Some(applied)).ok().map(|()| (log.bounds().last.unwrap(), log.vote().unwrap().term))
        };
        assert_eq!(fitted(id(3, 2)), Some((id(3, 3), 3)));
        assert_eq!(fitted(id(4, 2)), Some((id(4, 2), 4)));
        assert_eq!(fitted(id(2, 2)), Some((id(2, 2), 3)), "a later leader has committed an earlier entry");
        assert_eq!(fitted(id(3, 9)), Some((id(3, 9), 3)));
        assert_eq!(fitted(id(2, 1)), None, "it contradicts a committed entry");
    }
}
