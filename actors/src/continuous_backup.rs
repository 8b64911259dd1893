//! What the uploader of the continuous backup reports, for status and health.
//!
//! Invariant: the age is computed when it is read, so it also grows while the uploader hangs.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaultdb_kv::credentials::RecentCredentials;
use vaultdb_kv::Revision;

/// The continuous backup as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupStatus {
    /// The newest revision that can be restored; `None` until the node knows of one.
    pub revision: Option<Revision>,
    /// At most this long ago, that revision was still the current one; zero if it is. Without a revision, the time since the
    /// uploader started.
    pub age: Duration,
    /// Beyond this age, health is degraded.
    pub age_max: Duration,
    /// Why the last attempt failed.
    pub problem: Option<String>,
}

/// What the uploader knows of the archive.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BackupReport {
    /// The newest revision that can be restored, and when it was still the current one.
    pub archived: Option<(Revision, Instant)>,
    /// The same words while the cause is the same.
    pub problem: Option<String>,
}

/// Written by the uploader, read by status and health. The backup is off at first.
#[derive(Debug, Default)]
pub struct BackupProgress(Mutex<Option<Run>>);

#[derive(Debug, Clone)]
struct Run {
    age_max: Duration,
    started: Instant,
    report: BackupReport,
    /// The log index of the newest archived tokens and users, and when they were still the current ones.
    credentials: Option<(u64, Instant)>,
}

impl BackupProgress {
    pub fn new(age_max: Duration) -> Self {
        let progress = Self::default();
        progress.begin(Some(age_max));
        progress
    }

    /// Forgets what was reported, which may be about another archive. `None` turns the backup off.
    pub fn begin(&self, age_max: Option<Duration>) {
        *self.0.lock() = age_max.map(|age_max| Run {
            age_max,
            started: Instant::now(),
            report: BackupReport::default(),
            credentials: None,
        });
    }

    pub fn is_on(&self) -> bool {
        self.0.lock().is_some()
    }

    pub fn report(&self, report: BackupReport) {
        if let Some(run) = &mut *self.0.lock() {
            run.report = report;
        }
    }

    /// The archive has the current tokens and users, which began at this log index.
    pub fn report_credentials(&self, log_index: u64) {
        if let Some(run) = &mut *self.0.lock() {
            run.credentials = Some((log_index, Instant::now()));
        }
    }

    /// Like [`BackupProgress::status`], but the age also counts tokens and users that are not archived: they have no revision.
    pub fn status_with(
        &self,
        current: Revision,
        credentials: Option<&RecentCredentials>,
    ) -> Option<BackupStatus> {
        let (status, run) = (self.status(current)?, self.0.lock().clone()?);
        let age = match (credentials.map(|recent| recent.current().log_index), run.credentials) {
            (None, _) => Duration::ZERO,
            (Some(current), Some((archived, _))) if archived == current => Duration::ZERO,
            (Some(_), archived) => archived.map_or(run.started, |(_, at)| at).elapsed(),
        };
        Some(BackupStatus { age: age.max(status.age), ..status })
    }

    /// `current`: the revision of the local store. `None` if the backup is off.
    pub fn status(&self, current: Revision) -> Option<BackupStatus> {
        let Run { age_max, started, report: BackupReport { archived, problem }, .. } =
            self.0.lock().clone()?;
        let age = match archived {
            Some((revision, _)) if revision >= current => Duration::ZERO,
            Some((_, at)) => at.elapsed(),
            None => started.elapsed(),
        };
        Some(BackupStatus { revision: archived.map(|(revision, _)| revision), age, age_max, problem })
    }
}
