//! One node: its disk, and a process with the real consensus crate and, for services, the real actors.

use std::collections::BTreeMap;
use std::future::{pending, Future};
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use futures::FutureExt;
use tokio::sync::{mpsc, oneshot, watch};
use vaultdb_actors::WorkerHandle;
use vaultdb_consensus::identity::{InitialVoter, Member};
use vaultdb_consensus::{
    Autopilot, Consensus, ConsensusConfig, HistoryOptions, LogPayload, NodeOptions, RaftOptions,
    ScrubOptions, Site, StartError, Stores, Timing,
};
use vaultdb_kv::disk::{DiskSettings, Volume};
use vaultdb_kv::faults::FAULT_DURATION_MAX;
use vaultdb_kv::{DiskBudget, FaultKind, Faults};
use vaultdb_storage::log::LogStore;
use vaultdb_storage::sim_disk::{Image, SimDisk};
use vaultdb_storage::{DiskLog, LogOptions, Snapshot, StateMachine, StoreOptions};

use crate::actors::Actors;
use crate::checked_log::CheckedLog;
use crate::commits::Commits;
use crate::events::{fail, record};
use crate::invariants::Invariants;
use crate::machine::{self, ProcessId};
use crate::network::Network;

/// Small, so that a short run creates and deletes many segments.
const SEGMENT_BYTES: usize = 64 << 10;
/// Small, so that a few large values fill it.
pub const LOG_QUEUE_BYTES: usize = 4 << 20;
pub const PRIORITY_DELAY: Duration = Duration::from_secs(1);
const TIMING: Timing =
    Timing { heartbeat_interval_ms: 50, election_timeout_ms_min: 250, election_timeout_ms_max: 400 };

pub fn default_raft_options() -> RaftOptions {
    RaftOptions {
        timing: TIMING,
        snapshot_bytes_since_last: u64::MAX,
        snapshot_bytes_to_keep: u64::MAX,
        autopilot: Autopilot::default(),
        priority_delay_ms: PRIORITY_DELAY.as_millis() as u64,
        scrub: ScrubOptions { interval_ms: 0, bytes_per_second_max: 1 << 30 },
        ..RaftOptions::default()
    }
}

/// Shared by all nodes of a run.
#[derive(Clone)]
pub struct Settings {
    pub network: Arc<Network>,
    pub invariants: Arc<Invariants>,
    pub snapshot_every: u64,
    pub cache_bytes: usize,
    pub time_scale: u64,
    /// `None` in a scenario without services, whose nodes run no actors.
    pub commits: Option<Arc<Commits>>,
    /// By node name.
    pub sites: BTreeMap<String, Site>,
    pub dead_member_timeout_ms: Option<u64>,
    pub exits: mpsc::UnboundedSender<Exit>,
}

/// A process exited by itself.
pub struct Exit {
    pub process: ProcessId,
    pub reason: String,
}

/// What runs in the process of a node.
#[derive(Clone)]
struct Parts {
    consensus: Consensus,
    actors: Option<Rc<Actors>>,
}

/// Work that runs in the process of a node.
type Call = Box<dyn FnOnce(Parts) -> LocalBoxFuture<'static, ()> + Send>;

/// Calls the process of a node.
#[derive(Clone)]
pub struct Client {
    calls: mpsc::UnboundedSender<Call>,
    /// Closes when the process ends.
    life: watch::Receiver<()>,
}

impl Client {
    /// Runs `work` in the process. `None` if the process ended before that.
    pub async fn ask<T, F>(&self, work: impl FnOnce(Consensus) -> F + Send + 'static) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        self.call(|parts| work(parts.consensus)).await
    }

    /// Like [`ask`](Self::ask), on a worker of the actors.
    pub async fn ask_worker<T, F>(&self, work: impl FnOnce(WorkerHandle) -> F + Send + 'static) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        self.call(|parts| work(parts.actors.expect("the scenario has services").worker.clone())).await
    }

    /// Stops the actors and then consensus, as SIGTERM does.
    pub async fn shut_down(&self) {
        let stop = async |Parts { consensus, actors }| {
            if let Some(actors) = actors {
                actors.system.shutdown().await;
            }
            consensus.shutdown().await;
        };
        self.call(stop).await;
    }

    async fn call<T, F>(&self, work: impl FnOnce(Parts) -> F + Send + 'static) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        let (answer, answered) = oneshot::channel();
        let call = move |node| async move { drop(answer.send(work(node).await)) }.boxed_local();
        self.calls.send(Box::new(call)).ok()?;
        let mut life = self.life.clone();
        tokio::select! {
            biased;
            _ = life.changed() => None,
            answer = answered => answer.ok(),
        }
    }
}

struct Process {
    id: ProcessId,
    client: Client,
    /// Dropped when the process ends.
    _life: watch::Sender<()>,
    /// Set when the process has opened it.
    store: Arc<OnceLock<Arc<StateMachine>>>,
}

pub struct DiskCopy {
    pub log: Image,
    pub snapshot: Option<Snapshot>,
}

fn log_options(member: &Member) -> LogOptions {
    LogOptions {
        segment_bytes: SEGMENT_BYTES,
        queue_bytes_max: LOG_QUEUE_BYTES,
        owner: Some(member.instance.clone()),
        ..LogOptions::default()
    }
}

pub struct Node {
    pub member: Member,
    pub founders: Vec<InitialVoter>,
    pub drift_ppm: i64,
    wall_error_ms: i64,
    disk: SimDisk,
    /// The last snapshot on the disk. At a start the state is restored from it and the log.
    snapshot: Option<Snapshot>,
    fsync: Duration,
    faults: Arc<Faults>,
    disk_budget: Arc<DiskBudget>,
    process: Option<Process>,
    /// Whether no process has used this disk yet.
    is_new: bool,
    /// Whether the disk is lost. The node cannot start until it is replaced.
    is_lost: bool,
}

impl Node {
    /// With an empty disk. `fsync`: its duration without faults.
    pub fn new(member: Member, founders: Vec<InitialVoter>, drift_ppm: i64, fsync: Duration) -> Self {
        let (disk, faults) = (SimDisk::default(), Arc::default());
        let (snapshot, process, is_new, is_lost) = (None, None, true, false);
        Self {
            member,
            founders,
            drift_ppm,
            wall_error_ms: 0,
            disk,
            snapshot,
            fsync,
            faults,
            disk_budget: Arc::default(),
            process,
            is_new,
            is_lost,
        }
    }

    pub fn addr(&self) -> &str {
        &self.member.addr.raft
    }

    pub fn client(&self) -> Option<Client> {
        self.process.as_ref().map(|process| process.client.clone())
    }

    pub fn process(&self) -> Option<ProcessId> {
        self.process.as_ref().map(|process| process.id)
    }

    /// Starts a process, unless it runs or the disk is lost.
    pub fn start(&mut self, settings: &Settings) {
        if self.process.is_some() || self.is_lost {
            return;
        }
        let id = machine::create_process(self.drift_ppm);
        machine::set_wall_error(id, self.wall_error_ms);
        let (calls, queue) = mpsc::unbounded_channel();
        let (life, alive) = watch::channel(());
        let store = Arc::new(OnceLock::new());
        self.faults = Arc::default();
        self.disk_budget = DiskBudget::new(self.member.name.clone(), Arc::default()).into();
        self.slow_disk(None);
        // The node that proposed the cluster starts the first election.
        let is_proposer = self.founders.first().is_some_and(|first| first.id == self.member.id);
        let start = Start {
            process: id,
            founding: std::mem::take(&mut self.is_new) && is_proposer,
            member: self.member.clone(),
            founders: self.founders.clone(),
            disk: self.disk.clone(),
            snapshot: self.snapshot.clone(),
            faults: self.faults.clone(),
            disk_budget: self.disk_budget.clone(),
            settings: settings.clone(),
            store: store.clone(),
        };
        machine::run_in(id, move || start.run(queue));
        record(&format!("{} starts as process {id}", self.member.name));
        self.process = Some(Process { id, client: Client { calls, life: alive }, _life: life, store });
    }

    /// `kill -9`. `power_cut`: the disk loses unsynced sectors for which this returns false.
    pub fn kill(&mut self, network: &Network, power_cut: Option<&mut dyn FnMut() -> bool>) {
        let Some(process) = self.process.take() else { return };
        machine::kill(process.id);
        if let Some(store) = process.store.get() {
            self.snapshot = store.current_snapshot();
        }
        let image = match power_cut {
            Some(keep) => self.disk.crash(|_, _| keep()),
            None => self.disk.image(),
        };
        self.disk = SimDisk::with(&image);
        network.crash(self.addr());
        record(&format!("{} is killed", self.member.name));
    }

    /// The snapshot is that of the last process that has ended.
    pub fn copy_disk(&self) -> DiskCopy {
        DiskCopy { log: self.disk.image(), snapshot: self.snapshot.clone() }
    }

    /// No process may run.
    pub fn set_disk(&mut self, DiskCopy { log, snapshot }: DiskCopy) {
        (self.disk, self.snapshot) = (SimDisk::with(&log), snapshot);
    }

    pub fn log_opens(&self) -> bool {
        DiskLog::<LogPayload>::open_simulated(SimDisk::with(&self.disk.image()), log_options(&self.member))
            .is_ok()
    }

    pub fn lose_disk(&mut self) {
        self.is_lost = true;
    }

    /// Gives the node an empty disk and a new identity with the same name.
    pub fn replace(&mut self, member: Member) {
        (self.member, self.founders) = (member, Vec::new());
        (self.disk, self.snapshot, self.is_new, self.is_lost) = (SimDisk::default(), None, true, false);
    }

    /// Sets the duration of an fsync; `None`: the normal one.
    pub fn slow_disk(&self, fsync: Option<Duration>) {
        self.disk.set_sync_time(fsync.unwrap_or(self.fsync));
    }

    /// Lasts until the process ends.
    pub fn fill_disk(&self, is_full: bool) {
        let free_bytes = if is_full { 1 << 30 } else { 1 << 39 };
        let settings = DiskSettings { free_bytes_min: 2 << 30, ballast_bytes: 0, quota_bytes: None };
        self.disk_budget.measure(&settings, Volume { total_bytes: 1 << 40, free_bytes, ..Volume::default() });
    }

    pub fn set_wall_error(&mut self, ahead_ms: i64) {
        self.wall_error_ms = ahead_ms;
        self.process().into_iter().for_each(|process| machine::set_wall_error(process, ahead_ms));
    }

    pub fn fail_fsync(&self) {
        self.faults.inject(FaultKind::FsyncFail, FAULT_DURATION_MAX);
    }
}

/// The arguments of a process.
struct Start {
    process: ProcessId,
    founding: bool,
    member: Member,
    founders: Vec<InitialVoter>,
    disk: SimDisk,
    snapshot: Option<Snapshot>,
    faults: Arc<Faults>,
    disk_budget: Arc<DiskBudget>,
    settings: Settings,
    store: Arc<OnceLock<Arc<StateMachine>>>,
}

fn fitted(log: Arc<CheckedLog>, state: StateMachine) -> Result<Stores, StartError> {
    let applied = state.applied().log_id;
    let stores = Stores::over(log.clone(), Arc::new(state))?;
    if log.vote().unwrap_or_default().term < applied.unwrap_or_default().term {
        fail(&format!("a node has {applied:?}, but would follow a leader of an earlier term"));
    }
    Ok(stores)
}

async fn escalated(actors: Option<&Actors>) -> String {
    match actors {
        Some(actors) => actors.system.escalated().await,
        None => pending().await,
    }
}

impl Start {
    /// The main function of a process.
    fn run(self, mut calls: mpsc::UnboundedReceiver<Call>) {
        let (process, exits, slot) = (self.process, self.settings.exits.clone(), self.store.clone());
        let exit = move |reason| drop(exits.send(Exit { process, reason }));
        let (member, time_scale) = (self.member.clone(), self.settings.time_scale);
        let has_actors = self.settings.commits.is_some();
        let node = match self.consensus() {
            Ok(node) => node,
            Err(e) => return exit(format!("it cannot start: {e}")),
        };
        slot.get_or_init(|| node.store());
        let work = async move {
            let actors = has_actors.then(|| Rc::new(Actors::start(&member, node.clone(), time_scale)));
            let parts = Parts { consensus: node.clone(), actors };
            let mut ended = std::pin::pin!(async {
                tokio::select! {
                    reason = node.failed() => reason,
                    dismissal = node.dismissed() => dismissal.reason,
                    reason = escalated(parts.actors.as_deref()) => reason,
                }
            });
            loop {
                tokio::select! {
                    call = calls.recv() => match call {
                        Some(call) => drop(tokio::task::spawn_local(call(parts.clone()))),
                        None => return,
                    },
                    reason = &mut ended => return exit(reason),
                }
            }
        };
        actix_rt::System::new().block_on(work);
    }

    fn consensus(self) -> Result<Consensus, StartError> {
        let Start { founding, member, founders, disk, snapshot, faults, disk_budget, settings, .. } = self;
        let Settings { network, invariants, snapshot_every, cache_bytes, time_scale, commits, .. } = settings;
        let site = settings.sites.get(&member.name).cloned().unwrap_or_default();
        let log = LogOptions { faults: faults.clone(), ..log_options(&member) };
        let store = StoreOptions { cache_bytes, ..StoreOptions::default() };
        let opened =
            CheckedLog::new(member.id, DiskLog::open_simulated(disk, log.clone())?, invariants, commits);
        let state = StateMachine::in_memory(store.clone());
        if let Some(snapshot) = snapshot {
            state.install_snapshot(&snapshot)?;
        }
        let stores = fitted(Arc::new(opened), state)?;
        let raft = RaftOptions {
            timing: Timing {
                heartbeat_interval_ms: TIMING.heartbeat_interval_ms * time_scale,
                election_timeout_ms_min: TIMING.election_timeout_ms_min * time_scale,
                election_timeout_ms_max: TIMING.election_timeout_ms_max * time_scale,
            },
            snapshot_logs_since_last: snapshot_every,
            snapshot_logs_to_keep: snapshot_every / 2,
            autopilot: Autopilot {
                dead_member_timeout_ms: settings.dead_member_timeout_ms.unwrap_or(0),
                ..Autopilot::default()
            },
            priority_delay_ms: PRIORITY_DELAY.as_millis() as u64 * time_scale,
            // Small, so that compactions happen and the frequent snapshots stay cheap.
            history: HistoryOptions { bytes_max: 64 << 10, ..HistoryOptions::default() },
            ..default_raft_options()
        };
        Consensus::start(ConsensusConfig {
            node: NodeOptions {
                mode: Default::default(),
                data_dir: None,
                site,
                raft,
                store,
                log,
                share_reads: true,
                disk_budget,
                faults,
            },
            bootstrap: !founders.is_empty(),
            founding,
            founders,
            listener: network.listen(&member.addr.raft),
            dialler: network.dialler(&member.addr.raft),
            certificates: None,
            peer_certificate: None,
            stores: Some(stores),
            me: member,
        })
    }
}
