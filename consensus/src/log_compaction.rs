//! Keeps the Raft log short: triggers snapshots as it grows, and purges the entries that they contain.
//!
//! Invariants: openraft purges only entries that a durable snapshot contains, and entries that a member needs to catch up are
//! kept up to a limit. All limits shrink with the free disk space.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use vaultdb_storage::log::LogStore;

use crate::context::Context;
use crate::log_entry::LogPayload;
use crate::options::RaftOptions;
use crate::raft::type_config::{index_of, TypeConfig};
use crate::snapshot::transfers::Transfers;

/// The log is checked at this interval. It grows little meanwhile, compared with what is kept.
const CHECK_INTERVAL_MS: u64 = 200;
/// While a member catches up, the log may grow by as many bytes as the snapshot has, and at least by this many times what it
/// keeps otherwise. With less, the member might need one snapshot after the other.
const CATCH_UP_FACTOR: u64 = 4;
/// A snapshot must be sent while the log uses this fraction of that allowance. The rest lasts until the member has caught up.
const TRANSFER_DIVISOR: u64 = 2;
/// A snapshot keeps files that the store has since removed. It gives them up once it is larger than the store by this fraction, and by at
/// least [`SURPLUS_BYTES_MIN`].
const SURPLUS_DIVISOR: u64 = 8;
const SURPLUS_BYTES_MIN: u64 = 64 << 20;

/// Decides how far the log is purged. All fields are log indexes.
#[derive(Debug, Clone)]
struct Bounds {
    snapshot: u64,
    purged: u64,
    /// The first entry to keep by the limit on the number of entries.
    by_count: u64,
    /// The first entry to keep by the limit on their size.
    by_bytes: u64,
    /// The last entries of members that are catching up and need the next ones.
    awaited: Vec<u64>,
    /// Entries before this one are not kept for those members.
    awaited_from: u64,
    /// The last purge that was requested, unless this node leads.
    requested: Option<u64>,
}

impl Bounds {
    fn purge_upto(&self) -> Option<u64> {
        let keep_from = self.by_count.max(self.by_bytes).min(self.snapshot + 1);
        // A member whose next entry is already purged needs a snapshot anyway.
        let needed = self.awaited.iter().filter(|last| **last >= self.purged).map(|last| last + 1).min();
        let needed = needed.map_or(u64::MAX, |needed| needed.max(self.awaited_from));
        // openraft forgets a purge that it has postponed for a follower when it stops leading, and ignores a request for the same
        // index. It never goes beyond the snapshot.
        let again =
            self.requested.filter(|requested| *requested > self.purged).map(|requested| requested + 1);
        let upto = keep_from.min(needed).checked_sub(1).max(again)?;
        (upto > self.purged).then_some(upto)
    }
}

/// Returns whether a snapshot is much larger than the store. `store_bytes` is 0 for a store in memory.
fn wastes_space(snapshot_bytes: u64, store_bytes: u64) -> bool {
    store_bytes > 0 && snapshot_bytes > store_bytes + SURPLUS_BYTES_MIN.max(store_bytes / SURPLUS_DIVISOR)
}

pub async fn compact_log(
    context: Arc<Context>,
    log: Arc<dyn LogStore<LogPayload>>,
    transfers: Arc<Transfers>,
    options: RaftOptions,
) {
    let mut requested = 0;
    loop {
        context.tick(Duration::from_millis(CHECK_INTERVAL_MS)).await;
        let metrics = context.raft.metrics().borrow_watched().clone();
        let snapshot = index_of(&metrics.snapshot);
        let applied = index_of(&metrics.last_applied);
        let since_snapshot = log.bytes_after(snapshot);
        let current = context.store.current_snapshot();
        // A rise of the cluster version needs a new snapshot, because a new node may not support the earlier version.
        let version = context.store.applied().version;
        let is_outdated = current.as_ref().is_some_and(|current| current.meta().applied.version < version);
        let unsaved_bytes = since_snapshot.saturating_sub(log.bytes_after(applied));
        let disk = context.disk_budget.plan();
        let since_last_bytes = options.snapshot_bytes_since_last.min(disk.log_bytes);
        let to_keep_bytes = options.snapshot_bytes_to_keep.min(disk.log_bytes);
        let lacks_files =
            transfers.need_files() && current.as_ref().is_some_and(|current| !current.has_files());
        let snapshot_bytes = current.map_or(0, |current| current.bytes());
        let store_bytes = context.store.stats().disk_bytes;
        let is_wasteful = wastes_space(snapshot_bytes, store_bytes) || !disk.has_room_for_copy;
        if is_wasteful && !transfers.need_files() {
            context.store.release_snapshot();
        }
        // The files of an interrupted transfer would keep the space of deleted keys.
        if !disk.is_open() {
            transfers.forget_interrupted();
        }
        if is_outdated || lacks_files || unsaved_bytes >= since_last_bytes {
            // openraft ignores this while it builds a snapshot. An error means that consensus has stopped, which is reported elsewhere.
            let _ = context.raft.trigger().snapshot().await;
        }
        let catch_up_bytes =
            snapshot_bytes.max(store_bytes).max(to_keep_bytes.saturating_mul(CATCH_UP_FACTOR));
        let catch_up_bytes = catch_up_bytes.min(disk.catch_up_bytes);
        // When a transfer begins, the log after its snapshot may already have grown by `since_last_bytes`.
        let grown = |index| log.bytes_after(index).saturating_sub(since_last_bytes);
        transfers.keep_pace(grown, catch_up_bytes / TRANSFER_DIVISOR);
        let bounds = Bounds {
            snapshot,
            purged: index_of(&metrics.purged),
            by_count: (snapshot + 1).saturating_sub(options.snapshot_logs_to_keep),
            by_bytes: log.first_index_within(to_keep_bytes.saturating_add(since_snapshot)),
            awaited: awaited(&context, &transfers, &metrics),
            awaited_from: log.first_index_within(catch_up_bytes.saturating_add(since_last_bytes)),
            requested: (!context.is_leader()).then_some(requested),
        };
        if let Some(upto) = bounds.purge_upto() {
            let _ = context.raft.trigger().purge_log(upto).await;
            requested = requested.max(upto.min(snapshot));
            transfers.announce_purge(requested);
        }
    }
}

/// Returns the last entries of the receivers of snapshots, and of the members that are reachable.
fn awaited(
    context: &Context,
    transfers: &Transfers,
    metrics: &openraft::RaftMetrics<TypeConfig>,
) -> Vec<u64> {
    let mut awaited = transfers.awaited();
    for (id, matched) in metrics.replication.iter().flatten() {
        // A member without any entry gets either a snapshot or the log from its beginning.
        awaited.extend(matched.as_ref().filter(|_| context.peers.is_reachable(*id)).map(|id| id.index()));
    }
    awaited
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The log is bounded by count and by bytes. What the snapshot does not contain is never purged, and what a member needs
    /// only beyond the limit.
    #[test]
    fn purges_by_count_and_bytes() {
        let bounds = Bounds {
            snapshot: 1000,
            purged: 100,
            by_count: 901,
            by_bytes: 500,
            awaited: vec![],
            awaited_from: 0,
            requested: None,
        };
        let upto = |bounds: Bounds| bounds.purge_upto();
        assert_eq!(upto(bounds.clone()), Some(900), "by count");
        assert_eq!(upto(Bounds { by_bytes: 950, ..bounds.clone() }), Some(949), "by bytes");
        assert_eq!(upto(Bounds { by_bytes: 5000, ..bounds.clone() }), Some(1000), "not beyond the snapshot");
        assert_eq!(upto(Bounds { by_count: 0, by_bytes: 0, ..bounds.clone() }), None);
        assert_eq!(upto(Bounds { purged: 900, ..bounds.clone() }), None, "nothing left to purge");
        let deposed = Bounds { requested: Some(900), ..bounds.clone() };
        assert_eq!(upto(deposed.clone()), Some(901), "a purge that has not happened is renewed");
        assert_eq!(upto(Bounds { purged: 900, ..deposed }), None);

        let needed = Bounds { awaited: vec![2000, 300, 99], ..bounds };
        assert_eq!(upto(needed.clone()), Some(300), "entry 301 is needed; entry 100 is already purged");
        assert_eq!(upto(Bounds { awaited_from: 400, ..needed.clone() }), Some(399), "beyond the limit");
        assert_eq!(upto(Bounds { awaited_from: 5000, ..needed.clone() }), Some(900));
        assert_eq!(upto(Bounds { purged: 300, ..needed }), None);
    }

    #[test]
    fn a_snapshot_is_released_once_the_store_has_shrunk() {
        let wastes = |snapshot_mib: u64, store_mib: u64| wastes_space(snapshot_mib << 20, store_mib << 20);
        assert!(wastes(66, 1) && wastes(9_001, 8_000));
        assert!(!wastes(65, 1) && !wastes(9_000, 8_000) && !wastes(500, 0));
    }
}
