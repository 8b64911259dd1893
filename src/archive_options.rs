//! Turns the settings of the continuous backup into its uploader.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use vaultdb_actors::{BackupProgress, NodeHandle};
use vaultdb_archive::{upload, Access, Archive, ArchiveError, Location, Recipients, UploadOptions};
use vaultdb_config::Config;

use crate::failure::Failure;

pub struct ContinuousBackup {
    location: Location,
    access: Access,
    options: UploadOptions,
    pub progress: Arc<BackupProgress>,
}

impl ContinuousBackup {
    /// `None` without `backup_to`. Whether the archive can be written shows later, and does not stop the node.
    ///
    /// # Errors
    /// [`Failure::Usage`].
    pub fn of(config: &Config) -> Result<Option<Self>, Failure> {
        let Some(location) = &config.backup_to else { return Ok(None) };
        let invalid = |error: ArchiveError| Failure::usage(error.to_string());
        let location = location.to_str().ok_or_else(|| Failure::usage("backup_to is not valid UTF-8"))?;
        let options = UploadOptions {
            recipients: match config.backup_recipient.is_empty() {
                true => Recipients::default(),
                false => Recipients::parse(&config.backup_recipient.join(",")).map_err(invalid)?,
            },
            changes_interval: Duration::from_millis(config.backup_changes_interval),
            full_interval: Duration::from_millis(config.backup_interval),
            retention: Duration::from_millis(config.backup_retention),
        };
        Ok(Some(Self {
            location: Location::parse(location).map_err(invalid)?,
            access: Access { creates: true, machine_credentials: config.backup_machine_credentials },
            progress: Arc::new(BackupProgress::new(options.age_max())),
            options,
        }))
    }

    /// The uploader begins when consensus has started.
    pub fn start(self, node: &NodeHandle) {
        let Self { location, access, options, progress } = self;
        let open = move || Archive::open(&location, access);
        node.start_backup(move |worker| {
            upload(worker, open.clone(), options.clone(), progress.clone()).boxed_local()
        });
    }
}
