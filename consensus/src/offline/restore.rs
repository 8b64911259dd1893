//! Creates the data directory of the first node of a new cluster from a backup.
//!
//! Invariant: the identity is written last, so that no node starts on an incomplete directory.

use std::fs;
use std::path::{Path, PathBuf};

use vaultdb_kv::backup::{BackupHeader, BackupSummary, Piece};
use vaultdb_kv::{unix_ms, MemberAddr, Revision, Versions};
use vaultdb_storage::log::LogStore;
use vaultdb_storage::{
    verify_backup, AppliedState, BackupFile, DiskLog, LogId, LogOptions, StateMachine, StorageError,
    StoreOptions, Vote,
};

use super::error::{durably, OfflineError};
use super::revision_jump::{revision_jump, OldState};
use crate::identity::{Identity, FIRST_NODE_ID};
use crate::log_entry::{self, LogPayload, MembershipRecord};
use crate::other_clusters::OtherClusters;
use crate::stores::wal_dir;

/// What an empty data directory may contain: the lock of this command, and a directory of the file system.
const IGNORED: [&str; 2] = ["LOCK", "lost+found"];

#[derive(Debug)]
pub struct RestorePlan {
    pub backup: PathBuf,
    /// Exists and is locked.
    pub data_dir: PathBuf,
    pub name: String,
    /// The address under which others reach the node.
    pub addr: MemberAddr,
    /// Added to the revision of the backup. `None`: revisions continue from the clock.
    pub bump_revision: Option<u64>,
    pub store: StoreOptions,
    pub log: LogOptions,
}

#[derive(Debug)]
pub struct Restored {
    pub header: BackupHeader,
    pub summary: BackupSummary,
    /// Id of the new cluster.
    pub cluster_id: String,
    /// The last revision in the new cluster.
    pub revision: Revision,
}

/// The new node is the only member of the cluster and has the keys of the backup with their revisions. The whole backup is
/// verified before anything is written. Then `progress` gets the number of keys that are written, from 0, and their total.
///
/// # Errors
/// After [`OfflineError::Backup`] and [`OfflineError::Refused`] nothing was written. After any other error the directory may
/// be incomplete and has to be emptied.
pub fn restore(plan: &RestorePlan, progress: impl Fn(u64, u64)) -> Result<Restored, OfflineError> {
    let (header, summary) = verify_backup(&plan.backup)?;
    check_empty(&plan.data_dir)?;
    let version = restored_version(header.cluster_version, plan.store.versions)?;
    let old = OldState { revision: header.revision, time_ms: header.created_ms };
    // The history begins at this revision, so it must be one without events.
    let revision = old.revision + revision_jump(old, plan.bump_revision, unix_ms())?.max(1);
    // After all entries of the old cluster that the backup contains, so that no log id of it is ever used again.
    let log_id = LogId { term: header.term.saturating_add(1), index: header.log_index.saturating_add(1) };
    let membership = MembershipRecord::single(FIRST_NODE_ID, &plan.name, &plan.addr);
    let membership = log_entry::encode(&membership).into();
    let target =
        AppliedState { log_id: Some(log_id), membership: Some((log_id, membership)), revision, version };
    fill_store(plan, &header, &target, |keys| progress(keys, summary.keys))?;
    begin_log(plan, log_id).map_err(|source| OfflineError::Io { path: wal_dir(&plan.data_dir), source })?;
    OtherClusters::replacing(&header.cluster_id).save(&plan.data_dir)?;
    let mut identity = Identity::new(&plan.name);
    identity.bootstrap();
    // The log has begun already.
    identity.bootstrap = false;
    identity.save(&plan.data_dir)?;
    let cluster_id = identity.cluster_id.unwrap_or_default();
    Ok(Restored { header, summary, cluster_id, revision })
}

/// Later releases can restore older backups.
fn restored_version(found: u32, supported: Versions) -> Result<u32, OfflineError> {
    match found <= supported.newest {
        true => Ok(found.max(supported.oldest)),
        false => Err(OfflineError::Refused(format!(
            "the backup has cluster version {found}, but this release supports versions {supported}: use a later release"
        ))),
    }
}

fn check_empty(data_dir: &Path) -> Result<(), OfflineError> {
    let failed = |source| OfflineError::Io { path: data_dir.into(), source };
    for entry in fs::read_dir(data_dir).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        if !IGNORED.iter().any(|harmless| name == *harmless) {
            return Err(OfflineError::Refused(format!(
                "the data directory \"{}\" is not empty: it holds {}",
                data_dir.display(),
                name.to_string_lossy().escape_debug()
            )));
        }
    }
    Ok(())
}

fn fill_store(
    plan: &RestorePlan,
    header: &BackupHeader,
    target: &AppliedState,
    progress: impl Fn(u64),
) -> Result<(), OfflineError> {
    let store = StateMachine::open(&plan.data_dir, plan.store.clone())?;
    let mut backup = BackupFile::open(&plan.backup)?;
    let mut keys = 0;
    while let Some(piece) = backup.next_piece()? {
        match piece {
            Piece::Header(found) if found == *header => {}
            Piece::Header(_) => {
                return Err(OfflineError::Refused("the backup was replaced while it was read".into()))
            }
            Piece::Leases(leases) => store.restore(target, &leases, &[])?,
            Piece::Block(records) => {
                store.restore(target, &[], &records)?;
                keys += records.len() as u64;
            }
            Piece::End(_) => {}
        }
        progress(keys);
    }
    Ok(store.finish_restore(target, unix_ms())?)
}

/// Creates an empty log that is purged up to the restored state.
fn begin_log(plan: &RestorePlan, log_id: LogId) -> std::io::Result<()> {
    let log = DiskLog::<LogPayload>::open(&wal_dir(&plan.data_dir), plan.log.clone());
    let log = log.map_err(|error: StorageError| std::io::Error::from(error))?;
    log.purge(log_id)?;
    let vote = Vote { term: log_id.term, node_id: FIRST_NODE_ID, committed: true };
    durably(|done| log.save_vote(vote, done))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_of_later_cluster_versions_are_refused() {
        let restored = |found| restored_version(found, Versions { oldest: 2, newest: 3 });
        assert_eq!([0, 1, 2, 3].map(|found| restored(found).ok()), [Some(2), Some(2), Some(2), Some(3)]);
        let refused = restored(4).expect_err("later").to_string();
        assert!(refused.contains("cluster version 4") && refused.contains("versions 2 to 3"), "{refused}");
    }
}
