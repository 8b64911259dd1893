//! Measures the disk of the data directory, resizes the ballast as the plan says, and reports the state (ADR 38).
//!
//! This runs on its own thread, because measuring can wait for the disk.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::thread::{park_timeout, sleep, JoinHandle};
use std::time::{Duration, Instant};

use vaultdb_kv::disk::Cause;
use vaultdb_kv::units::show_size;
use vaultdb_kv::{DiskPlan, DiskState};
use vaultdb_storage::{measure_volume, Ballast};

use crate::node_state::NodeState;
use crate::options::SpaceOptions;
use crate::runtime::component::{ComponentId, HealthState};
use crate::status::EventKind;

/// The shortest time between two measurements, however much is written.
const PAUSE_MIN: Duration = Duration::from_millis(5);
/// While the store could not be rewritten in the room that is left, measurements come this many times as often.
const HURRY_FACTOR: u32 = 5;
/// Constant overwriting on a small disk shortens the history every second. That is reported at most this often.
const HISTORY_EVENT_INTERVAL: Duration = Duration::from_secs(60);

/// The thread that measures. Dropping this stops it.
pub(crate) struct DiskSpaceWatch {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl DiskSpaceWatch {
    /// Measures once before it returns, so that there is a plan before anything else is opened, and then on a thread. Returns `None`
    /// if the node has no disk, or the thread could not be started.
    pub fn start(node: &Arc<NodeState>) -> Option<Self> {
        let mut watch = Watch::new(node.clone(), node.options.space.clone()?);
        watch.check();

        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        match std::thread::Builder::new().name("disk-space".into()).spawn(move || watch.run(&stopped)) {
            Ok(thread) => {
                node.options.disk_budget.set_watcher(thread.thread().clone());
                Some(Self { stop, thread })
            }
            Err(error) => {
                let reason =
                    format!("free space is not measured, because no thread could be started: {error}");
                node.events.push(ComponentId::Disk, EventKind::Degraded, &reason);
                node.passive(ComponentId::Disk).set_health(HealthState::degraded(reason));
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

struct Watch {
    node: Arc<NodeState>,
    options: SpaceOptions,
    ballast: Ballast,
    /// The state that was last reported. It is `None` if the last report said that the disk cannot be measured.
    reported: Option<DiskState>,
    /// Whether the ballast could not be changed. That is logged once, and the ballast does not grow until the state changes.
    has_ballast_failed: bool,
    history_reported_at: Option<Instant>,
}

impl Watch {
    fn new(node: Arc<NodeState>, options: SpaceOptions) -> Self {
        let ballast = Ballast::of(&options.data_dir);
        let reported = Some(DiskState::Open);
        Self { node, options, ballast, reported, has_ballast_failed: false, history_reported_at: None }
    }

    fn run(&mut self, stopped: &AtomicBool) {
        loop {
            let is_roomy = self.node.options.disk_budget.plan().has_room_for_copy;
            // A burst of writes ends the wait early.
            park_timeout(if is_roomy { self.options.interval } else { self.options.interval / HURRY_FACTOR });
            if stopped.load(Ordering::Acquire) {
                return;
            }
            self.check();
            self.report_discarded_history();
            sleep(PAUSE_MIN);
        }
    }

    fn check(&mut self) {
        let volume = match measure_volume(&self.options.data_dir) {
            Ok(volume) => volume,
            // The last plan stays in force.
            Err(error) => {
                let reason = format!("cannot measure the free space of the data directory: {error}");
                let was_measurable = self.reported.is_some();
                self.reported = None;
                if was_measurable {
                    self.node.events.push(ComponentId::Disk, EventKind::Degraded, &reason);
                }
                self.node.passive(ComponentId::Disk).set_health(HealthState::degraded(reason));
                return;
            }
        };
        let plan = self.node.options.disk_budget.measure(&self.options.settings, volume);
        // After a change of the state, the ballast may try to grow again.
        if self.reported != Some(plan.state) {
            self.has_ballast_failed = false;
        }
        self.resize_ballast(volume.ballast_bytes, plan.ballast_bytes);
        self.report(&plan);
    }

    fn resize_ballast(&mut self, current: u64, wanted: u64) {
        if wanted == current || (wanted > current && self.has_ballast_failed) {
            return;
        }
        match self.ballast.resize(wanted) {
            Ok(()) => log::info!("disk: the ballast file has {} now", show_size(wanted)),
            Err(error) if !self.has_ballast_failed => {
                log::warn!("disk: cannot change the ballast file: {error}");
                self.has_ballast_failed = true;
            }
            Err(_) => {}
        }
    }

    fn report(&mut self, plan: &DiskPlan) {
        let before = self.reported.replace(plan.state);
        if plan.is_open() && before == Some(DiskState::Open) {
            return;
        }
        // The health shows the current figures, but only a new state is an event.
        let text = describe(plan);
        self.node.passive(ComponentId::Disk).set_health(match plan.state {
            DiskState::Open => HealthState::healthy(),
            DiskState::Tight => HealthState::degraded(&text),
            DiskState::Paused => HealthState::failed(&text),
        });
        let events: &[EventKind] = match (before, plan.state) {
            (Some(before), now) if before == now => &[],
            (_, DiskState::Open) => &[EventKind::Recovered],
            (Some(DiskState::Open), DiskState::Tight) => &[EventKind::ReadOnly],
            (_, DiskState::Tight) => &[EventKind::Degraded],
            (Some(DiskState::Open), DiskState::Paused) => &[EventKind::ReadOnly, EventKind::Failed],
            (_, DiskState::Paused) => &[EventKind::Failed],
        };
        for event in events {
            self.node.events.push(ComponentId::Disk, *event, &text);
        }
    }

    fn report_discarded_history(&mut self) {
        if self.history_reported_at.is_some_and(|at| at.elapsed() < HISTORY_EVENT_INTERVAL) {
            return;
        }
        if let Some(revision) = self.node.options.disk_budget.take_discarded_history() {
            self.history_reported_at = Some(Instant::now());
            let detail = format!(
                "the history before revision {revision} is discarded early, because the voters lack disk space: enlarge their disks"
            );
            self.node.events.push(ComponentId::Disk, EventKind::HistoryDiscarded, detail);
        }
    }
}

/// Says what the state is, and what ends it.
fn describe(plan: &DiskPlan) -> String {
    let free = format!("{} of {} are free", show_size(plan.free_bytes), show_size(plan.total_bytes));
    let explanation = match plan.cause {
        None => free,
        Some(Cause::NoRoom) => format!(
            "{free}, and new values need {} on a majority of the voters; delete keys, or add space",
            show_size(plan.open_at_bytes)
        ),
        Some(Cause::OverQuota { quota_bytes }) => format!(
            "the store exceeds its quota of {}: delete keys and compact, or raise the quota",
            show_size(quota_bytes)
        ),
        Some(Cause::NoReserve) => format!(
            "only {free}, and this node stores no writes until {} are; remove the files of other programs, or enlarge the disk",
            show_size(plan.resume_at_bytes)
        ),
        Some(Cause::NoInodes) => {
            "the file system has no inodes left; remove the files of other programs, or enlarge the disk".into()
        }
        Some(Cause::WriteWaits) => {
            format!("a write has found no space, inode or quota, and is being repeated ({free}); add what is missing")
        }
        Some(Cause::SnapshotTooLarge { missing_bytes }) => format!(
            "this node cannot catch up: {} MiB are missing for a snapshot; free that much, or enlarge the disk",
            missing_bytes.div_ceil(1 << 20)
        ),
    };
    format!("{}: {explanation}", plan.state.as_str())
}
