//! Collects the measurements of one node's disk, and hands the latest [`DiskPlan`] to all parts of the node.
//!
//! One thread measures the volume regularly. Whoever suspects that the plan is outdated wakes that thread.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::Thread;
use std::time::{Duration, Instant};

use super::plan::{plan, write_cost, DiskPlan, DiskSettings, DiskState, Measurements, StoreSpace, Volume};
use super::shortage::Shortage;
use crate::faults::Faults;
use crate::Revision;

/// The history outlasts a shortage of this length, unless the node's own writes have caused it.
const ROOM_REMEMBERED_FOR: Duration = Duration::from_secs(60);
/// In this time without new entries, a node purges its log and compacts what it has flushed.
const REST: Duration = Duration::from_secs(1);
/// The disk is measured at once each time that the need of the leases passes a multiple of this.
const LEASE_STEP_BYTES: u64 = 1 << 20;
/// A leader repeats its offer of a snapshot within this time, for as long as the snapshot is needed.
const SNAPSHOT_OFFER_INTERVAL_MAX: Duration = Duration::from_secs(20);

/// The disk of one node. It is unlimited until the first measurement.
#[derive(Debug, Default)]
pub struct DiskBudget {
    node: String,
    faults: Arc<Faults>,
    state: Mutex<State>,
    /// This is outside the lock, because each write that changes a lease sets it.
    lease_bytes: AtomicU64,
    /// The thread that measures.
    watcher: OnceLock<Thread>,
}

#[derive(Debug, Default)]
struct State {
    plan: Option<DiskPlan>,
    /// The number of plans so far.
    generation: u64,
    store: StoreSpace,
    waiting_writes: u64,
    /// What the last snapshot from the leader lacked, and when.
    snapshot_missing: Option<(u64, Instant)>,
    /// The cost of all entries that this process has admitted to its log.
    admitted_bytes: u64,
    /// The part of `admitted_bytes` that came after the last measurement.
    unmeasured_bytes: u64,
    /// The cost of all [`Booking`]s.
    booked_bytes: u64,
    /// The cost of the entries that were booked without a gap of [`REST`] between them, and the time of the last one.
    burst: Option<(u64, Instant)>,
    stored_index: Option<u64>,
    recent_room: RecentRoom,
    discarded_history: Option<Revision>,
}

/// A write that has found the disk full holds this guard. The node is paused for as long as it does.
#[derive(Debug)]
pub struct SpaceWait<'a>(&'a DiskBudget);

impl Drop for SpaceWait<'_> {
    fn drop(&mut self) {
        self.0.state().waiting_writes -= 1;
        self.0.wake_watcher();
    }
}

/// The space for entries that are on their way to a follower's log. No measurement shows them before they are there.
#[derive(Debug)]
pub struct Booking {
    budget: Arc<DiskBudget>,
    cost_bytes: u64,
}

impl Drop for Booking {
    fn drop(&mut self) {
        let mut state = self.budget.state();
        state.booked_bytes -= self.cost_bytes;
        self.budget.count_admitted(&mut state, self.cost_bytes);
    }
}

impl DiskBudget {
    pub fn new(node: impl Into<String>, faults: Arc<Faults>) -> Self {
        Self { node: node.into(), faults, ..Self::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes a new plan from a measurement of the volume, and returns it. The caller resizes the ballast.
    pub fn measure(&self, settings: &DiskSettings, mut volume: Volume) -> DiskPlan {
        if self.faults.disk_is_full() && settings.free_bytes_min > 0 {
            volume.free_bytes = 0;
        }
        let now = Instant::now();
        let snapshot_missing_bytes = self.snapshot_missing();
        let state = &mut *self.state();
        let mut measured = Measurements {
            volume,
            store: state.store,
            lease_bytes: self.lease_bytes.load(Ordering::Relaxed),
            has_waiting_write: state.waiting_writes > 0,
            snapshot_missing_bytes,
            recent_room_bytes: state.recent_room.most(now, state.admitted_bytes),
            state: state.plan.map_or(DiskState::Open, |plan| plan.state),
        };
        // A node that starts on a full disk cannot know since when it is full. So its minute begins now.
        if state.plan.is_none() && !plan(settings, &measured).is_open() {
            measured.recent_room_bytes = volume.total_bytes;
            state.recent_room.note(now, volume.total_bytes, state.admitted_bytes);
        }

        let plan = plan(settings, &measured);
        state.recent_room.note(now, plan.room_bytes, state.admitted_bytes);
        state.plan = Some(plan);
        state.generation += 1;
        state.unmeasured_bytes = 0;
        state.stored_index = state.store.applied_index;
        plan
    }

    pub fn plan(&self) -> DiskPlan {
        self.measured().unwrap_or(DiskPlan::UNLIMITED)
    }

    /// Returns the plan, unless the node has no disk or has not measured it yet.
    pub fn measured(&self) -> Option<DiskPlan> {
        self.state().plan
    }

    /// Returns a number that rises with each measurement.
    pub fn generation(&self) -> u64 {
        self.state().generation
    }

    /// Sets the thread to unpark for a new measurement.
    pub fn set_watcher(&self, watcher: Thread) {
        // A node has only one watcher, so a later call has no effect.
        let _ = self.watcher.set(watcher);
    }

    /// Asks for a new measurement at once. Returns `false` if no thread measures the disk.
    pub fn wake_watcher(&self) -> bool {
        let Some(watcher) = self.watcher.get() else { return false };
        watcher.unpark();
        true
    }

    /// Returns why this node takes no write from its clients.
    pub fn pause(&self) -> Option<Shortage> {
        let plan = self.measured().filter(|plan| plan.state == DiskState::Paused)?;
        Some(Shortage::new(self.node.clone(), plan.free_bytes, plan.open_at_bytes))
    }

    /// Returns the last log index that the store had when it reported its space for the present plan.
    pub fn stored_index(&self) -> Option<u64> {
        self.state().stored_index
    }

    /// Books the space for entries of this size on a follower, whatever they contain. Returns `None` if it is missing.
    ///
    /// `unstored_bytes` is the size of the committed entries in the log after [`Self::stored_index`].
    pub fn book_entries(
        self: &Arc<Self>,
        bytes: u64,
        unstored_bytes: u64,
        now: Instant,
        may_be_freeing: impl FnOnce() -> bool,
    ) -> Option<Booking> {
        let cost_bytes = write_cost(bytes);
        let state = self.state();
        let DiskPlan { entry_bytes, entry_bytes_while_freeing, .. } =
            state.plan.unwrap_or(DiskPlan::UNLIMITED);
        // Of an entry that the store does not have yet, a measurement sees only the copy in the log.
        let due_bytes =
            state.booked_bytes + state.unmeasured_bytes + write_cost(unstored_bytes) - unstored_bytes;
        let burst_bytes = state.burst.filter(|(_, last)| now < *last + REST).map_or(0, |(bytes, _)| bytes);
        drop(state);

        if due_bytes + cost_bytes > entry_bytes_while_freeing {
            // These entries reach into the headroom, which the compactions after a burst or a delete need first.
            // Both amounts include the latest entries, so their sum would count those twice.
            let unsettled_bytes = due_bytes.max(burst_bytes);
            let fits = unsettled_bytes + cost_bytes <= entry_bytes;
            // An append cannot be split, and may contain a delete. So a follower at rest takes one that is too large, and may then pause.
            let is_at_rest = unsettled_bytes == 0 && entry_bytes > 0;
            if !(fits || is_at_rest) || may_be_freeing() {
                return None;
            }
        }
        let mut state = self.state();
        state.booked_bytes += cost_bytes;
        state.burst = Some((burst_bytes + cost_bytes, now));
        Some(Booking { budget: self.clone(), cost_bytes })
    }

    /// Counts the cost of new entries, so that a burst cannot fill the disk between two measurements.
    pub fn note_admitted(&self, cost_bytes: u64) {
        self.count_admitted(&mut self.state(), cost_bytes);
    }

    fn count_admitted(&self, state: &mut State, cost_bytes: u64) {
        state.admitted_bytes += cost_bytes;
        state.unmeasured_bytes += cost_bytes;
        let has_used_half = state
            .plan
            .as_ref()
            .is_some_and(|plan| state.unmeasured_bytes > plan.entry_bytes_while_freeing / 2);
        if has_used_half {
            self.wake_watcher();
        }
    }

    pub fn begin_wait(&self) -> SpaceWait<'_> {
        self.state().waiting_writes += 1;
        self.wake_watcher();
        SpaceWait(self)
    }

    /// Returns whether a write has found the disk full, and waits for space.
    pub fn has_waiting_write(&self) -> bool {
        self.state().waiting_writes > 0
    }

    pub fn store(&self) -> StoreSpace {
        self.state().store
    }

    pub fn set_store(&self, space: StoreSpace) {
        self.state().store = space;
    }

    pub fn set_lease_bytes(&self, bytes: u64) {
        let before = self.lease_bytes.swap(bytes, Ordering::Relaxed);
        if bytes / LEASE_STEP_BYTES > before / LEASE_STEP_BYTES {
            self.wake_watcher();
        }
    }

    /// Returns what the node has lacked for the snapshot that the leader offers, or 0.
    pub fn snapshot_missing(&self) -> u64 {
        let missing = self.state().snapshot_missing;
        missing.filter(|(_, at)| at.elapsed() < SNAPSHOT_OFFER_INTERVAL_MAX).map_or(0, |(bytes, _)| bytes)
    }

    pub fn set_snapshot_missing(&self, bytes: u64) {
        self.state().snapshot_missing = Some((bytes, Instant::now()));
        self.wake_watcher();
    }

    /// Notes that this node, as the leader, has discarded the history before a revision for lack of space.
    pub fn note_discarded_history(&self, revision: Revision) {
        self.state().discarded_history = Some(revision);
    }

    /// Returns the last revision of [`Self::note_discarded_history`] once.
    pub fn take_discarded_history(&self) -> Option<Revision> {
        self.state().discarded_history.take()
    }
}

/// The most room of the last minute, less what was logged since then. So only a loss that the node has not caused is bridged.
#[derive(Debug, Default)]
struct RecentRoom {
    /// Each level is a room plus all that was logged before it. The levels fall, so there is at most one for each measurement of a minute.
    levels: VecDeque<(Instant, u64)>,
}

impl RecentRoom {
    fn note(&mut self, now: Instant, room_bytes: u64, admitted_bytes: u64) {
        let level = room_bytes.saturating_add(admitted_bytes);
        while self.levels.back().is_some_and(|(_, earlier)| *earlier <= level) {
            self.levels.pop_back();
        }
        self.levels.push_back((now, level));
    }

    fn most(&mut self, now: Instant, admitted_bytes: u64) -> u64 {
        while self.levels.front().is_some_and(|(at, _)| now >= *at + ROOM_REMEMBERED_FOR) {
            self.levels.pop_front();
        }
        self.levels.front().map_or(0, |(_, level)| level.saturating_sub(admitted_bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SHARE_BYTES_MIN;
    use crate::faults::FaultKind;

    const MIB: u64 = 1 << 20;
    /// The floor is 25 MiB.
    const SETTINGS: DiskSettings =
        DiskSettings { free_bytes_min: 100 * MIB, ballast_bytes: 0, quota_bytes: None };

    fn measure(budget: &DiskBudget, free_mib: u64) -> DiskPlan {
        let volume = Volume { total_bytes: 2_000 * MIB, free_bytes: free_mib * MIB, ..Volume::default() };
        budget.measure(&SETTINGS, volume)
    }

    /// Books the entries of a follower that has rested since its last ones.
    fn book(budget: &Arc<DiskBudget>, bytes: u64, unstored_bytes: u64, is_freeing: bool) -> Option<Booking> {
        budget.state().burst = None;
        budget.book_entries(bytes, unstored_bytes, Instant::now(), || is_freeing)
    }

    #[test]
    fn a_follower_stops_before_a_burst_or_a_backlog_reaches_the_floor() {
        let budget = Arc::default();
        let takes = |bytes, unstored_bytes| book(&budget, bytes, unstored_bytes, false).is_some();
        assert!(takes(1, 1 << 40), "the disk is not measured yet");
        measure(&budget, 55);
        assert!(!takes(1, 15 * MIB) && takes(1, 14 * MIB));
        assert!(takes(9 * MIB, 0));
        assert!(!takes(MIB, 0), "the last entries are not measured yet");
        measure(&budget, 45);
        assert!(takes(MIB, 0));
        measure(&budget, 24);
        assert!(!takes(1, 0));
    }

    #[test]
    fn entries_count_until_they_are_in_the_log_and_measured() {
        let budget = Arc::default();
        let takes = |bytes| book(&budget, bytes, 0, false).is_some();
        measure(&budget, 55);
        let arriving = book(&budget, 9 * MIB, 0, false).expect("they fit");
        measure(&budget, 55);
        assert!(!takes(2 * MIB));
        drop(arriving);
        assert!(!takes(2 * MIB));
        measure(&budget, 46);
        assert!(takes(2 * MIB));
    }

    #[test]
    fn after_a_burst_a_follower_rests_before_it_uses_its_headroom() {
        let budget = Arc::<DiskBudget>::default();
        let start = Instant::now();
        let takes = |bytes, now| budget.book_entries(bytes, 0, now, || false).is_some();
        budget.set_store(StoreSpace { headroom_bytes: 30 * MIB, ..StoreSpace::default() });
        measure(&budget, 100);
        assert!(takes(15 * MIB, start));
        measure(&budget, 55);
        assert!(!takes(1, start + REST / 2));
        assert!(takes(20 * MIB, start + REST), "at rest, it takes even an append that is too large");
    }

    #[test]
    fn a_node_that_is_freeing_space_keeps_its_headroom() {
        let budget = Arc::<DiskBudget>::default();
        let takes = |bytes, is_freeing| book(&budget, bytes, 0, is_freeing).is_some();
        budget.set_store(StoreSpace { headroom_bytes: 30 * MIB, ..StoreSpace::default() });
        measure(&budget, 56);
        assert!(!takes(MIB, true) && takes(1, true));
        measure(&budget, 55);
        assert!(!takes(1, true) && takes(1, false));
    }

    #[test]
    fn a_waiting_write_or_an_injected_fault_pauses_the_node_for_as_long_as_it_lasts() {
        let faults = Arc::new(Faults::default());
        let budget = DiskBudget::new("node0", faults.clone());
        let pause = || {
            measure(&budget, 1_000);
            budget.pause().map(|shortage| shortage.to_string())
        };
        let wait = budget.begin_wait();
        assert_eq!(pause().as_deref(), Some("the disk of node0 is nearly full"));
        drop(wait);
        assert_eq!(pause(), None);

        let fault = faults.inject(FaultKind::DiskFull, Duration::from_secs(60));
        let expected = "the disk of node0 is nearly full: 0 bytes are free, 131072000 are needed for writes";
        assert_eq!(pause().as_deref(), Some(expected));
        faults.clear(fault);
        assert_eq!(pause(), None);
    }

    #[test]
    fn lost_room_is_remembered_for_a_minute_unless_own_writes_took_it() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut recent = RecentRoom::default();
        recent.note(at(0), 900, 0);
        recent.note(at(58), 899, 0);
        recent.note(at(59), 0, 0);
        assert_eq!(recent.most(at(59), 0), 900);
        assert_eq!(recent.most(at(117), 0), 899);
        assert_eq!(recent.most(at(117), 800), 99);
        assert_eq!(recent.most(at(118), 0), 0);
    }

    #[test]
    fn a_restart_during_a_shortage_keeps_the_history() {
        let budget = DiskBudget::default();
        assert_eq!([50, 50].map(|free_mib| measure(&budget, free_mib).history_bytes), [1_000 * MIB; 2]);
        budget.note_admitted(2_000 * MIB);
        assert_eq!(measure(&budget, 50).history_bytes, SHARE_BYTES_MIN);
    }
}
