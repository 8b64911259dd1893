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
        let Some(status) = observed.backup.status(revision) else { return Some(HealthState::healthy()) };
        let leadership = observed.replica.map(|(_, cluster)| &cluster.leadership);
        let leader = leadership.filter(|known| !known.is_local).and_then(|known| known.leader.as_ref());
        Some(health(status, leader.map(|leader| &*leader.name)))
    }
}

/// `leader`: its name, if it is another node.
fn health(
    BackupStatus { revision, age, age_max, problem }: BackupStatus,
    leader: Option<&str>,
) -> HealthState {
    let symptom = match (problem, revision) {
        (Some(problem), _) => return HealthState::degraded(problem),
        _ if age <= age_max => return HealthState::healthy(),
        (None, Some(_)) => format!("the newest restorable moment is over {} s old", age_max.as_secs()),
        (None, None) => "the archive has no full backup of this cluster yet".into(),
    };
    HealthState::degraded(match leader {
        Some(leader) => format!("{symptom}: see the status of the leader {leader}, which uploads"),
        None => symptom,
    })
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;
    use crate::continuous_backup::{BackupProgress, BackupReport};

    #[test]
    fn an_old_or_failing_backup_degrades_and_an_idle_cluster_does_not() {
        let (progress, second) = (BackupProgress::new(Duration::from_secs(1)), Duration::from_secs(1));
        let seen = |revision, leader| health(progress.status(revision).expect("it is on"), leader);
        let archived = Some((7, Instant::now() - 2 * second));
        progress.report(BackupReport { archived, problem: None });
        assert_eq!(seen(7, None), HealthState::healthy());
        let too_old = HealthState::degraded("the newest restorable moment is over 1 s old");
        assert_eq!(seen(8, None), too_old);
        assert!(seen(8, Some("node2")).reason.is_some_and(|reason| reason.contains("leader node2")));
        progress.report(BackupReport { archived, problem: Some("full".into()) });
        assert_eq!(seen(7, None), HealthState::degraded("full"));
        let none = |age| health(BackupStatus { revision: None, age, age_max: second, problem: None }, None);
        assert_eq!(none(second), HealthState::healthy());
        assert!(none(2 * second).reason.is_some_and(|reason| reason.contains("no full backup")));
    }
}
