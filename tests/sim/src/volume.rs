//! The volume of a node: who takes how much of its space, and the thread that measures it.
//!
//! Only the log's writes fail on a full volume. The store is in memory, so it is merely counted, as of the last measurement.

use std::sync::{Arc, OnceLock};
use std::thread::{park_timeout, sleep};
use std::time::Duration;

use parking_lot::Mutex;
use vaultdb_kv::disk::{ballast_at_start, DiskSettings, Volume};
use vaultdb_kv::{DiskBudget, DiskState, KeyBounds, StoreSpace};
use vaultdb_storage::sim_disk::{Capacity, Image, SimDisk};
use vaultdb_storage::StateMachine;

/// These are the defaults of a real node.
const SETTINGS: DiskSettings =
    DiskSettings { free_bytes_min: 256 << 20, ballast_bytes: 512 << 20, quota_bytes: None };
/// The longest time between two measurements. It is shorter while the store would not fit a second time.
const INTERVAL: Duration = Duration::from_secs(1);
const HURRIED_INTERVAL: Duration = Duration::from_millis(200);
const PAUSE_MIN: Duration = Duration::from_millis(5);
/// This is enough for the first files of a log.
const START_BYTES: u64 = 1 << 20;
/// RocksDB would need this much for a flush and a compaction, unless the store is smaller.
const HEADROOM_BYTES_MAX: u64 = 4 << 20;
/// The record of a key would take this much in RocksDB.
const RECORD_BYTES: u64 = 100;

/// What another program does to a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pressure {
    /// It leaves a part of the node's reserve: twice what a paused node needs to resume.
    Tight,
    /// It takes all that is free, once.
    Full,
    /// It also takes whatever the node frees.
    KeptFull,
    /// It takes all inodes, and no bytes.
    NoInodes,
}

impl Pressure {
    pub const ALL: [Self; 4] = [Self::Tight, Self::Full, Self::KeptFull, Self::NoInodes];
}

/// It outlasts the processes of its node.
#[derive(Clone)]
pub struct SimVolume(Arc<Mutex<State>>);

struct State {
    total_bytes: u64,
    log: SimDisk,
    store_bytes: u64,
    ballast_bytes: u64,
    /// What another program has taken.
    foreign_bytes: u64,
    pressure: Option<Pressure>,
    /// This is the budget of the latest process.
    budget: Arc<DiskBudget>,
}

impl State {
    fn log_bytes_max(&self) -> u64 {
        match self.pressure {
            Some(Pressure::KeptFull) => 0,
            _ => self.total_bytes.saturating_sub(self.store_bytes + self.ballast_bytes + self.foreign_bytes),
        }
    }

    fn free_bytes(&self) -> u64 {
        self.log_bytes_max().saturating_sub(self.log.used_bytes())
    }

    fn has_inodes(&self) -> bool {
        self.pressure != Some(Pressure::NoInodes)
    }

    fn measurement(&self) -> Volume {
        Volume {
            total_bytes: self.total_bytes,
            free_bytes: self.free_bytes(),
            free_inodes: if self.has_inodes() { None } else { Some(0) },
            ballast_bytes: self.ballast_bytes,
        }
    }
}

impl SimVolume {
    pub fn new(total_bytes: u64) -> Self {
        let state = State {
            total_bytes,
            log: SimDisk::default(),
            store_bytes: 0,
            ballast_bytes: 0,
            foreign_bytes: 0,
            pressure: None,
            budget: Arc::default(),
        };
        Self(Arc::new(Mutex::new(state)))
    }

    pub fn total_bytes(&self) -> u64 {
        self.0.lock().total_bytes
    }

    pub fn log(&self) -> SimDisk {
        self.0.lock().log.clone()
    }

    /// No process may run.
    pub fn set_log(&self, image: &Image) {
        self.change(|state| state.log = SimDisk::with(image));
    }

    /// Returns what the latest process knows of this volume.
    pub fn budget(&self) -> Arc<DiskBudget> {
        self.0.lock().budget.clone()
    }

    /// Returns the state by the last measurement.
    pub fn state(&self) -> DiskState {
        self.budget().plan().state
    }

    /// The node learns of it with its next measurement, or when a write fails.
    pub fn begin_pressure(&self, pressure: Pressure) {
        let resume_at_bytes = self.budget().plan().resume_at_bytes;
        self.change(|state| {
            let left_bytes = match pressure {
                Pressure::Tight => 2 * resume_at_bytes,
                Pressure::Full | Pressure::KeptFull => 0,
                Pressure::NoInodes => u64::MAX,
            };
            state.foreign_bytes += state.free_bytes().saturating_sub(left_bytes);
            state.pressure = Some(pressure);
        });
    }

    /// Another program takes this much, until [`end_pressure`](Self::end_pressure).
    pub fn take(&self, bytes: u64) {
        self.change(|state| state.foreign_bytes += bytes);
    }

    /// The other program returns all that it has taken.
    pub fn end_pressure(&self) {
        self.change(|state| {
            state.foreign_bytes = 0;
            state.pressure = None;
        });
    }

    /// Gives the log what the others leave after the change.
    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.0.lock();
        change(&mut state);
        state.log.set_capacity(Capacity { bytes: state.log_bytes_max(), has_inodes: state.has_inodes() });
    }

    /// Does what a starting node does: releases ballast if necessary, measures, and goes on measuring on a thread of the calling process.
    /// `store` is set when the process has opened it.
    pub fn watch(&self, budget: Arc<DiskBudget>, store: Arc<OnceLock<Arc<StateMachine>>>) {
        self.change(|state| {
            state.budget = budget.clone();
            state.ballast_bytes = ballast_at_start(&SETTINGS, state.measurement());
        });
        self.measure(&budget);

        let volume = self.clone();
        let own_budget = budget.clone();
        let thread = std::thread::spawn(move || loop {
            park_timeout(if own_budget.plan().has_room_for_copy { INTERVAL } else { HURRIED_INTERVAL });
            if let Some(space) = store.get().and_then(|store| space_of(store)) {
                volume.change(|state| state.store_bytes = space.bytes);
                own_budget.set_store(space);
            }
            volume.measure(&own_budget);
            sleep(PAUSE_MIN);
        });
        budget.set_watcher(thread.thread().clone());
    }

    /// Blocks until a start can create its files, as a real start does.
    pub fn wait_for_space(&self) {
        let has_space = |volume: Volume| volume.free_bytes >= START_BYTES && volume.free_inodes != Some(0);
        while !has_space(self.measurement()) {
            sleep(INTERVAL);
        }
    }

    fn measurement(&self) -> Volume {
        self.0.lock().measurement()
    }

    fn measure(&self, budget: &DiskBudget) {
        // Measuring reads the clock, at which a process may be killed. So the lock is not held meanwhile.
        let plan = budget.measure(&SETTINGS, self.measurement());
        self.change(|state| {
            if plan.ballast_bytes <= state.ballast_bytes + state.free_bytes() {
                state.ballast_bytes = plan.ballast_bytes;
            }
        });
    }
}

/// Estimates what a store would take on a disk: its keys with their values, and the events that are not removed yet.
fn space_of(store: &StateMachine) -> Option<StoreSpace> {
    let history = store.history().ok()?;
    let size = history.size(&KeyBounds::default()).ok()?;
    let record_bytes = size.keys * RECORD_BYTES;
    let bytes = size.bytes + record_bytes + history.bytes_from(0).ok()?;
    Some(StoreSpace {
        bytes,
        record_bytes,
        headroom_bytes: bytes.min(HEADROOM_BYTES_MAX),
        applied_index: None,
    })
}
