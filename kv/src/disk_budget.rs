//! Whether a node has enough free disk space for more data, and how much it may spend on what it could do without (ADR 38).
//!
//! One component measures the free space. All others reserve bytes of a [`DiskBudget`] before each write, which costs a few
//! atomic loads. Reservations since the last measurement count, so that a burst of writes cannot fill the disk.
//! Invariant: a refused write has reached no log.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::thread::Thread;
use std::time::{Duration, Instant};

use crate::command::Command;
use crate::faults::Faults;
use crate::shortage::Shortage;

/// Disk space for one byte of a write: in the log, in the file to which it is flushed, and in the compacted file.
const DISK_BYTES_PER_BYTE: u64 = 3;
/// Until the next measurement, reservations may bring the free space down to this part of the read-only threshold.
const THRESHOLD_DIVISOR: u64 = 2;
/// With smaller shares, a node on a full disk would do little else than free them.
pub const SHARE_BYTES_MIN: u64 = 2 << 20;
/// The ballast follows the leases at once, each time that their need passes a multiple of this.
const LEASE_STEP_BYTES: u64 = 1 << 20;
/// A leader repeats its offer of a snapshot within this time, for as long as the snapshot is needed.
const MISSING_KEPT_MAX: Duration = Duration::from_secs(20);
/// A deleted key gets a tombstone and an event, which contains the tombstone and the old record.
pub const DELETE_BYTES_PER_RECORD_BYTE: u64 = 3;
/// The record of a key takes about this much besides the key.
const RECORD_OVERHEAD_BYTES: u64 = 100;
/// Deletes may take the free space divided by this. The rest is for the cleanup and the compactions that free their space.
const FREE_PER_DELETED: u64 = 2;
/// The history of a delete on a full disk is compacted and removed within this time.
const DELETES_COUNTED_FOR: Duration = Duration::from_secs(10);

/// A measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskUsage {
    pub free_bytes: u64,
    /// Size of the file system.
    pub total_bytes: u64,
    /// Whether writes that set a value are refused.
    pub read_only: bool,
}

/// In bytes of free space. Both are 0 if writes are never refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskThresholds {
    pub read_only: u64,
    /// See [`Shortage::needed_bytes`].
    pub resume: u64,
}

/// What the store has on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StoreSpace {
    /// Includes what waits in memory to be flushed.
    pub bytes: u64,
    /// The part that holds the records of keys. Deleting a key takes space in proportion to its record.
    pub record_bytes: u64,
    /// What its flushes and compactions may take in addition, before they free anything.
    pub headroom_bytes: u64,
}

/// The free space of one node. Unlimited until the first measurement.
#[derive(Debug, Default)]
pub struct DiskBudget {
    node: String,
    faults: Arc<Faults>,
    free_bytes: AtomicU64,
    /// 0 until the first measurement.
    total_bytes: AtomicU64,
    read_only_below: AtomicU64,
    resume_at: AtomicU64,
    read_only: AtomicBool,
    /// Since the last measurement.
    reserved_bytes: AtomicU64,
    is_exhausted: AtomicBool,
    /// The number of [`SpaceWait`]s.
    waiting_writes: AtomicU64,
    store: RwLock<StoreSpace>,
    lease_bytes: AtomicU64,
    /// What the recent deletes take, and when the first of them was accepted.
    deleting: RwLock<Option<(u64, Instant)>>,
    /// What a snapshot from the leader lacked, and when.
    missing: RwLock<Option<(u64, Instant)>>,
    /// Set on a leader: the name of a voter without which no majority has space.
    full_voter: RwLock<Option<String>>,
    /// The thread that measures.
    watcher: OnceLock<Thread>,
}

/// A write that has found the disk full holds this until it ends.
#[derive(Debug)]
pub struct SpaceWait<'a>(&'a DiskBudget);

impl Drop for SpaceWait<'_> {
    fn drop(&mut self) {
        self.0.waiting_writes.fetch_sub(1, Ordering::Relaxed);
    }
}

impl DiskBudget {
    pub fn new(node: impl Into<String>, faults: Arc<Faults>) -> Self {
        Self { node: node.into(), faults, ..Self::default() }
    }

    /// Sets the thread to unpark for a new measurement.
    pub fn set_watcher(&self, watcher: Thread) {
        // A node has only one.
        let _ = self.watcher.set(watcher);
    }

    pub fn record(&self, measured: DiskUsage, thresholds: DiskThresholds) {
        self.reserved_bytes.store(0, Ordering::Relaxed);
        self.free_bytes.store(measured.free_bytes, Ordering::Relaxed);
        self.total_bytes.store(measured.total_bytes, Ordering::Relaxed);
        self.read_only_below.store(thresholds.read_only, Ordering::Relaxed);
        self.resume_at.store(thresholds.resume, Ordering::Relaxed);
        self.read_only.store(measured.read_only, Ordering::Release);
    }

    /// The last measurement.
    pub fn usage(&self) -> Option<DiskUsage> {
        let read_only = self.read_only.load(Ordering::Acquire);
        let total_bytes = Some(self.total_bytes.load(Ordering::Relaxed)).filter(|total| *total > 0)?;
        Some(DiskUsage { free_bytes: self.free_bytes.load(Ordering::Relaxed), total_bytes, read_only })
    }

    /// By the last measurement, the bytes that may still be used before writes are refused.
    pub fn room_bytes(&self) -> Option<u64> {
        let DiskUsage { free_bytes, read_only, .. } = self.usage()?;
        let room = free_bytes.saturating_sub(self.read_only_below.load(Ordering::Relaxed));
        Some(if read_only { 0 } else { room })
    }

    /// Whether the store would fit a second time.
    pub fn has_room_for_copy(&self) -> bool {
        self.room_bytes().is_none_or(|room| self.store().bytes < room)
    }

    /// A part of the room, for data that only waits to be removed. It shrinks to nearly nothing before writes are refused.
    pub fn share_of_room(&self, divisor: u64) -> u64 {
        self.room_bytes().map_or(u64::MAX, |room| SHARE_BYTES_MIN.max(room / divisor))
    }

    /// A part of the free space, for data that a node needs also while it refuses writes.
    pub fn share_of_free(&self, divisor: u64) -> u64 {
        match self.usage() {
            None => u64::MAX,
            Some(_) if self.missing_bytes().is_some() => SHARE_BYTES_MIN,
            Some(usage) => SHARE_BYTES_MIN.max(usage.free_bytes / divisor),
        }
    }

    /// Whether so little is free that the node must not store any value, even if its leader has no majority without it.
    pub fn is_exhausted(&self) -> bool {
        self.is_exhausted.load(Ordering::Relaxed)
    }

    pub fn set_exhausted(&self, is_exhausted: bool) {
        self.is_exhausted.store(is_exhausted, Ordering::Relaxed);
    }

    pub fn store(&self) -> StoreSpace {
        read(&self.store)
    }

    pub fn set_store(&self, space: StoreSpace) {
        write(&self.store, space);
    }

    /// What the end of all leases may write before it frees anything. A state that waits to be replaced ends no leases.
    pub fn lease_bytes(&self) -> u64 {
        self.missing_bytes().map_or(self.lease_bytes.load(Ordering::Relaxed), |_| 0)
    }

    pub fn set_lease_bytes(&self, bytes: u64) {
        if bytes / LEASE_STEP_BYTES > self.lease_bytes.swap(bytes, Ordering::Relaxed) / LEASE_STEP_BYTES {
            self.wake_watcher();
        }
    }

    /// The bytes that this node lacks to receive the snapshot that it needs.
    pub fn missing_bytes(&self) -> Option<u64> {
        let (bytes, since) = read(&self.missing)?;
        (since.elapsed() < MISSING_KEPT_MAX).then_some(bytes)
    }

    pub fn set_missing_bytes(&self, bytes: Option<u64>) {
        write(&self.missing, bytes.map(|bytes| (bytes, Instant::now())));
    }

    pub fn set_full_voter(&self, name: Option<String>) {
        write(&self.full_voter, name);
    }

    /// Whether this node refuses writes that set a value, for its own sake or for that of a majority.
    pub fn refuses_values(&self) -> bool {
        self.read_only.load(Ordering::Acquire) || read(&self.full_voter).is_some()
    }

    /// Refuses values until the result is dropped. The store notices free space up to five seconds late, so they could time out.
    pub fn begin_wait(&self) -> SpaceWait<'_> {
        self.waiting_writes.fetch_add(1, Ordering::Relaxed);
        SpaceWait(self)
    }

    /// Has the free space measured again at once.
    pub fn wake_watcher(&self) {
        if let Some(watcher) = self.watcher.get() {
            watcher.unpark();
        }
    }

    /// `free_bytes`, or 0 during the fault [`DiskFull`](crate::FaultKind::DiskFull).
    pub fn effective_free_bytes(&self, free_bytes: u64) -> u64 {
        match self.faults.disk_is_full() {
            true => 0,
            false => free_bytes,
        }
    }

    /// Reserves space for a client's command, whose payload has `bytes`. Returns why the command must be refused.
    ///
    /// Each delete counts as one key. Only the store knows how many a range has, so the caller reserves the space for those.
    pub fn reserve_command(&self, command: &Command, bytes: u64) -> Option<Shortage> {
        if command.grows() {
            return self.reserve(bytes);
        }
        // While the node accepts values, its reserve covers the deletes until the next measurement.
        if !self.read_only.load(Ordering::Acquire) {
            return None;
        }
        let deletes = command.delete_count() as u64;
        if deletes == 0 {
            return None;
        }
        let record_bytes = bytes + deletes * RECORD_OVERHEAD_BYTES;
        self.reserve_delete(record_bytes * DELETE_BYTES_PER_RECORD_BYTE, Instant::now())
    }

    /// Reserves space for a write that sets a value. Returns why the write must be refused.
    pub fn reserve(&self, bytes: u64) -> Option<Shortage> {
        let threshold = self.read_only_below.load(Ordering::Relaxed);
        if threshold == 0 {
            return None;
        }
        let free_bytes = self.free_bytes.load(Ordering::Relaxed);
        if self.faults.disk_is_full() {
            return Some(self.shortage(0));
        }
        if self.read_only.load(Ordering::Acquire) {
            return Some(self.shortage(free_bytes));
        }
        if self.waiting_writes.load(Ordering::Relaxed) > 0 {
            return Some(Shortage { node: self.node.clone(), free_bytes: 0, needed_bytes: 0 });
        }
        if let Some(node) = read(&self.full_voter) {
            return Some(Shortage { node, free_bytes: 0, needed_bytes: 0 });
        }
        let reserved = self.reserved_bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes);
        let left = free_bytes.saturating_sub(reserved.saturating_mul(DISK_BYTES_PER_BYTE));
        if left >= threshold {
            return None;
        }
        self.wake_watcher();
        (left < threshold / THRESHOLD_DIVISOR).then(|| self.shortage(left))
    }

    /// Reserves space for values that the leader has accepted already. They are taken for longer than those of clients.
    pub fn reserve_replicated(&self, bytes: u64) -> bool {
        let threshold = self.read_only_below.load(Ordering::Relaxed);
        let earlier = self.reserved_bytes.fetch_add(bytes, Ordering::Relaxed);
        let free_bytes = self.free_bytes.load(Ordering::Relaxed);
        let left = free_bytes.saturating_sub(earlier.saturating_mul(DISK_BYTES_PER_BYTE));
        if left < threshold {
            self.wake_watcher();
        }
        left >= threshold / THRESHOLD_DIVISOR || self.faults.disk_is_full()
    }

    /// Returns why deletes must be refused that take `bytes` before they free any.
    pub fn check_deletes(&self, bytes: u64) -> Option<Shortage> {
        let free_bytes = self.usage()?.free_bytes;
        let is_too_large = bytes > SHARE_BYTES_MIN.max(free_bytes / FREE_PER_DELETED);
        let needed_bytes = bytes.saturating_mul(FREE_PER_DELETED);
        is_too_large.then(|| Shortage { node: self.node.clone(), free_bytes, needed_bytes })
    }

    /// Reserves space for a delete, in addition to the recent ones. Returns why the delete must be refused.
    pub fn reserve_delete(&self, bytes: u64, now: Instant) -> Option<Shortage> {
        let mut deleting = self.deleting.write().unwrap_or_else(PoisonError::into_inner);
        let recent = deleting.filter(|(_, since)| now < *since + DELETES_COUNTED_FOR);
        let (earlier_bytes, since) = recent.unwrap_or((0, now));
        let shortage = self.check_deletes(earlier_bytes + bytes);
        if shortage.is_none() {
            *deleting = Some((earlier_bytes + bytes, since));
        }
        shortage
    }

    fn shortage(&self, free_bytes: u64) -> Shortage {
        let needed_bytes = self.resume_at.load(Ordering::Relaxed);
        Shortage { node: self.node.clone(), free_bytes, needed_bytes }
    }
}

fn read<T: Clone>(lock: &RwLock<T>) -> T {
    lock.read().unwrap_or_else(PoisonError::into_inner).clone()
}

fn write<T>(lock: &RwLock<T>, value: T) {
    *lock.write().unwrap_or_else(PoisonError::into_inner) = value;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::FaultKind;

    const THRESHOLDS: DiskThresholds = DiskThresholds { read_only: 80, resume: 100 };

    fn measured(free_bytes: u64, read_only: bool) -> DiskUsage {
        DiskUsage { free_bytes, total_bytes: 1_000, read_only }
    }

    #[test]
    fn writes_are_refused_by_measurement_or_fault() {
        let faults = Arc::new(Faults::default());
        let disk_budget = DiskBudget::new("node0", faults.clone());
        let inject = || faults.inject(FaultKind::DiskFull, Duration::from_secs(60));
        let fault = inject();
        assert_eq!((disk_budget.reserve(1), disk_budget.usage()), (None, None), "not measured yet");
        faults.clear(fault);

        disk_budget.record(measured(40, true), THRESHOLDS);
        let shortage = disk_budget.reserve(1).expect("read-only");
        assert_eq!((shortage.free_bytes, shortage.needed_bytes), (40, 100));
        assert_eq!(
            shortage.to_string(),
            "the disk of node0 is nearly full: 40 bytes are free, 100 are needed for writes"
        );
        disk_budget.record(measured(400, false), THRESHOLDS);
        assert_eq!(disk_budget.reserve(1), None);
        assert_eq!(disk_budget.effective_free_bytes(400), 400);

        let fault = inject();
        assert_eq!(disk_budget.reserve(1).expect("by fault").free_bytes, 0);
        assert_eq!(disk_budget.effective_free_bytes(400), 0);
        disk_budget.record(measured(400, false), DiskThresholds { read_only: 0, resume: 0 });
        assert_eq!(disk_budget.reserve(u64::MAX), None, "switched off");
        faults.clear(fault);
    }

    #[test]
    fn deletes_in_a_row_leave_half_of_the_free_space() {
        const MIB: u64 = 1 << 20;
        let disk_budget = DiskBudget::default();
        let start = Instant::now();
        disk_budget.record(measured(20 * MIB, true), THRESHOLDS);
        let accepts = |mib, now| disk_budget.reserve_delete(mib * MIB, now).is_none();
        assert_eq!([11, 6, 6, 4, 1].map(|mib| accepts(mib, start)), [false, true, false, true, false]);

        disk_budget.record(measured(0, true), THRESHOLDS);
        let later = start + DELETES_COUNTED_FOR;
        assert_eq!([3, 2, 1].map(|mib| accepts(mib, later)), [false, true, false]);
    }

    #[test]
    fn deletes_by_name_are_limited_only_on_a_full_disk() {
        let disk_budget = DiskBudget::default();
        let delete = Command::Delete { key: crate::key::Key::new("k".to_owned()).expect("a key") };
        let accepts = |command| disk_budget.reserve_command(command, SHARE_BYTES_MIN / 8).is_none();
        assert_eq!([&delete; 3].map(accepts), [true; 3]);

        disk_budget.record(measured(0, true), THRESHOLDS);
        assert_eq!([&delete; 3].map(accepts), [true, true, false]);
        assert_eq!(disk_budget.reserve_command(&Command::Compact { revision: 1 }, SHARE_BYTES_MIN), None);
    }

    /// A burst triggers a measurement at the threshold, and is refused before the disk is full.
    #[test]
    fn a_burst_is_limited() {
        let disk_budget = Arc::new(DiskBudget::new("node0", Arc::default()));
        disk_budget.record(measured(400, false), THRESHOLDS);
        assert_eq!((disk_budget.reserve(100), disk_budget.reserve(6)), (None, None));
        let parked = disk_budget.clone();
        let watcher = std::thread::spawn(move || {
            parked.set_watcher(std::thread::current());
            let begin = Instant::now();
            std::thread::park_timeout(Duration::from_secs(60));
            begin.elapsed()
        });
        while disk_budget.watcher.get().is_none() {
            std::thread::yield_now();
        }
        assert_eq!(disk_budget.reserve(1), None, "79 left, at least 40 needed");
        assert!(watcher.join().expect("unparked") < Duration::from_secs(60));
        assert_eq!(disk_budget.reserve(14).map(|shortage| shortage.free_bytes), Some(37));
        disk_budget.record(measured(300, false), THRESHOLDS);
        assert_eq!(disk_budget.reserve(14), None, "measured again");
    }
}
