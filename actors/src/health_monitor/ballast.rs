//! How large the ballast file is, and how much of it a running node keeps on a full disk.
//!
//! All sizes are in bytes. They change in steps, so that the file is seldom resized.

use vaultdb_kv::StoreSpace;

/// The base grows with the store from this size on.
const BASE_BYTES_MIN: u64 = 32 << 20;
/// The base may grow to the reserve divided by this.
const RESERVE_PER_BASE_MAX: u64 = 2;
/// On a large disk, the base may grow further: to the size of the disk divided by this.
const TOTAL_PER_BASE_MAX: u64 = 80;
/// The base shrinks when it is this many times as large as the store.
const BASE_PER_STORE_MAX: u64 = 4;
/// The margin of a share is its need divided by this.
const NEED_PER_MARGIN: u64 = 8;
const MARGIN_BYTES_MIN: u64 = 1 << 20;
/// Deleting a key writes about three times its record. The cleanup and the compaction may each write as much again.
const PEAK_BYTES_PER_DELETED_BYTE: u64 = 9;
/// Deletes get at most this many times the base. More deletes are refused until the earlier ones have freed their space.
const DELETES_PER_BASE_MAX: u64 = 4;
/// Another program may take all that a start releases. The base divided by this is left for the starts after that.
const BASE_PER_KEPT: u64 = 8;
/// A small disk can fill before the store has reported its headroom, so this much is assumed from the beginning.
const HEADROOM_BYTES_MIN: u64 = 4 << 20;

#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    base: u64,
    total: u64,
}

impl Limits {
    /// `setting` is `ballast_bytes`.
    pub(super) fn new(setting: u64, reserve: u64, disk_bytes: u64) -> Self {
        let by_disk = (reserve / RESERVE_PER_BASE_MAX).max(disk_bytes / TOTAL_PER_BASE_MAX);
        Self { base: by_disk.min(setting), total: setting }
    }

    /// The largest ballast of a store without leases: the space for deletes, and one base for the next start.
    pub(super) fn without_leases(self) -> u64 {
        self.total.min((DELETES_PER_BASE_MAX + 1) * self.base)
    }
}

/// The parts of the ballast. If the setting does not allow all of them, the earlier ones come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Shares {
    /// The base is for deletes, and for the compactions that free their space.
    base: u64,
    /// This share is for the end of all leases.
    for_leases: u64,
    /// Only a start releases this share. A start applies the unflushed entries again, and must flush them before it can free anything.
    for_start: u64,
    /// This much of `for_start` is in the file already. Only that is kept, so the other shares are released in full.
    held_for_start: u64,
    /// This share adds to a base that is too small for the deletes of many small keys.
    for_deletes: u64,
}

impl Shares {
    /// The needs of a store that is not open are unknown, so the size of the file stands in for them.
    /// This is the start for which `for_start` was kept, so it is kept no longer.
    pub(super) fn without_store(limits: Limits, file_bytes: u64) -> Self {
        let base = file_bytes.max(BASE_BYTES_MIN).min(limits.base);
        let for_start = file_bytes.saturating_sub(base).max(start_share(0, 0, base));
        Self { base, for_start: for_start.min(limits.total - base), ..Self::default() }
    }

    /// Follows the needs of an open store and of its leases.
    pub(super) fn adjusted(
        self,
        limits: Limits,
        file_bytes: u64,
        store: StoreSpace,
        lease_bytes: u64,
    ) -> Self {
        let base_stays = (store.bytes..BASE_PER_STORE_MAX * store.bytes).contains(&self.base);
        let base = if base_stays { self.base } else { store.bytes.next_power_of_two() };
        let base = base.max(BASE_BYTES_MIN).min(limits.base);
        let for_leases = with_margin(self.for_leases, lease_bytes).min(limits.total - base);
        let for_start = start_share(self.for_start, store.headroom_bytes, base);
        let for_start = for_start.min(limits.total - base - for_leases);
        let in_file = file_bytes.saturating_sub(base + for_leases);
        // A release shortens the file, but leaves this share in it.
        let held_for_start = in_file.max(self.held_for_start).min(for_start);
        let for_deletes =
            with_margin(self.for_deletes, delete_bytes(store, base).saturating_sub(base + for_leases));
        let for_deletes = for_deletes.min(limits.total - base - for_leases - for_start);
        Self { base, for_leases, for_start, held_for_start, for_deletes }
    }

    pub(super) fn total(self) -> u64 {
        self.base + self.for_leases + self.for_start + self.for_deletes
    }

    /// What is not released when the disk is full.
    pub(super) fn kept(self) -> u64 {
        self.base / BASE_PER_KEPT + self.held_for_start
    }
}

/// Returns the space that is kept for deletes. Like the base, it need not exceed the store.
fn delete_bytes(store: StoreSpace, base: u64) -> u64 {
    let for_all_keys = store.record_bytes * PEAK_BYTES_PER_DELETED_BYTE;
    for_all_keys.min(base * DELETES_PER_BASE_MAX).min(store.bytes)
}

/// Returns at least `needed`. The share stays at `current` unless that is too much by two margins.
fn with_margin(current: u64, needed: u64) -> u64 {
    let margin = MARGIN_BYTES_MIN.max(needed / NEED_PER_MARGIN);
    if (needed..=needed + 2 * margin).contains(&current) {
        current
    } else {
        needed + margin
    }
}

/// Returns what raises the kept part of the ballast to the store's headroom, but not beyond the size of the base.
fn start_share(current: u64, headroom_bytes: u64, base: u64) -> u64 {
    let kept_anyway = base / BASE_PER_KEPT;
    let needed = headroom_bytes.max(HEADROOM_BYTES_MIN).next_power_of_two().saturating_sub(kept_anyway);
    // The headroom rises and falls with each flush, so the share follows its peak.
    needed.max(current).min(base - kept_anyway)
}
