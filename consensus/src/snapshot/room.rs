//! Makes room on the disk for a snapshot from the leader, if necessary by removing the state that it replaces (ADR 38).
//!
//! Invariant: the state is removed only if this node's log lacks committed entries. It cannot be elected then, and a majority has
//! everything that it has. Its log and its vote stay.

use std::time::Duration;

use vaultdb_kv::DiskBudget;
use vaultdb_storage::{StateMachine, StorageError};

/// Besides the snapshot, the log and the installation need this part of its size, within the next two limits.
const MARGIN_DIVISOR: u64 = 100;
const MARGIN_BYTES_MIN: u64 = 1 << 20;
const MARGIN_BYTES_MAX: u64 = 64 << 20;
/// Files are removed with their last reader, so their space comes a moment later.
const FREED_CHECKS_MAX: u32 = 20;
const FREED_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The space that a snapshot of this size needs.
pub fn with_margin(bytes: u64) -> u64 {
    bytes.saturating_add((bytes / MARGIN_DIVISOR).clamp(MARGIN_BYTES_MIN, MARGIN_BYTES_MAX))
}

/// Blocks. `bytes` are still to be received. `may_vacate_for` returns the last index of the snapshot while the invariant holds.
pub fn make_room(
    store: &StateMachine,
    disk: &DiskBudget,
    bytes: u64,
    may_vacate_for: impl Fn() -> Option<u64>,
) -> Result<(), String> {
    let missing =
        free_up(store, disk, with_margin(bytes), may_vacate_for).map_err(|error| error.to_string())?;
    disk.set_missing_bytes((missing > 0).then_some(missing));
    match missing {
        0 => Ok(()),
        _ => Err(format!("the disk lacks {missing} bytes for the snapshot")),
    }
}

/// Returns the bytes that are still missing.
fn free_up(
    store: &StateMachine,
    disk: &DiskBudget,
    needed: u64,
    may_vacate_for: impl Fn() -> Option<u64>,
) -> Result<u64, StorageError> {
    let missing_now = || store.free_bytes().map(|free| needed.saturating_sub(free.unwrap_or(u64::MAX)));
    let missing_soon = || {
        for _ in 0..FREED_CHECKS_MAX {
            if missing_now()? == 0 {
                break;
            }
            std::thread::sleep(FREED_CHECK_INTERVAL);
        }
        missing_now()
    };
    // Such a store may be waiting for space, and the installation would wait for it.
    let is_full = disk.usage().is_some_and(|usage| usage.read_only);
    if missing_now()? == 0 && !is_full {
        return Ok(0);
    }
    store.release_snapshot();
    let missing = missing_soon()?;
    let store_bytes = store.vacatable_bytes()?;
    // This question comes last, because another leader may have sent the missing entries meanwhile.
    match may_vacate_for() {
        Some(_) if missing > store_bytes => Ok(missing - store_bytes),
        // Leadership often moves among nearly full disks, and the next leader may still have the log. So the first offer is refused.
        Some(_) if missing > 0 && disk.missing_bytes().is_none() => Ok(missing),
        Some(index) if missing > 0 || is_full => {
            log::warn!("the snapshot does not fit beside the outdated data of this node: removing that");
            store.vacate(index);
            missing_soon()
        }
        _ => Ok(missing),
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::{DiskThresholds, DiskUsage};
    use vaultdb_storage::{LogId, Op, StoreOptions};

    use super::*;

    const APPLIED: u64 = 5;

    /// Offers a snapshot to a node that refuses values and has a snapshot of its own. Returns what a read then finds.
    fn offer(may_vacate_for: impl Fn(&StateMachine) -> Option<u64>) -> Result<(), StorageError> {
        let (dir, disk) = (tempfile::tempdir().expect("a directory"), DiskBudget::default());
        let store = StateMachine::open(dir.path(), StoreOptions::default())?;
        store.apply(&[(LogId { term: 1, index: APPLIED }, Op::Blank)])?;
        store.build_snapshot()?;
        let usage = DiskUsage { free_bytes: 0, total_bytes: 1, read_only: true };
        disk.record(usage, DiskThresholds { read_only: 1, resume: 1 });
        make_room(&store, &disk, 0, || may_vacate_for(&store)).expect("the real disk has room");
        store.view().map(drop)
    }

    #[test]
    fn the_state_stays_if_the_log_catches_up_while_room_is_made() {
        assert!(matches!(offer(|_| Some(APPLIED + 1)), Err(StorageError::Vacant)));
        let until_released =
            |store: &StateMachine| store.current_snapshot()?.has_files().then_some(APPLIED + 1);
        offer(until_released).expect("the state is there");
    }

    /// No leader would send the snapshot, so the node must be rebuilt.
    #[test]
    fn the_store_fails_if_the_log_catches_up_after_the_last_check() {
        assert!(matches!(offer(|_| Some(APPLIED)), Err(StorageError::Poisoned { .. })));
    }
}
