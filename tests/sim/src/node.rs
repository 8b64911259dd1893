//! One node: its disk, and a process with the real consensus crate and, for services, the real actors.

use std::collections::BTreeMap;
use std::future::{pending, Future};
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::LocalBoxFuture;
use futures::FutureExt;
use tokio::sync::{mpsc, oneshot, watch};
use vaultdb_actors::WorkerHandle;
use vaultdb_consensus::api::{Committed, ProposeError};
use vaultdb_consensus::identity::{InitialVoter, Member};
use vaultdb_consensus::{
    Autopilot, Consensus, ConsensusConfig, HistoryOptions, LogPayload, NodeOptions, RaftOptions,
    ScrubOptions, Site, StartError, Stores, Timing,
};
use vaultdb_kv::faults::FAULT_DURATION_MAX;
use vaultdb_kv::{Command, DiskBudget, FaultKind, Faults};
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
use crate::volume::SimVolume;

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
    pub history_bytes: u64,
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

    /// Proposes a command, or forwards it to the leader. `None` if the process ended before the response.
    pub async fn write(
        &self,
        command: Arc<Command>,
        limit: Duration,
    ) -> Option<Result<Committed, ProposeError>> {
        let work = async move |node: Consensus| {
            let deadline = Instant::now() + limit;
            let leadership = node.leadership();
            let answers = match &leadership.leader {
                Some(_) if leadership.is_local => node.propose(vec![command], Instant::now(), deadline).await,
                Some(leader) => node.forward(leader.id, vec![command], deadline).await,
                None => vec![Err(ProposeError::NotLeader)],
            };
            answers.into_iter().next()
        };
        self.ask(work).await.flatten()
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
    pub volume: SimVolume,
    wall_error_ms: i64,
    /// The last snapshot on the disk. At a start the state is restored from it and the log.
    snapshot: Option<Snapshot>,
    fsync: Duration,
    faults: Arc<Faults>,
    process: Option<Process>,
    /// Whether no process has used this disk yet.
    is_new: bool,
    /// Whether the disk is lost. The node cannot start until it is replaced.
    is_lost: bool,
}

impl Node {
    /// With an empty disk. `fsync`: its duration without faults.
    pub fn new(
        member: Member,
        founders: Vec<InitialVoter>,
        drift_ppm: i64,
        fsync: Duration,
        volume_bytes: u64,
    ) -> Self {
        let (snapshot, process, is_new, is_lost) = (None, None, true, false);
        Self {
            member,
            founders,
            drift_ppm,
            volume: SimVolume::new(volume_bytes),
            wall_error_ms: 0,
            snapshot,
            fsync,
            faults: Arc::default(),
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
        self.slow_disk(None);
        // The node that proposed the cluster starts the first election.
        let is_proposer = self.founders.first().is_some_and(|first| first.id == self.member.id);
        let start = Start {
            process: id,
            founding: std::mem::take(&mut self.is_new) && is_proposer,
            member: self.member.clone(),
            founders: self.founders.clone(),
            volume: self.volume.clone(),
            snapshot: self.snapshot.clone(),
            faults: self.faults.clone(),
            disk_budget: DiskBudget::new(self.member.name.clone(), Arc::default()).into(),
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
            Some(keep) => self.volume.log().crash(|_, _| keep()),
            None => self.volume.log().image(),
        };
        self.volume.set_log(&image);
        network.crash(self.addr());
        record(&format!("{} is killed", self.member.name));
    }

    /// The snapshot is that of the last process that has ended.
    pub fn copy_disk(&self) -> DiskCopy {
        DiskCopy { log: self.volume.log().image(), snapshot: self.snapshot.clone() }
    }

    /// No process may run.
    pub fn set_disk(&mut self, DiskCopy { log, snapshot }: DiskCopy) {
        self.volume.set_log(&log);
        self.snapshot = snapshot;
    }

    pub fn log_opens(&self) -> bool {
        DiskLog::<LogPayload>::open_simulated(
            SimDisk::with(&self.volume.log().image()),
            log_options(&self.member),
        )
        .is_ok()
    }

    pub fn lose_disk(&mut self) {
        self.is_lost = true;
    }

    /// Gives the node an empty disk and a new identity with the same name.
    pub fn replace(&mut self, member: Member) {
        (self.member, self.founders) = (member, Vec::new());
        (self.snapshot, self.is_new, self.is_lost) = (None, true, false);
        self.volume = SimVolume::new(self.volume.total_bytes());
    }

    /// Sets the duration of an fsync; `None`: the normal one.
    pub fn slow_disk(&self, fsync: Option<Duration>) {
        self.volume.log().set_sync_time(fsync.unwrap_or(self.fsync));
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
    volume: SimVolume,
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
        let disk_budget = self.disk_budget.clone();
        self.volume.watch(disk_budget.clone(), slot.clone());
        self.volume.wait_for_space();
        let node = match self.consensus() {
            Ok(node) => node,
            Err(e) => return exit(format!("it cannot start: {e}")),
        };
        slot.get_or_init(|| node.store());
        let work = async move {
            let actors =
                has_actors.then(|| Rc::new(Actors::start(&member, node.clone(), disk_budget, time_scale)));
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
        let Start { founding, member, founders, volume, snapshot, faults, disk_budget, settings, .. } = self;
        let Settings { network, invariants, snapshot_every, cache_bytes, time_scale, commits, .. } = settings;
        let site = settings.sites.get(&member.name).cloned().unwrap_or_default();
        let log = LogOptions { faults: faults.clone(), disk: disk_budget.clone(), ..log_options(&member) };
        let store = StoreOptions { cache_bytes, disk: disk_budget.clone(), ..StoreOptions::default() };
        let opened = CheckedLog::new(
            member.id,
            DiskLog::open_simulated(volume.log(), log.clone())?,
            invariants,
            commits,
        );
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
            history: HistoryOptions { bytes_max: settings.history_bytes, ..HistoryOptions::default() },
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
