//! Opens the Raft log and the state machine, on disk or in memory, and checks that they fit together.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use vaultdb_storage::log::LogStore;
use vaultdb_storage::{DiskLog, LogOptions, MemLog, StateMachine, StorageError, StoreOptions};
use vaultdb_tls::TlsError;

use crate::log_entry::LogPayload;
use crate::migration;
use crate::options::NodeOptions;

/// The open log and state machine of a node. Opening them takes time, because the log's files are replayed.
pub struct Stores {
    pub(crate) log: Arc<dyn LogStore<LogPayload>>,
    pub(crate) store: Arc<StateMachine>,
}

pub fn wal_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("wal")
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
    /// Found after the stores were opened; they may still be open.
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
        let wal = wal_dir(dir);
        let has_files = std::fs::read_dir(&wal).is_ok_and(|mut files| files.next().is_some());
        if !has_files {
            return Err(StartError::LogMissing(wal));
        }
        let (log, store) = open_on_disk(dir, log, store)?;
        Self::over(Arc::new(log), Arc::new(store))
    }

    /// Takes stores that are open already.
    pub fn over(log: Arc<dyn LogStore<LogPayload>>, store: Arc<StateMachine>) -> Result<Stores, StartError> {
        check_reach(&*log, &store)?;
        renew_snapshot(&*log, &store)?;
        Ok(Stores { log, store })
    }
}

/// Changes no file if a newer release wrote one of them.
pub(crate) fn open_on_disk(
    data_dir: &Path,
    log: LogOptions,
    store: StoreOptions,
) -> Result<(DiskLog<LogPayload>, StateMachine), StorageError> {
    migration::finish(data_dir, &wal_dir(data_dir), &log, &store)?;
    // Before the log, since the cluster version tells whether this release knows the formats of the rest.
    StateMachine::check_formats(data_dir, &store)?;
    let log = DiskLog::open(&wal_dir(data_dir), log)?;
    Ok((log, StateMachine::open(data_dir, store)?))
}

/// The log is purged only up to what the state has durably, so a state that ends before has lost data.
pub(crate) fn check_reach(log: &dyn LogStore<LogPayload>, store: &StateMachine) -> Result<(), StorageError> {
    let (purged, applied) = (log.bounds().purged, store.applied().log_id);
    if applied < purged {
        return Err(StorageError::Corrupt {
            what: "the state under rocksdb/".into(),
            reason: format!("it ends at {applied:?}, but the log begins after {purged:?}"),
        });
    }
    Ok(())
}

/// Makes sure that a snapshot reaches as far as the log is purged, or is about to be.
///
/// A state that is ahead of the log comes from a crash while a snapshot was installed: its data were in use, but the log was not
/// purged and the older snapshot not replaced. openraft then purges the log up to the applied id, and would treat a snapshot
/// that ends before it as damage.
fn renew_snapshot(log: &dyn LogStore<LogPayload>, store: &StateMachine) -> Result<(), StorageError> {
    let bounds = log.bounds();
    let applied = store.applied().log_id;
    let purged = if applied > bounds.last { applied } else { bounds.purged };
    let reaches = store.current_snapshot().and_then(|snapshot| snapshot.meta().applied.log_id);
    if reaches < purged {
        log::info!("building a snapshot up to {applied:?}: the last one reaches {reaches:?}");
        store.renew_snapshot()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use vaultdb_kv::{Command, Key};
    use vaultdb_storage::{LogId, Op};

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
        renew_snapshot(&log, &store).unwrap();
        let reaches = store.current_snapshot().unwrap().meta().applied.log_id;
        assert_eq!(reaches, Some(id(2993)));
    }
}
