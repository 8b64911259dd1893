//! Runs the uploader of the continuous backup with the settings of the cluster, and begins again when they change.
//!
//! Invariant: a revision that follows a change of the settings is never uploaded with the earlier ones.

use std::future::{pending, poll_fn};
use std::path::PathBuf;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{interval, sleep, MissedTickBehavior};
use vaultdb_actors::{
    settings, BackupProgress, BackupReport, LocalSettings, NodeHandle, SettingStatus, WorkerHandle,
};
use vaultdb_archive::{upload, Access, Archive, ArchiveError, Location, Recipients, UploadOptions};
use vaultdb_config::Config;
use vaultdb_kv::settings::{Origin, Setting};

/// Longest time until an idle node notices a change of the settings.
const SETTINGS_POLL: Duration = Duration::from_millis(250);

/// What is not replicated.
#[derive(Clone)]
pub struct ContinuousBackup {
    /// The archive that this node was started with.
    flag: Option<Arc<str>>,
    machine_credentials: bool,
    data_dir: Option<PathBuf>,
    pub progress: Arc<BackupProgress>,
}

/// The settings of a backup that is on.
#[derive(PartialEq, Eq)]
struct Order {
    location: Arc<str>,
    recipients: Option<Arc<str>>,
    may_end_encryption: bool,
    changes_interval: Duration,
    full_interval: Duration,
    retention: Duration,
}

impl Order {
    fn of(settings: &[SettingStatus; Setting::ALL.len()]) -> Option<Self> {
        let get = |setting: Setting| &settings[setting as usize];
        let time = |setting| get(setting).value.number().map(Duration::from_millis);
        let recipient = get(Setting::BackupRecipient);
        Some(Self {
            location: get(Setting::BackupTo).value.text()?.clone(),
            recipients: recipient.value.text().cloned(),
            may_end_encryption: recipient.origin == Some(Origin::Operator),
            changes_interval: time(Setting::BackupChangesInterval)?,
            full_interval: time(Setting::BackupInterval)?,
            retention: time(Setting::BackupRetention)?,
        })
    }

    fn parse(&self) -> Result<(Location, UploadOptions), ArchiveError> {
        let Self { may_end_encryption, changes_interval, full_interval, retention, .. } = *self;
        let recipients = self.recipients.as_deref().map(Recipients::parse).transpose()?.unwrap_or_default();
        let options =
            UploadOptions { recipients, may_end_encryption, changes_interval, full_interval, retention };
        Ok((Location::parse(&self.location)?, options))
    }
}

impl ContinuousBackup {
    /// Whether the archive can be written shows later, and does not stop the node.
    pub fn new(config: &Config, settings: &LocalSettings) -> Self {
        let flag = settings.flags.get(&Setting::BackupTo).and_then(|flag| flag.text()).cloned();
        let progress = Arc::<BackupProgress>::default();
        let age_max = UploadOptions::age_max(Duration::from_millis(config.backup_changes_interval));
        progress.begin(flag.as_ref().map(|_| age_max));
        let data_dir = config.disk_dir();
        Self { flag, machine_credentials: config.backup_machine_credentials, data_dir, progress }
    }

    /// The uploader has a thread of its own, so it is started only once there is an archive.
    pub async fn start(self, node: NodeHandle) {
        while self.flag.is_none() && Order::of(&node.settings()).is_none() {
            sleep(SETTINGS_POLL).await;
        }
        node.start_backup(move |worker| self.clone().follow_settings(worker).boxed_local());
    }

    async fn follow_settings(self, worker: WorkerHandle) {
        let current = || settings::settled(&worker).map(|settings| Order::of(&settings));
        let mut poll = interval(SETTINGS_POLL);
        poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let known = current();
            // Compares whenever the uploader is woken, and before it: it may just have read a newer revision.
            let changed = poll_fn(|context| {
                while poll.poll_tick(context).is_ready() {}
                match current() == known {
                    true => Poll::Pending,
                    false => Poll::Ready(()),
                }
            });
            let work = async {
                match &known {
                    Some(Some(order)) => self.upload(order, worker.clone()).await,
                    Some(None) => self.progress.begin(None),
                    None => {}
                }
                pending().await
            };
            tokio::select! {
                biased;
                () = changed => {}
                () = work => {}
            }
        }
    }

    /// Returns only if this release does not understand the order.
    async fn upload(&self, order: &Order, worker: WorkerHandle) {
        self.progress.begin(Some(UploadOptions::age_max(order.changes_interval)));
        let (location, options) = match order.parse() {
            Ok(parsed) => parsed,
            Err(error) => {
                return self
                    .progress
                    .report(BackupReport { problem: Some(error.to_string()), ..BackupReport::default() })
            }
        };
        if order.recipients.is_none() && !order.may_end_encryption {
            // When all nodes start at once, another one may be about to name a recipient.
            settings::await_flags(&worker).await;
        }
        log::info!(
            "continuous backup to {location}; a restore needs this URL with its credentials, the private key if it is encrypted, \
             and the cluster secret: keep copies outside the cluster"
        );
        // On another node, a missing directory means that the share is not mounted. And no request may create one.
        let is_own_flag = self.flag.as_ref() == Some(&order.location);
        let machine_credentials = self.machine_credentials;
        let data_dir = self.data_dir.clone();
        let open = move |is_new: bool| {
            if let (false, Location::Directory(path), Some(data_dir)) = (is_own_flag, &location, &data_dir)
                && matches!((path.canonicalize(), data_dir.canonicalize()), (Ok(path), Ok(data)) if path.starts_with(&data))
            {
                return Err(ArchiveError::Setting(format!(
                    "{location} is in the data directory: choose another backup_to"
                )));
            }
            Archive::open(
                &location,
                Access { creates: is_own_flag && is_new, machine_credentials, retry_policy: None },
            )
        };
        upload(worker, open, options, self.progress.clone()).await;
    }
}
