//! Deletes what no time within the retention needs.
//!
//! Invariant: only objects before a full backup that stays are deleted, so the newest state can always be restored. Full backups go
//! first, so that a kill leaves only segments that nothing refers to.

use std::future::ready;
use std::time::Duration;

use futures::stream::{iter, TryStreamExt};
use vaultdb_kv::unix_ms;

use super::credentials;
use super::target::{Setback, Target};
use crate::object::{Folder, Object};

/// More time between two full backups was an outage or a jump of the clock. Neither may use up the retention.
const COUNTED_INTERVALS_MAX: u32 = 2;

pub(super) async fn delete_expired(target: Target) -> Result<(), Setback> {
    let Target { archive, cluster_id, options, .. } = &target;
    let fulls = archive.list(cluster_id, Folder::Full, 0).await?;
    let expired = count_expired(&fulls, unix_ms(), options.retention, options.full_interval);
    // One at a time: what follows a full backup that is locked stays with it.
    let mut deleted = 0;
    while deleted < expired && archive.delete(cluster_id, iter([Ok(fulls[deleted])])).await?.locked == 0 {
        deleted += 1;
    }
    if deleted < expired {
        log::info!("{} has expired, but is still locked", archive.url(cluster_id, &fulls[deleted]));
    }
    // Listing all segments is not cheap. Those that are locked, or that an earlier attempt has left, go with the next full backup.
    if deleted > 0 {
        credentials::delete_before(&target, &fulls[deleted]).await?;
        let oldest = fulls[deleted].revision;
        let segments = archive.names(cluster_id, Folder::Changes, 0);
        let segments = segments.try_filter(move |segment| ready(segment.revision <= oldest));
        let count = deleted + archive.delete(cluster_id, segments).await?.deleted;
        log::info!("deleted {count} expired objects: the archive now begins at revision {oldest}");
    }
    Ok(archive.remove_abandoned(cluster_id).await?)
}

/// The number of `fulls`, which are in order, before the newest one that is as old as the retention.
fn count_expired(fulls: &[Object], now_ms: u64, retention: Duration, interval: Duration) -> usize {
    let (mut later_ms, mut counted) = (now_ms, Duration::ZERO);
    for (index, full) in fulls.iter().enumerate().rev() {
        let until = |time_ms: u64| Duration::from_millis(time_ms.saturating_sub(full.time_ms));
        counted += until(later_ms).min(interval * COUNTED_INTERVALS_MAX);
        if counted.min(until(now_ms)) >= retention {
            return index;
        }
        later_ms = full.time_ms;
    }
    0
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::object::tests::full;

    /// With a full backup every 10 ms and a retention of 70.
    fn expired(times_ms: &[u64], now_ms: u64) -> usize {
        let fulls: Vec<_> = (1..).zip(times_ms).map(|(revision, time_ms)| full(revision, *time_ms)).collect();
        count_expired(&fulls, now_ms, Duration::from_millis(70), Duration::from_millis(10))
    }

    #[test]
    fn a_wrong_clock_or_an_outage_costs_at_most_two_intervals() {
        let week = [1_000, 1_010, 1_020, 1_030, 1_040, 1_050, 1_060, 1_070];
        assert_eq!([1_079, 1_080, 0, u64::MAX].map(|now_ms| expired(&week, now_ms)), [0, 1, 0, 2]);
        let ahead = [&week[..], &[9_000_000]].concat();
        assert_eq!([9_000_000, 1_075].map(|now_ms| expired(&ahead, now_ms)), [2, 0]);
        assert_eq!(expired(&[], 5_000), 0);
    }

    proptest! {
        #[test]
        fn what_stays_begins_before_the_retention(times_ms in vec(0..300u64, 1..30), now_ms in 0..400u64) {
            let expired = expired(&times_ms, now_ms);
            prop_assert!(expired == 0 || times_ms[expired] + 70 <= now_ms);
        }

        #[test]
        fn with_a_steady_clock_nothing_else_stays(steps_ms in vec(0..=20u64, 1..30)) {
            let times_ms: Vec<u64> = (0..steps_ms.len()).map(|count| steps_ms[..count].iter().sum()).collect();
            let now_ms = steps_ms.iter().sum();
            let old = times_ms.iter().filter(|time_ms| **time_ms + 70 <= now_ms).count();
            prop_assert_eq!(expired(&times_ms, now_ms), old.saturating_sub(1));
        }
    }
}
