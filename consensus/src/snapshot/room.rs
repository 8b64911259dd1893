//! Makes room on the disk for a snapshot from the leader, if necessary by removing the state that it replaces (ADR 38).
//!
//! Invariant: the state is removed only if this node's log lacks committed entries. It cannot be elected then, and a majority has
//! everything that it has. Its log and its vote stay.

use std::time::Duration;

use vaultdb_kv::disk::{snapshot_cost, SnapshotRoom};
use vaultdb_kv::DiskBudget;
use vaultdb_storage::{StateMachine, StorageError};

/// Files are removed with their last reader, so their space comes a moment later.
const FREED_CHECKS_MAX: u32 = 20;
const FREED_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Frees space for the `bytes` that are still to be received, and blocks meanwhile. `may_vacate_for` returns the last index of the snapshot
/// while the invariant holds.
pub fn make_room(
    store: &StateMachine,
    disk: &DiskBudget,
    bytes: u64,
    may_vacate_for: impl Fn() -> Option<u64>,
) -> Result<(), String> {
    let missing = free_up(store, disk, bytes, may_vacate_for).map_err(|error| error.to_string())?;
    disk.set_snapshot_missing(missing);
    match missing {
        0 => Ok(()),
        _ => Err(format!("the disk lacks {missing} bytes for the snapshot")),
    }
}

/// Returns the bytes that are still missing.
fn free_up(
    store: &StateMachine,
    disk: &DiskBudget,
    bytes: u64,
    may_vacate_for: impl Fn() -> Option<u64>,
) -> Result<u64, StorageError> {
    let usable_now = || match disk.has_waiting_write() {
        // The installation would wait behind that write, however small the snapshot is.
        true => Ok(0),
        false => store.free_bytes().map(|free| free.unwrap_or(u64::MAX)),
    };
    let usable_soon = || {
        for _ in 0..FREED_CHECKS_MAX {
            if usable_now()? >= snapshot_cost(bytes) {
                break;
            }
            std::thread::sleep(FREED_CHECK_INTERVAL);
        }
        usable_now()
    };
    if usable_now()? >= snapshot_cost(bytes) {
        return Ok(0);
    }
    store.release_snapshot();
    let free_bytes = usable_soon()?;
    let missing = snapshot_cost(bytes).saturating_sub(free_bytes);
    let is_first_offer = disk.snapshot_missing() == 0;
    match disk.plan().room_for_snapshot(bytes, free_bytes, store.vacatable_bytes()?) {
        SnapshotRoom::BesideState => Ok(0),
        SnapshotRoom::Missing { bytes } => Ok(bytes),
        // Leadership often moves among nearly full disks, and the next leader may still have the log. So the first offer is refused.
        SnapshotRoom::InPlaceOfState if is_first_offer => Ok(missing),
        SnapshotRoom::InPlaceOfState => {
            // This check comes last, because another leader may have sent the missing entries meanwhile.
            let Some(index) = may_vacate_for() else { return Ok(missing) };
            log::warn!("the snapshot does not fit beside the outdated data of this node: removing that");
            store.vacate(index);
            Ok(snapshot_cost(bytes).saturating_sub(usable_soon()?))
        }
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::{Command, Key};
    use vaultdb_storage::{LogId, Op, StoreOptions};

    use super::*;

    const APPLIED: u64 = 5;

    /// Offers a snapshot that only fits in place of the state, for the second time. Returns what a read then finds.
    fn offer(may_vacate_for: impl Fn(&StateMachine) -> Option<u64>) -> Result<(), StorageError> {
        offer_of_size(&DiskBudget::default(), |free_bytes| 2 * free_bytes, may_vacate_for)
    }

    /// `size` gets the free bytes of the disk.
    fn offer_of_size(
        disk: &DiskBudget,
        size: impl Fn(u64) -> u64,
        may_vacate_for: impl Fn(&StateMachine) -> Option<u64>,
    ) -> Result<(), StorageError> {
        let dir = tempfile::tempdir().expect("a directory");
        let store = StateMachine::open(dir.path(), StoreOptions::default())?;
        let set = Command::Set { pairs: vec![(Key::new("k").expect("short"), "v".into())] };
        store.apply(&[(LogId { term: 1, index: APPLIED }, Op::Command(set.into()))])?;
        store.build_snapshot()?;
        // A sparse file makes the state so large that other tests cannot change the outcome by using the same disk.
        let free_bytes = store.free_bytes()?.expect("on a disk");
        let sparse = std::fs::File::create(dir.path().join("rocksdb/000001/sparse")).expect("created");
        sparse.set_len(3 * free_bytes).expect("it takes no space");

        disk.set_snapshot_missing(1);
        make_room(&store, disk, size(free_bytes), || may_vacate_for(&store)).expect_err("nothing is freed");
        store.view().map(drop)
    }

    #[test]
    fn the_state_stays_if_the_log_catches_up_while_room_is_made() {
        assert!(matches!(offer(|_| Some(APPLIED + 1)), Err(StorageError::AwaitingSnapshot)));
        let until_released =
            |store: &StateMachine| store.current_snapshot()?.has_files().then_some(APPLIED + 1);
        offer(until_released).expect("the state is there");
    }

    #[test]
    fn the_state_gives_way_to_a_small_snapshot_while_a_write_waits_for_space() {
        let disk = DiskBudget::default();
        let _wait = disk.begin_wait();
        let read = offer_of_size(&disk, |_| 1, |_| Some(APPLIED + 1));
        assert!(matches!(read, Err(StorageError::AwaitingSnapshot)));
    }

    /// No leader would send the snapshot, so the node must be rebuilt.
    #[test]
    fn the_store_fails_if_the_log_catches_up_after_the_last_check() {
        assert!(matches!(offer(|_| Some(APPLIED)), Err(StorageError::Poisoned { .. })));
    }
}
