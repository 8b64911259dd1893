//! Reads and changes the settings of the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use vaultdb_kv::settings::{ArchiveState, Setting, SettingValue, SettingsChange};
use vaultdb_kv::{version, Command, Consistency, Revision, WriteError};

use super::tokens;
use crate::cluster_settings::SettingStatus;
use crate::handle::WorkerHandle;

/// A member that is down, or a cluster version without settings, must not prevent the backup.
const FLAGS_WAIT_MAX: Duration = Duration::from_secs(10);
const FLAGS_POLL: Duration = Duration::from_millis(50);

/// As far as this node knows, in the order of [`Setting::ALL`]. Never older than a revision that was read before.
pub fn known(worker: &WorkerHandle) -> [SettingStatus; Setting::ALL.len()] {
    worker.state().settings()
}

/// Like [`known`], but `None` while a new flag of this node may still change them.
pub fn settled(worker: &WorkerHandle) -> Option<[SettingStatus; Setting::ALL.len()]> {
    let state = worker.state();
    let (local, cluster) = (&state.options.settings, state.store()?.settings());
    (!local.is_unsettled(&cluster, &state.info.name)).then(|| local.status(&cluster))
}

/// Returns once a cluster with an archive has the flags of all members, or has had a leader for long enough.
pub async fn await_flags(worker: &WorkerHandle) {
    let mut waited = Duration::ZERO;
    while let Some(replica) = worker.state().replica().filter(|_| waited < FLAGS_WAIT_MAX) {
        let (settings, members) = (replica.store().settings(), replica.status().members);
        if !members.is_empty() && members.iter().all(|status| settings.has_flags_of(&status.member.name)) {
            return;
        }
        sleep(FLAGS_POLL).await;
        if replica.leadership().leader.is_some() {
            waited += FLAGS_POLL;
        }
    }
}

/// Returns whether the cluster has had a backup in its archive, as far as this node knows.
pub fn has_begun_archive(worker: &WorkerHandle) -> bool {
    worker.state().store().is_some_and(|store| {
        // The settings are read last, so that they are not older than the version.
        let cluster_version = store.cluster_version();
        store.settings().has_begun_archive(cluster_version)
    })
}

/// Returns the cluster's archive if its first backup is still to be recorded.
pub fn unrecorded_archive(worker: &WorkerHandle) -> Option<Arc<str>> {
    let store = worker.state().store().filter(|store| store.cluster_version() >= version::ARCHIVE_STATE)?;
    let settings = store.settings();
    settings.archive().filter(|_| settings.archive_state != ArchiveState::Begun)
}

/// Records that this archive has a backup of the cluster.
///
/// # Errors
/// [`WriteError`]. The call may be repeated.
pub async fn record_archive(
    worker: &WorkerHandle,
    location: Arc<str>,
    deadline: Instant,
) -> Result<(), WriteError> {
    let change = SettingsChange::NoteArchive { location };
    worker.submit(Command::ChangeSettings(change.into()), deadline).await.map(drop)
}

/// # Errors
/// What is wrong with the text.
pub fn parse(worker: &WorkerHandle, setting: Setting, text: &str) -> Result<SettingValue, String> {
    (worker.state().options.settings.parse)(setting, text)
}

/// Changes all of them or none. `None` leaves a setting to the flags again. Returns the revision of the keys, which this does not
/// change, once [`known`] has the new values.
///
/// # Errors
/// [`WriteError::Refused`] before all members support it.
pub async fn change(
    worker: &WorkerHandle,
    values: BTreeMap<Setting, Option<SettingValue>>,
    deadline: Instant,
) -> Result<Revision, WriteError> {
    if let Some(Some(SettingValue::Text(_))) = values.get(&Setting::BackupTo) {
        tokens::require_version(worker.state(), ("new archives", version::ARCHIVE_STATE), deadline).await?;
    }
    let committed =
        worker.submit(Command::ChangeSettings(SettingsChange::Set(values).into()), deadline).await?;
    let applied = worker.local_read_barrier(Consistency::Linearizable.into(), deadline).await;
    applied.map_err(|_| WriteError::unknown("the timeout ended before this node had the new settings"))?;
    Ok(committed.applied.revision)
}
