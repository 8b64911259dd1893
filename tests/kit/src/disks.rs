//! Disks of a fixed free size, for nodes that run without their actors.

use std::sync::Arc;

use vaultdb_kv::disk::{DiskSettings, Volume};
use vaultdb_kv::{DiskBudget, DiskState};

/// A disk is open with this much free space, and paused below a quarter of it.
pub const RESERVE_BYTES: u64 = 32 << 20;
/// The free space of a tight disk in [`set_state`].
pub const TIGHT_BYTES: u64 = RESERVE_BYTES / 2;

/// Measures once. A follower then takes entries for a third of the space above its floor.
pub fn set_free(disk: &DiskBudget, free_bytes: u64) {
    let settings = DiskSettings { free_bytes_min: RESERVE_BYTES, ballast_bytes: 0, quota_bytes: None };
    disk.measure(&settings, Volume { total_bytes: 1 << 40, free_bytes, ..Volume::default() });
}

/// Measures the same free space again whenever the node asks for it, however much it writes.
pub fn keep_free(disk: &Arc<DiskBudget>, free_bytes: u64) {
    keep_measuring(disk, move |disk| set_free(disk, free_bytes));
}

/// Like [`keep_free`], but keeps the room for values. That excludes the headroom of the store, which grows with each write.
pub fn keep_room(disk: &Arc<DiskBudget>, room_bytes: u64) {
    keep_measuring(disk, move |disk| {
        set_free(disk, RESERVE_BYTES + disk.store().headroom_bytes + room_bytes)
    });
}

fn keep_measuring(disk: &Arc<DiskBudget>, measure: impl Fn(&DiskBudget) + Send + 'static) {
    measure(disk);
    let watched = Arc::downgrade(disk);
    let watcher = std::thread::spawn(move || {
        while let Some(()) = watched.upgrade().map(|disk| measure(&disk)) {
            std::thread::park_timeout(std::time::Duration::from_secs(1));
        }
    });
    disk.set_watcher(watcher.thread().clone());
}

pub fn set_state(disk: &DiskBudget, state: DiskState) {
    let free_bytes = match state {
        DiskState::Open => 1 << 39,
        DiskState::Tight => TIGHT_BYTES,
        DiskState::Paused => 0,
    };
    set_free(disk, free_bytes);
    assert_eq!(disk.plan().state, state);
}
