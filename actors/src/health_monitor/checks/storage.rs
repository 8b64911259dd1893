//! Checks that writes reach the Raft log, the storage engine and the continuous backup.

use std::time::Duration;

use vaultdb_kv::settings::ArchiveState;
use vaultdb_kv::HistogramSnapshot;

use super::check::{Check, Observation};
use crate::continuous_backup::BackupStatus;
use crate::runtime::component::HealthState;

/// Recent fsyncs are slow if more than this part of them is: the 99th percentile.
const SLOW_FSYNCS_PERCENT_MAX: u64 = 1;
/// A single slow fsync is no sign of a slow disk, however few there were.
const SLOW_FSYNCS_MIN: u64 = 2;

/// Applied writes that are not written to the storage engine fill the memory, and finally block applying.
pub(super) fn check_writes(observed: &Observation<'_>) -> Option<HealthState> {
    let (replica, _) = observed.replica?;
    let options = observed.options;
    let (wait, what) =
        (replica.disk_wait().store, "an applied write has not been written to the storage engine");
    Some(HealthState::of_delay(wait, options.store_write_degraded, options.store_failed, what))
}

/// Checks for an fsync that does not end, and for slow ones. Consensus itself hands over leadership if the disk hangs.
#[derive(Default)]
pub(super) struct Wal {
    /// Fsyncs before the current window, and when that began.
    window: Option<(HistogramSnapshot, Duration)>,
    /// Whether the fsyncs of the last window were slow.
    is_slow: bool,
}

impl Check for Wal {
    fn check(&mut self, observed: &Observation<'_>) -> Option<HealthState> {
        let (replica, _) = observed.replica?;
        let options = observed.options;
        if let Some(fsyncs) = replica.stages().snapshot().wal_fsync {
            self.update_window(fsyncs, observed);
        }
        let (wait, what) = (replica.disk_wait().log, "the log has waited for the disk");
        let state = HealthState::of_delay(wait, options.fsync_degraded, options.fsync_failed, what);
        if self.is_slow && state == HealthState::healthy() {
            let limit_ms = options.fsync_degraded.as_millis();
            let reason = format!("over {SLOW_FSYNCS_PERCENT_MAX} % of recent fsyncs took over {limit_ms} ms");
            return Some(HealthState::degraded(reason));
        }
        Some(state)
    }
}

impl Wal {
    fn update_window(&mut self, fsyncs: HistogramSnapshot, observed: &Observation<'_>) {
        if let Some((before, since)) = &self.window {
            if observed.now.saturating_sub(*since) < observed.options.fsync_window {
                return;
            }
            self.is_slow = are_slow(before, &fsyncs, observed.options.fsync_degraded);
        }
        self.window = Some((fsyncs, observed.now));
    }
}

/// Whether the fsyncs between two snapshots were slow.
fn are_slow(before: &HistogramSnapshot, after: &HistogramSnapshot, limit: Duration) -> bool {
    let slow = count_slower(after, limit).saturating_sub(count_slower(before, limit));
    let all = after.count().saturating_sub(before.count());
    slow >= SLOW_FSYNCS_MIN && slow * 100 > all * SLOW_FSYNCS_PERCENT_MAX
}

/// Counts the buckets that begin at the limit or above it, which hold only slower records.
fn count_slower(times: &HistogramSnapshot, limit: Duration) -> u64 {
    let limit_us = u64::try_from(limit.as_micros()).unwrap_or(u64::MAX);
    let first = 1 + times.bounds_us.partition_point(|bound| *bound < limit_us);
    times.counts.iter().skip(first).sum()
}

/// Checks that the continuous backup works and is recent.
///
/// It never fails the node: all nodes would fail at once, and clients do not need the archive.
pub(super) fn check_backup(observed: &Observation<'_>) -> Option<HealthState> {
    let revision = observed.replica.map_or(0, |(replica, _)| replica.store().revision());
    let Some(status) = observed.backup.status(revision) else {
        return Some(match observed.replica.map(|(replica, _)| replica.store().settings().archive_state) {
            Some(ArchiveState::Restored) => HealthState::degraded(
                "this cluster was restored from an archive, and has no continuous backup: set backup_to to the archive or to off, \
                 with `vaultdb config set` or on the nodes",
            ),
            _ => HealthState::healthy(),
        });
    };
    let leadership = observed.replica.map(|(_, cluster)| &cluster.leadership);
    let leader = leadership.filter(|known| !known.is_local).and_then(|known| known.leader.as_ref());
    Some(backup_health(status, leader.map(|leader| &*leader.name)))
}

/// `leader`: its name, if it is another node.
fn backup_health(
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
    use vaultdb_kv::histogram::IO_BOUNDS_US;
    use vaultdb_kv::Histogram;

    use super::*;

    #[test]
    fn the_99th_percentile_of_recent_fsyncs_decides() {
        let limit = Duration::from_millis(250);
        let times = Histogram::new(IO_BOUNDS_US);
        let record = |count: u32, time| (0..count).for_each(|_| times.record(time));
        let start = times.snapshot();
        record(1, limit + Duration::from_micros(1));
        assert!(!are_slow(&start, &times.snapshot(), limit), "a single one");
        record(1, limit + Duration::from_micros(1));
        let later = times.snapshot();
        assert!(are_slow(&start, &later, limit));
        record(1_000, limit);
        assert!(!are_slow(&start, &times.snapshot(), limit), "two of a thousand");
        assert!(!are_slow(&later, &times.snapshot(), limit), "exactly at the limit");
        record(20, limit * 3);
        assert!(are_slow(&later, &times.snapshot(), limit));
    }
    use std::time::{Duration, Instant};

    use crate::continuous_backup::{BackupProgress, BackupReport};

    #[test]
    fn an_old_or_failing_backup_degrades_and_an_idle_cluster_does_not() {
        let (progress, second) = (BackupProgress::new(Duration::from_secs(1)), Duration::from_secs(1));
        let seen = |revision, leader| backup_health(progress.status(revision).expect("it is on"), leader);
        let archived = Some((7, Instant::now() - 2 * second));
        progress.report(BackupReport { archived, problem: None });
        assert_eq!(seen(7, None), HealthState::healthy());
        let too_old = HealthState::degraded("the newest restorable moment is over 1 s old");
        assert_eq!(seen(8, None), too_old);
        assert!(seen(8, Some("node2")).reason.is_some_and(|reason| reason.contains("leader node2")));
        progress.report(BackupReport { archived, problem: Some("full".into()) });
        assert_eq!(seen(7, None), HealthState::degraded("full"));
        let none =
            |age| backup_health(BackupStatus { revision: None, age, age_max: second, problem: None }, None);
        assert_eq!(none(second), HealthState::healthy());
        assert!(none(2 * second).reason.is_some_and(|reason| reason.contains("no full backup")));
    }
}
