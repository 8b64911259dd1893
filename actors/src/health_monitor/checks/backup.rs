//! Checks that the continuous backup works and is recent.
//!
//! It never fails the node: all nodes would fail at once, and clients do not need the archive.

use super::check::{Check, Observation};
use crate::continuous_backup::BackupStatus;
use crate::runtime::component::HealthState;

pub(super) struct ContinuousBackup;

impl Check for ContinuousBackup {
    fn check(&mut self, observed: &Observation<'_>) -> Option<HealthState> {
        let revision = observed.replica.map_or(0, |(replica, _)| replica.revision());
        Some(health(observed.backup?.status(revision)))
    }
}

fn health(BackupStatus { revision, age, age_max, problem }: BackupStatus) -> HealthState {
    let seconds = age_max.as_secs();
    match (problem, revision) {
        (Some(problem), _) => HealthState::degraded(problem),
        _ if age <= age_max => HealthState::healthy(),
        (None, Some(_)) => {
            HealthState::degraded(format!("the newest restorable moment is over {seconds} s old"))
        }
        (None, None) => HealthState::degraded("the archive has no full backup of this cluster yet"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;
    use crate::continuous_backup::{BackupProgress, BackupReport};

    #[test]
    fn an_old_or_failing_backup_degrades_and_an_idle_cluster_does_not() {
        let (progress, second) = (BackupProgress::new(Duration::from_secs(1)), Duration::from_secs(1));
        let archived = Some((7, Instant::now() - 2 * second));
        progress.report(BackupReport { archived, problem: None });
        assert_eq!(health(progress.status(7)), HealthState::healthy());
        let too_old = HealthState::degraded("the newest restorable moment is over 1 s old");
        assert_eq!(health(progress.status(8)), too_old);
        progress.report(BackupReport { archived, problem: Some("full".into()) });
        assert_eq!(health(progress.status(7)), HealthState::degraded("full"));
        let none = |age| health(BackupStatus { revision: None, age, age_max: second, problem: None });
        assert_eq!(none(second), HealthState::healthy());
        assert!(none(2 * second).reason.is_some_and(|reason| reason.contains("no full backup")));
    }
}
