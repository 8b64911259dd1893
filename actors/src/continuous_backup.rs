//! What the uploader of the continuous backup reports, for status and health.
//!
//! Invariant: the age is computed when it is read, so it also grows while the uploader hangs.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaultdb_kv::Revision;

/// The continuous backup as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupStatus {
    /// The newest revision that can be restored; `None` until the node knows of one.
    pub revision: Option<Revision>,
    /// At most this long ago, that revision was still the current one; zero if it is. Without a revision, the time since the node
    /// started.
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

/// Written by the uploader, read by status and health.
#[derive(Debug)]
pub struct BackupProgress {
    age_max: Duration,
    started: Instant,
    report: Mutex<BackupReport>,
}

impl BackupProgress {
    pub fn new(age_max: Duration) -> Self {
        Self { age_max, started: Instant::now(), report: Mutex::default() }
    }

    pub fn report(&self, report: BackupReport) {
        *self.report.lock() = report;
    }

    /// `current`: the revision of the local store.
    pub fn status(&self, current: Revision) -> BackupStatus {
        let BackupReport { archived, problem } = self.report.lock().clone();
        let age = match archived {
            Some((revision, _)) if revision >= current => Duration::ZERO,
            Some((_, at)) => at.elapsed(),
            None => self.started.elapsed(),
        };
        BackupStatus { revision: archived.map(|(revision, _)| revision), age, age_max: self.age_max, problem }
    }
}
