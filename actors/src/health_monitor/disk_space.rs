//! Measures the free space of the data directory's filesystem, and refuses data while it is low.
//!
//! Below the first threshold writes that set a value are refused (see [`DiskBudget`]). Below a second one the ballast
//! file is released, so that deletes, the end of leases, compaction, elections and membership changes can still write. Both states
//! end by themselves. Runs on its own thread, because measuring can wait for the disk. Invariant: the space of the ballast is never
//! used for new values.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::thread::{park_timeout, sleep, JoinHandle};
use std::time::Duration;

use vaultdb_kv::units::show_size;
use vaultdb_kv::{DiskBudget, DiskThresholds, DiskUsage};
use vaultdb_storage::{Ballast, DiskSpace};

use super::ballast::{Limits, Shares};
use crate::node_state::NodeState;
use crate::options::SpaceOptions;
use crate::runtime::component::{ComponentId, HealthState};
use crate::status::EventKind;

/// The reserve is at most this part of the filesystem, so that a small one can be used at all.
const TOTAL_PER_RESERVE: u64 = 20;
/// A state ends when this part of the reserve, or of the critical threshold, is free in addition.
const THRESHOLD_PER_HYSTERESIS: u64 = 4;
/// The critical threshold is this part of the reserve.
const RESERVE_PER_CRITICAL: u64 = 4;
/// Opening the store writes a few small files. With less free space, a start releases half of the ballast that is left.
const START_BYTES: u64 = 1 << 20;

/// Shortest time between two measurements, however much is written.
const PAUSE_MIN: Duration = Duration::from_millis(5);
/// While the store could not be rewritten in the room that is left, measurements come this many times as often.
const HURRY_FACTOR: u32 = 5;

fn reserve_bytes(options: &SpaceOptions, total_bytes: u64) -> u64 {
    options.free_bytes_min.min(total_bytes / TOTAL_PER_RESERVE)
}

/// Estimates generously what must be free on a disk of this size, beside a new store, for the node to accept values.
pub fn spare_disk_bytes(options: &SpaceOptions, total_bytes: u64) -> u64 {
    let reserve = reserve_bytes(options, total_bytes);
    // The first compactions take about as much as the reserve.
    2 * reserve + Limits::new(options.ballast_bytes, reserve, total_bytes).without_leases()
}

trait Disk: Send + 'static {
    fn space(&self) -> io::Result<DiskSpace>;
    /// 0 if there is none.
    fn ballast_bytes(&self) -> io::Result<u64>;
    /// 0 deletes it.
    fn resize_ballast(&self, bytes: u64) -> io::Result<()>;
}

struct DataDir {
    path: PathBuf,
    ballast: Ballast,
}

impl Disk for DataDir {
    fn space(&self) -> io::Result<DiskSpace> {
        DiskSpace::of(&self.path)
    }

    fn ballast_bytes(&self) -> io::Result<u64> {
        self.ballast.bytes()
    }

    fn resize_ballast(&self, bytes: u64) -> io::Result<()> {
        match bytes {
            0 => self.ballast.remove(),
            _ => self.ballast.make(bytes),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Normal,
    /// Writes that set a value are refused.
    ReadOnly,
    /// In addition, the ballast is released.
    Critical,
}

/// In bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Thresholds {
    /// The first two apply to what would be free with the whole ballast.
    read_only: u64,
    resume: u64,
    /// Applies to what is free.
    critical: u64,
    ballast: Shares,
}

impl Thresholds {
    /// The ballast has `file_bytes` now. `last` is what the last measurement wanted it to hold.
    fn new(
        options: &SpaceOptions,
        total_bytes: u64,
        budget: &DiskBudget,
        file_bytes: u64,
        last: Shares,
    ) -> Self {
        let reserve = reserve_bytes(options, total_bytes);
        if reserve == 0 {
            return Self { read_only: 0, resume: 0, critical: 0, ballast: Shares::default() };
        }
        let store = budget.store();
        let read_only = reserve + store.headroom_bytes;
        let limits = Limits::new(options.ballast_bytes, reserve, total_bytes);
        let ballast = match store.bytes {
            0 => Shares::without_store(limits, file_bytes),
            _ => last.adjusted(limits, file_bytes, store, budget.lease_bytes()),
        };
        Self {
            read_only,
            resume: read_only + reserve / THRESHOLD_PER_HYSTERESIS,
            critical: reserve / RESERVE_PER_CRITICAL,
            ballast,
        }
    }

    /// `released` bytes of `free` belong to the ballast.
    fn level(&self, current: Level, free: u64, released: u64) -> Level {
        let (read_only, critical) = match current {
            Level::Normal => (self.read_only, self.critical),
            Level::ReadOnly => (self.resume, self.critical),
            Level::Critical => (self.resume, self.critical + self.critical / THRESHOLD_PER_HYSTERESIS),
        };
        if free < critical {
            Level::Critical
        } else if free.saturating_sub(released) < read_only {
            Level::ReadOnly
        } else {
            Level::Normal
        }
    }

    /// The wanted size of the ballast, which has `current` bytes.
    fn ballast_at(&self, level: Level, current: u64) -> u64 {
        match level {
            Level::Normal => self.ballast.total(),
            Level::ReadOnly => current.min(self.ballast.total()),
            Level::Critical => current.min(self.ballast.kept()),
        }
    }
}

/// What changed with a measurement.
#[derive(Debug, PartialEq, Eq)]
struct Change {
    state: HealthState,
    events: Vec<(EventKind, String)>,
}

impl Change {
    fn degraded(reason: String) -> Self {
        Self { events: vec![(EventKind::Degraded, reason.clone())], state: HealthState::degraded(reason) }
    }

    fn of_snapshot(missing_mib: u64) -> Self {
        let reason = format!(
            "this node cannot catch up: {missing_mib} MiB are missing for a snapshot; free that much, or enlarge the disk"
        );
        Self { events: vec![(EventKind::Failed, reason.clone())], state: HealthState::failed(reason) }
    }

    fn of_quota(quota_bytes: u64) -> Self {
        let quota = show_size(quota_bytes);
        let reason =
            format!("the store exceeds its quota of {quota}: delete keys and compact, or raise the quota");
        Self { state: HealthState::degraded(&reason), events: vec![(EventKind::ReadOnly, reason)] }
    }

    fn of_level(old: Level, new: Level, resume_bytes: u64, usage: &DiskUsage) -> Self {
        let free = format!("{} of {} are free", show_size(usage.free_bytes), show_size(usage.total_bytes));
        let resume = show_size(resume_bytes);
        let refused = format!("writes that set a value are refused until {resume} are free");
        let read_only = (EventKind::ReadOnly, format!("{free}: {refused}"));
        match new {
            Level::Normal => {
                let events = vec![(EventKind::Recovered, format!("{free}: all writes are accepted"))];
                Self { state: HealthState::healthy(), events }
            }
            Level::ReadOnly if old == Level::Normal => {
                Self { state: HealthState::degraded(&read_only.1), events: vec![read_only] }
            }
            Level::ReadOnly => Self::degraded(read_only.1),
            Level::Critical => {
                let reason = format!("only {free}: the ballast is released, and {refused}");
                let mut events = vec![(EventKind::Failed, reason.clone())];
                if old == Level::Normal {
                    events.insert(0, read_only);
                }
                Self { state: HealthState::failed(reason), events }
            }
        }
    }
}

struct Watch<D> {
    disk: D,
    options: SpaceOptions,
    disk_budget: Arc<DiskBudget>,
    level: Level,
    /// What the ballast should hold, by the last measurement. Shares that were only guessed from the file are not kept.
    shares: Shares,
    is_unreadable: bool,
    /// The ballast could not be changed, which is logged once and not tried again until the level changes.
    ballast_failed: bool,
    /// What a snapshot lacked at the last report, in MiB.
    missing_mib: Option<u64>,
    /// The quota, while the store is larger.
    exceeded: Option<u64>,
}

impl<D: Disk> Watch<D> {
    fn new(disk: D, options: SpaceOptions, disk_budget: Arc<DiskBudget>) -> Self {
        Self {
            disk,
            options,
            disk_budget,
            level: Level::Normal,
            shares: Shares::default(),
            is_unreadable: false,
            ballast_failed: false,
            missing_mib: None,
            exceeded: None,
        }
    }

    fn thresholds(&self, space: DiskSpace, ballast: u64) -> Thresholds {
        Thresholds::new(&self.options, space.total_bytes, &self.disk_budget, ballast, self.shares)
    }

    /// Releases what the last run has kept for this start, if the disk is full. The store must not be open yet.
    fn make_room_to_start(&self) -> io::Result<()> {
        let space = self.disk.space()?;
        let ballast = self.disk.ballast_bytes()?;
        let thresholds = self.thresholds(space, ballast);
        if space.free_bytes < thresholds.critical {
            self.disk.resize_ballast(thresholds.ballast_at(Level::Critical, ballast))?;
        }
        match self.disk.space()?.free_bytes {
            ..START_BYTES => self.disk.resize_ballast(self.disk.ballast_bytes()? / 2),
            _ => Ok(()),
        }
    }

    fn measure(&mut self) -> Option<Change> {
        let (space, ballast) =
            match self.disk.space().and_then(|space| Ok((space, self.disk.ballast_bytes()?))) {
                Ok(measured) => measured,
                Err(error) => {
                    // The last level stays in force.
                    let is_known = std::mem::replace(&mut self.is_unreadable, true);
                    let reason = format!("cannot measure the free space of the data directory: {error}");
                    return (!is_known).then(|| Change::degraded(reason));
                }
            };
        let is_store_open = self.disk_budget.store().bytes > 0;
        let thresholds = self.thresholds(space, ballast);
        self.shares = if is_store_open { thresholds.ballast } else { Shares::default() };
        let free_bytes = self.disk_budget.effective_free_bytes(space.free_bytes);
        let old = self.level;
        let released = thresholds.ballast.total().saturating_sub(ballast);
        self.level = thresholds.level(old, free_bytes, released);
        let exceeded = self.options.quota_bytes.filter(|quota| self.disk_budget.store().bytes > *quota);
        let has_quota_changed = std::mem::replace(&mut self.exceeded, exceeded) != exceeded;
        let read_only = self.level >= Level::ReadOnly || exceeded.is_some();
        let usage = DiskUsage { free_bytes, total_bytes: space.total_bytes, read_only };
        let limits = DiskThresholds {
            read_only: thresholds.read_only + released,
            resume: thresholds.resume + released,
        };
        self.disk_budget.record(usage, limits);
        self.disk_budget.set_exhausted(space.free_bytes < thresholds.critical);
        self.ballast_failed &= self.level == old;
        self.update_ballast(ballast, thresholds.ballast_at(self.level, ballast));

        let was_unreadable = std::mem::take(&mut self.is_unreadable);
        let missing_mib = self.disk_budget.missing_bytes().map(|bytes| bytes.div_ceil(1 << 20));
        let has_missing_changed = std::mem::replace(&mut self.missing_mib, missing_mib) != missing_mib;
        match missing_mib {
            Some(mib) => has_missing_changed.then(|| Change::of_snapshot(mib)),
            None if self.level == old && !was_unreadable && !has_missing_changed && !has_quota_changed => {
                None
            }
            None if self.level == Level::Normal && exceeded.is_some() => exceeded.map(Change::of_quota),
            None => Some(Change::of_level(old, self.level, limits.resume, &usage)),
        }
    }

    fn update_ballast(&mut self, current: u64, wanted: u64) {
        if wanted == current || (wanted > current && self.ballast_failed) {
            return;
        }
        match self.disk.resize_ballast(wanted) {
            Ok(()) => log::info!("disk: the ballast file has {} now", show_size(wanted)),
            Err(error) if !self.ballast_failed => {
                log::warn!("disk: cannot change the ballast file: {error}");
                self.ballast_failed = true;
            }
            Err(_) => {}
        }
    }
}

/// The thread that measures. Dropping this stops it.
pub(crate) struct DiskSpaceWatch {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl DiskSpaceWatch {
    /// Measures once before it returns, so that there is space before anything else is opened, then on a thread. `None`
    /// if the node has no disk, or the thread could not be started.
    pub fn start(state: &Arc<NodeState>) -> Option<Self> {
        let options = state.options.space.clone()?;
        let interval = options.interval;
        let disk = DataDir { path: options.data_dir.clone(), ballast: Ballast::of(&options.data_dir) };
        let mut watch = Watch::new(disk, options, state.options.disk_budget.clone());
        if let Err(error) = watch.make_room_to_start() {
            log::warn!("disk: cannot release a part of the ballast file: {error}");
        }
        report(state, watch.measure());
        let stop = Arc::new(AtomicBool::new(false));
        let own_state = state.clone();
        let stopped = stop.clone();
        let run = move || loop {
            // A burst of writes ends the wait early.
            park_timeout(if watch.disk_budget.has_room_for_copy() {
                interval
            } else {
                interval / HURRY_FACTOR
            });
            if stopped.load(Ordering::Acquire) {
                return;
            }
            report(&own_state, watch.measure());
            sleep(PAUSE_MIN);
        };
        match std::thread::Builder::new().name("disk-space".into()).spawn(run) {
            Ok(thread) => {
                state.options.disk_budget.set_watcher(thread.thread().clone());
                Some(Self { stop, thread })
            }
            Err(error) => {
                let reason =
                    format!("free space is not measured, because no thread could be started: {error}");
                report(state, Some(Change::degraded(reason)));
                None
            }
        }
    }
}

impl Drop for DiskSpaceWatch {
    fn drop(&mut self) {
        // The thread is not joined: it may wait for a disk that hangs.
        self.stop.store(true, Ordering::Release);
        self.thread.thread().unpark();
    }
}

fn report(node_state: &NodeState, change: Option<Change>) {
    let Some(Change { state, events }) = change else { return };
    node_state.passive(ComponentId::Disk).set_health(state);
    for (event, detail) in events {
        node_state.events.push(ComponentId::Disk, event, detail);
    }
}

#[cfg(test)]
mod tests;
