//! Creates the data directory of the first node of a new cluster from a backup.
//!
//! Invariant: the identity is written last, so that no node starts on an incomplete directory.

use std::fs::{self, DirEntry};
use std::io;
use std::iter::once;
use std::path::{Path, PathBuf};

use vaultdb_kv::backup::{BackupHeader, Piece, RestoreStep};
use vaultdb_kv::{unix_ms, version, MemberAddr, NodeId, Revision, Versions};
use vaultdb_storage::log::{durably, LogStore};
use vaultdb_storage::{AppliedState, DiskLog, LogId, LogOptions, StateMachine, StoreOptions, Vote};

use super::error::OfflineError;
use super::revision_jump::{revision_jump, OldState};
use crate::identity::{Identity, FIRST_NODE_ID};
use crate::log_entry::{self, LogPayload, MembershipRecord};
use crate::log_place::wal_dir;
use crate::split_brain::other_clusters::OtherClusters;

/// What an empty data directory may contain: the lock of this command, and a directory of the file system.
const IGNORED: [&str; 2] = ["LOCK", "lost+found"];

#[derive(Debug)]
pub struct RestorePlan {
    /// Exists and is locked.
    pub data_dir: PathBuf,
    pub name: String,
    /// The address under which others reach the node.
    pub addr: MemberAddr,
    /// Added to the last revision that is known of the old cluster. `None`: revisions continue from the clock.
    pub bump_revision: Option<u64>,
    pub store: StoreOptions,
    pub log: LogOptions,
}

#[derive(Debug)]
pub struct Restored {
    pub header: BackupHeader,
    pub keys: u64,
    /// Id of the new cluster.
    pub cluster_id: String,
    /// The last revision in the new cluster.
    pub revision: Revision,
}

/// The new node is the only member of the cluster and has the keys of the backup with their revisions. Only an archive has a `latest`:
/// the newest state that is known to have followed the backup.
///
/// # Errors
/// [`OfflineError`]. The directory is then as it was, if the disk allows that.
pub fn restore(
    plan: &RestorePlan,
    latest: Option<OldState>,
    mut steps: impl Iterator<Item = RestoreStep>,
) -> Result<Restored, OfflineError> {
    if let Some(found) = contents(&plan.data_dir)?.first() {
        return Err(OfflineError::Refused(format!(
            "the data directory \"{}\" is not empty: it holds {}. Give a new or empty directory",
            plan.data_dir.display(),
            found.file_name().to_string_lossy().escape_debug()
        )));
    }
    let Some(RestoreStep::Backup(Piece::Header(header))) = steps.next() else {
        return Err(OfflineError::Refused("the backup has no header".into()));
    };
    create(plan, header, latest, steps).inspect_err(|_| {
        // The first error is the one to report. The next restore names what is left.
        for entry in contents(&plan.data_dir).unwrap_or_default() {
            let _ = fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()));
        }
    })
}

fn create(
    plan: &RestorePlan,
    header: BackupHeader,
    latest: Option<OldState>,
    steps: impl Iterator<Item = RestoreStep>,
) -> Result<Restored, OfflineError> {
    let mut steps = steps.peekable();
    // An archive may have credentials from after an upgrade, and a full backup from before it.
    let needed = match steps.peek() {
        Some(RestoreStep::Credentials(tokens)) => tokens.version_needed(),
        _ => version::UNSET,
    };
    let needed = if latest.is_some() { needed.max(version::ARCHIVE_STATE) } else { needed };
    let version = restored_version(header.cluster_version.max(needed), plan.store.versions)?;
    let now_ms = unix_ms();
    let old = latest.unwrap_or(OldState { revision: header.revision, time_ms: header.created_ms });
    // The latest revision of an archive may mean another state. Earlier versions cannot record that a revision lacks its events.
    let jump_min = u64::from(latest.is_some() || version < version::FOLLOWING);
    let revision = old.revision + revision_jump(old, plan.bump_revision, now_ms)?.max(jump_min);
    // After all entries of the old cluster that the backup contains, so that no log id of it is ever used again.
    let log_id = LogId { term: header.term.saturating_add(1), index: header.log_index.saturating_add(1) };
    let membership = MembershipRecord::single(FIRST_NODE_ID, &plan.name, &plan.addr);
    let membership = log_entry::encode(&membership).into();
    let target =
        AppliedState { log_id: Some(log_id), membership: Some((log_id, membership)), revision, version };
    let steps = once(RestoreStep::Backup(Piece::Header(header.clone())))
        .chain(latest.map(|_| RestoreStep::FromArchive))
        .chain(steps);
    let keys = StateMachine::open(&plan.data_dir, plan.store.clone())?.restore(&target, steps, now_ms)?;
    begin_log(&plan.data_dir, plan.log.clone(), log_id, FIRST_NODE_ID)?;
    OtherClusters::replacing(&header.cluster_id).save(&plan.data_dir)?;
    let mut identity = Identity::new(&plan.name);
    identity.node_id = Some(FIRST_NODE_ID);
    let cluster_id = Identity::id_after(&header.cluster_id);
    identity.cluster_id = Some(cluster_id.clone());
    identity.save(&plan.data_dir)?;
    Ok(Restored { header, keys, cluster_id, revision })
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

fn contents(data_dir: &Path) -> Result<Vec<DirEntry>, OfflineError> {
    let entries = fs::read_dir(data_dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let mut entries = entries.map_err(|source| OfflineError::Io { path: data_dir.into(), source })?;
    entries.retain(|entry| !IGNORED.iter().any(|harmless| entry.file_name() == *harmless));
    Ok(entries)
}

/// Makes the log of a node that has never voted begin after this entry. The vote for itself claims no leader and helps no candidate.
pub(crate) fn begin_log(
    data_dir: &Path,
    options: LogOptions,
    after: LogId,
    node_id: NodeId,
) -> Result<(), OfflineError> {
    let path = wal_dir(data_dir);
    let log = DiskLog::<LogPayload>::open(&path, options)?;
    let vote = Vote { term: after.term + 1, node_id, committed: false };
    let begun = log.purge(after).and_then(|()| durably(|done| log.save_vote(vote, done)));
    begun.map_err(|source| OfflineError::Io { path, source })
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
