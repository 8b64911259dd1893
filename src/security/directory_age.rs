//! Whether a data directory is from before release 0.3.0 and never had security. Such a node may start without it on any address.
//!
//! Only the data can tell, and only until this release has run on them. So the first start writes the answer to `security.json`,
//! which stays in place when corrupt data are set aside. Invariant: in doubt, the answer is no.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use vaultdb_config::Config;
use vaultdb_consensus::{wal_dir, LogPayload};
use vaultdb_kv::{version, Command};
use vaultdb_storage::log::LogStore;
use vaultdb_storage::migration::lacks_format;
use vaultdb_storage::{DiskLog, LogOptions, StateMachine, StorageError, StoreOptions, VersionedFile};

const FILE: VersionedFile = VersionedFile { name: "security.json", format: 1 };
/// In the data directory: the authority by which clients verify nodes. Each secure start writes it.
pub(super) const AUTHORITY_FILE: &str = "ca.pem";
/// Of one read from the log.
const READ_BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Serialize, Deserialize)]
struct Record {
    predates_security: bool,
}

/// For a directory without a cluster secret. Without a record, this opens the data as a start does.
pub(super) fn predates_security(config: &Config, options: (StoreOptions, LogOptions)) -> bool {
    let dir = &config.data_dir;
    if config.inmem || dir.join(AUTHORITY_FILE).exists() {
        return false;
    }
    match FILE.load::<Record>(dir) {
        Ok(Some(record)) => record.predates_security,
        Ok(None) => is_of_0_1_0(dir) || (1..version::ACCESS_TOKENS).contains(&cluster_version(dir, options)),
        Err(_) => false,
    }
}

/// Durable when this returns. Without a data directory, nothing is stored.
///
/// # Errors
/// If the file cannot be written.
pub fn record_age(config: &Config, predates_security: bool) -> Result<(), StorageError> {
    if config.inmem {
        return Ok(());
    }
    match FILE.load::<Record>(&config.data_dir) {
        Ok(Some(record)) if record.predates_security == predates_security => Ok(()),
        Err(newer @ StorageError::UnknownFormat { .. }) => Err(newer),
        _ => FILE.save(&config.data_dir, &Record { predates_security }),
    }
}

/// That release has no cluster version, and its files have a checksum but no format.
fn is_of_0_1_0(dir: &Path) -> bool {
    ["identity.json", "members.json"].into_iter().any(|name| lacks_format(dir, name).unwrap_or(false))
}

/// The highest one in the state and the log: after a crash the state lags, and either may be corrupt. A new cluster begins with the
/// newest version of its release.
fn cluster_version(dir: &Path, (store, log): (StoreOptions, LogOptions)) -> u32 {
    // Opening a part would create it, and hide that it was lost.
    let has_files = |part: &Path| part.read_dir().is_ok_and(|mut files| files.next().is_some());
    let of_state = has_files(&dir.join("rocksdb"))
        .then(|| StateMachine::open(dir, store).ok())
        .flatten()
        .map_or(version::UNSET, |state| state.applied().version);
    let wal = wal_dir(dir);
    if of_state >= version::ACCESS_TOKENS || !has_files(&wal) {
        return of_state;
    }
    let log = DiskLog::open(&wal, log).ok();
    log.and_then(|log| version_in_log(&log).ok()).map_or(of_state, |of_log| of_log.max(of_state))
}

fn version_in_log(log: &DiskLog<LogPayload>) -> io::Result<u32> {
    let (mut found, mut next) = (version::UNSET, log.bounds().purged.map_or(0, |id| id.index + 1));
    loop {
        let entries = log.read(next..u64::MAX, READ_BYTES_MAX)?;
        let Some((last, _)) = entries.last() else { return Ok(found) };
        next = last.index + 1;
        for (_, payload) in entries {
            let LogPayload::Command(command) = payload else { continue };
            if let Command::RaiseVersion { to } = *command.inner {
                found = found.max(to);
            }
        }
    }
}
