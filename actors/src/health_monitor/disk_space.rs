//! Measures the free space of the data directory's filesystem, and refuses data while it is low.
//!
//! Below the first threshold writes that set a value are refused (see [`DiskBudget`]). Below a second one the ballast
//! file is deleted, so that deletes, compaction, elections and membership changes can still write. Both states end by
//! themselves. Runs on its own thread, because measuring can wait for the disk. Invariant: neither creating nor
//! deleting the ballast crosses the first threshold.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::thread::{park_timeout, sleep, JoinHandle};
use std::time::Duration;

use vaultdb_kv::units::show_size;
use vaultdb_kv::{DiskBudget, DiskThresholds, DiskUsage};
use vaultdb_storage::{Ballast, DiskSpace};

use crate::node_state::NodeState;
use crate::options::SpaceOptions;
use crate::runtime::component::{ComponentId, HealthState};
use crate::status::EventKind;

/// The read-only threshold is at most this part of the filesystem, so that a small one can be used at all.
const TOTAL_PER_READ_ONLY: u64 = 20;
/// A state ends when this part of its threshold is free in addition.
const THRESHOLD_PER_HYSTERESIS: u64 = 4;
/// The critical threshold is this part of the read-only one.
const READ_ONLY_PER_CRITICAL: u64 = 4;
/// The ballast is at most this part of the read-only threshold, so that deleting it does not end that state.
const READ_ONLY_PER_BALLAST: u64 = 2;
/// The ballast is created if so many read-only thresholds remain free.
const READ_ONLY_BESIDE_BALLAST: u64 = 2;

/// Shortest time between two measurements, however much is written.
const PAUSE_MIN: Duration = Duration::from_millis(5);

trait Disk: Send + 'static {
    fn space(&self) -> io::Result<DiskSpace>;
    /// 0 if there is none.
    fn ballast_bytes(&self) -> io::Result<u64>;
    fn create_ballast(&self, bytes: u64) -> io::Result<()>;
    fn delete_ballast(&self) -> io::Result<()>;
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

    fn create_ballast(&self, bytes: u64) -> io::Result<()> {
        self.ballast.make(bytes)
    }

    fn delete_ballast(&self) -> io::Result<()> {
        self.ballast.remove()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Normal,
    /// Writes that set a value are refused.
    ReadOnly,
    /// In addition, the ballast is deleted.
    Critical,
}

/// In free bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Thresholds {
    read_only: u64,
    critical: u64,
    ballast: u64,
}

/// Free bytes at which a state ends that began below `threshold`.
fn end_of(threshold: u64) -> u64 {
    threshold.saturating_add(threshold / THRESHOLD_PER_HYSTERESIS)
}

impl Thresholds {
    fn new(options: &SpaceOptions, total_bytes: u64) -> Self {
        let read_only = options.free_bytes_min.min(total_bytes / TOTAL_PER_READ_ONLY);
        Self {
            read_only,
            critical: read_only / READ_ONLY_PER_CRITICAL,
            ballast: options.ballast_bytes.min(read_only / READ_ONLY_PER_BALLAST),
        }
    }

    fn level(&self, current: Level, free: u64) -> Level {
        let is_in = |level: Level, threshold: u64| {
            free < if current >= level { end_of(threshold) } else { threshold }
        };
        if is_in(Level::Critical, self.critical) {
            Level::Critical
        } else if is_in(Level::ReadOnly, self.read_only) {
            Level::ReadOnly
        } else {
            Level::Normal
        }
    }

    /// The wanted size of the ballast, which has `current` bytes.
    fn ballast_at(&self, level: Level, free: u64, current: u64) -> u64 {
        let ample = self.read_only.saturating_mul(READ_ONLY_BESIDE_BALLAST).saturating_add(self.ballast);
        match level {
            Level::Critical => 0,
            Level::Normal if free.saturating_add(current) >= ample => self.ballast,
            Level::Normal | Level::ReadOnly => current.min(self.ballast),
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

    fn of_level(old: Level, new: Level, thresholds: &Thresholds, usage: &DiskUsage) -> Self {
        let free = format!("{} of {} are free", show_size(usage.free_bytes), show_size(usage.total_bytes));
        let resume = show_size(end_of(thresholds.read_only));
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
                let reason = format!("only {free}: the ballast is deleted, and {refused}");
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
    is_unreadable: bool,
    /// The ballast could not be changed, which is logged once and not tried again until the level changes.
    ballast_failed: bool,
}

impl<D: Disk> Watch<D> {
    fn new(disk: D, options: SpaceOptions, disk_budget: Arc<DiskBudget>) -> Self {
        Self { disk, options, disk_budget, level: Level::Normal, is_unreadable: false, ballast_failed: false }
    }

    fn measure(&mut self) -> Option<Change> {
        let space = match self.disk.space() {
            Ok(space) => space,
            Err(error) => {
                // The last level stays in force.
                let is_known = std::mem::replace(&mut self.is_unreadable, true);
                let reason = format!("cannot measure the free space of the data directory: {error}");
                return (!is_known).then(|| Change::degraded(reason));
            }
        };
        let thresholds = Thresholds::new(&self.options, space.total_bytes);
        let free_bytes = self.disk_budget.effective_free_bytes(space.free_bytes);
        let old = self.level;
        self.level = thresholds.level(old, free_bytes);
        let read_only = self.level >= Level::ReadOnly;
        let usage = DiskUsage { free_bytes, total_bytes: space.total_bytes, read_only };
        let resume = end_of(thresholds.read_only);
        self.disk_budget.record(usage, DiskThresholds { read_only: thresholds.read_only, resume });
        self.ballast_failed &= self.level == old;
        if let Err(error) = self.update_ballast(&thresholds, free_bytes) {
            if !std::mem::replace(&mut self.ballast_failed, true) {
                log::warn!("disk: cannot change the ballast file: {error}");
            }
        }
        let was_unreadable = std::mem::take(&mut self.is_unreadable);
        let has_changed = self.level != old || was_unreadable;
        has_changed.then(|| Change::of_level(old, self.level, &thresholds, &usage))
    }

    fn update_ballast(&self, thresholds: &Thresholds, free: u64) -> io::Result<()> {
        let current = self.disk.ballast_bytes()?;
        let wanted = thresholds.ballast_at(self.level, free, current);
        if wanted == current {
            return Ok(());
        }
        if wanted == 0 {
            self.disk.delete_ballast()?;
            log::info!("disk: ballast file deleted");
        } else if !self.ballast_failed {
            self.disk.create_ballast(wanted)?;
            log::info!("disk: ballast file of {} created", show_size(wanted));
        }
        Ok(())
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
        report(state, watch.measure());
        let stop = Arc::new(AtomicBool::new(false));
        let (own_state, stopped) = (state.clone(), stop.clone());
        let run = move || loop {
            // A burst of writes ends the wait early.
            park_timeout(interval);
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
