//! Builds a node's consensus from its parts, and runs it on a thread of its own.
//!
//! Raft has a single-threaded runtime: its tasks batch better there, and heartbeats never wait behind HTTP.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::{Config, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::sync::watch;
use vaultdb_kv::{unix_ms, vital_thread};
use vaultdb_storage::StateMachine;
use vaultdb_tls::{Certificates, PeerCertificate};

use crate::context::Context;
use crate::hint_files::HintFiles;
use crate::history_compaction::{clean_history, compact_history};
use crate::history_time::note_time;
use crate::identity::{InitialVoter, Member};
use crate::leadership::contact::watch_contact;
use crate::leadership::election_timer::{ElectionClock, ElectionTimer};
use crate::leadership::monitor::monitor_leadership;
use crate::leadership::timeout_check::check_timeouts;
use crate::leadership::watch::{self as leadership, watch_leadership};
use crate::lease::keeper::LeaseKeeper;
use crate::lease::questions::KeepAliveSender;
use crate::log_compaction::compact_log;
use crate::log_entry::PeerNode;
use crate::membership::address_update::AddressUpdate;
use crate::membership::autopilot;
use crate::membership::reachability::ping_peers;
use crate::membership::registration::MembershipChanges;
use crate::membership::version_rise::raise_version;
use crate::options::{NodeOptions, RaftOptions};
use crate::paused_members::help_paused_members;
use crate::peer_status::exchange::spread_gossip;
use crate::raft::log_storage::LogAdapter;
use crate::raft::network::Network;
use crate::raft::pacing::Pacing;
use crate::raft::state_machine::{Raft, StateMachineAdapter};
use crate::raft_service::Running;
use crate::read_index::barrier::ReadBarrier;
use crate::read_index::confirmation::ReadIndex;
use crate::repair::corruption_watch::watch_corruption;
use crate::repair::history_check::HistoryCheck;
use crate::repair::journal::Journal;
use crate::repair::rebuild_watch::watch_rebuild;
use crate::repair::replica_check::compare_replicas;
use crate::repair::scrub::{Integrity, Scrubber};
use crate::site::SiteClaim;
use crate::snapshot::fetch::Offers;
use crate::snapshot::receive::SnapshotSink;
use crate::snapshot::send::SendLimit;
use crate::snapshot::transfers::Transfers;
use crate::split_brain::watch::StandingWatch;
use crate::stores::{StartError, Stores};
use crate::tasks::spawn;
use crate::transport::connection_pool::ConnectionPool;
use crate::transport::faults::PeerFaults;
use crate::transport::link::{member_name, Link};
use crate::transport::server;
use crate::transport::{Accept, Dial};
use crate::value_conversion::convert_values;
use crate::write::backlog::{Backlog, APPLY_QUEUE_LENGTH};
use crate::write::disk_space::SpaceAdmission;
use crate::write::early_ack::EarlyAck;
use crate::write::key_pace::KeyPace;
use crate::write::propose::Proposer;
use crate::write::revision_time::RevisionTime;
use crate::write::space_ledger::SpaceLedger;
use crate::write::space_reports::gather_reports;
use crate::write_latency::Stages;

/// How long the thread waits for file operations when it ends: a disk that hangs must not keep the process from exiting.
const SHUTDOWN_MS_MAX: u64 = 2_000;

pub struct ConsensusConfig {
    pub node: NodeOptions,
    pub me: Member,
    /// This node has created the cluster. Without a log it begins one, with itself or all initial voters (`founders`) as voters.
    pub bootstrap: bool,
    /// The initial voters of a cluster that several nodes formed together, including this one. Otherwise the list is empty.
    pub founders: Vec<InitialVoter>,
    /// This node has just begun the cluster that it proposed: it starts the first election at once.
    pub founding: bool,
    pub listener: Box<dyn Accept>,
    pub dialler: Arc<dyn Dial>,
    /// If these are set, all connections between nodes use TLS.
    pub certificates: Option<Certificates>,
    /// A node in etcd mode uses this instead of `certificates`.
    pub peer_certificate: Option<PeerCertificate>,
    /// The stores, if they were already opened with the same directory and options.
    pub stores: Option<Stores>,
}

/// The thread of a node. It ends when `stop` becomes true or is dropped.
pub struct RaftThread {
    pub stop: watch::Sender<bool>,
    pub handle: Mutex<Option<JoinHandle<()>>>,
}

/// Opens the stores and starts the thread. Returns once the node takes part; nothing keeps running after an error.
pub fn start(mut config: ConsensusConfig) -> Result<(Arc<Running>, RaftThread), StartError> {
    let stores = match config.stores.take() {
        Some(stores) => stores,
        None => Stores::open(&config.node)?,
    };
    let (started, result) = std::sync::mpsc::sync_channel(1);
    let (stop, mut stopping) = watch::channel(false);
    let run = move || {
        let runtime = match tokio::runtime::Builder::new_current_thread()
            .thread_name("blocking-raft")
            .on_thread_start(vital_thread::mark_current)
            .enable_all()
            .build()
        {
            Ok(runtime) => runtime,
            Err(e) => {
                // The receiver waits for exactly one result, so neither this send nor those below can fail.
                let _ = started.send(Err(StartError::Thread(e)));
                return;
            }
        };
        runtime.block_on(async move {
            match start_node(config, stores).await {
                Ok(running) => {
                    let _ = started.send(Ok(running));
                    // An error means that every handle was dropped.
                    let _ = stopping.wait_for(|stop| *stop).await;
                }
                Err(e) => {
                    let _ = started.send(Err(e));
                }
            }
        });
        runtime.shutdown_timeout(Duration::from_millis(SHUTDOWN_MS_MAX));
    };
    let handle = vital_thread::spawn("raft", run).map_err(StartError::Thread)?;
    let ended = || StartError::Raft("the consensus thread exited during startup".into());
    let running = result.recv().map_err(|_| ended())??;
    Ok((running, RaftThread { stop, handle: Mutex::new(Some(handle)) }))
}

async fn start_node(mut config: ConsensusConfig, stores: Stores) -> Result<Arc<Running>, StartError> {
    let started = Instant::now();
    let stages = Arc::new(Stages::new(stores.log.fsync_histogram()));
    let transfers = Arc::new(Transfers::default());
    let log = LogAdapter::new(stores.log.clone(), stores.store.clone(), stages.clone());
    // A node that never saved a vote never heard from a leader.
    let vote_pause = stores.log.vote().map_or(Duration::ZERO, |_| config.node.raft.timing.vote_pause());
    let send_limit = SendLimit::new(config.node.raft.snapshot_bytes_per_second_max, &stages);
    let context = Arc::new(start_raft(&mut config, &stores, &stages, &transfers, &send_limit, log).await?);
    let votes_from = Instant::now() + vote_pause;
    if let Some(data_dir) = &config.node.data_dir {
        spawn_until_stopped(&context, HintFiles::load(&context, data_dir).keep(context.clone()));
    }
    config.listener.start().map_err(StartError::Thread)?;

    let (read_index, confirmations) = ReadIndex::new(context.clone(), stores.log.clone());
    let time = Arc::new(RevisionTime::new(context.clone()));
    let backlog = Backlog::new(
        stores.log.clone(),
        context.log_progress.clone(),
        context.applied.clone(),
        config.node.log.queue_bytes_max,
    );
    let store = &config.node.store;
    let key_pace = KeyPace::new(store.discarded_keys_max, store.idempotency.key_lifetime(), started);
    let proposer = Arc::new(Proposer::new(&context, time.clone(), backlog, key_pace, started));
    let has_started_alone = config.bootstrap && config.founders.is_empty();
    let standing =
        Arc::new(StandingWatch::new(context.clone(), config.node.data_dir.clone(), has_started_alone));
    let changes = Arc::new(MembershipChanges {
        context: context.clone(),
        rules: config.node.raft.autopilot,
        lock: tokio::sync::Mutex::new(()),
        proposer: proposer.clone(),
        read_index: read_index.clone(),
        founders: config.founders,
        standing: standing.clone(),
    });
    let lease_keeper = Arc::new(LeaseKeeper::new(context.clone(), read_index.clone()));
    let ledger = Arc::new(SpaceLedger::new(context.clone()));
    let running = Arc::new(Running {
        integrity: Arc::new(Integrity::new(config.node.data_dir.as_deref())),
        history: Arc::new(HistoryCheck::new(stores.log.clone(), stores.store.clone())),
        data_dir: config.node.data_dir,
        log: stores.log.clone(),
        early_ack: EarlyAck::new(context.clone(), time, proposer.clone()),
        space: SpaceAdmission::new(context.clone(), proposer.clone(), ledger.clone()),
        highest_received: Default::default(),
        reads: ReadBarrier::spawn(&context, &read_index, started, config.node.share_reads),
        keep_alives: KeepAliveSender::spawn(context.clone(), lease_keeper.clone()),
        lease_keeper,
        addresses: Arc::new(AddressUpdate::new(changes.clone())),
        report_requests: Default::default(),
        offers: Offers::new(stores.store.clone(), send_limit),
        snapshot_sink: Arc::new(SnapshotSink::new(stores.store, transfers.clone(), context.peers.clone())),
        agreement: Arc::default(),
        election_clock: Arc::new(ElectionClock::new(Instant::now())),
        read_index: read_index.clone(),
        context,
        proposer,
        changes,
        standing,
        transfers,
        stages,
        votes_from,
        has_caught_up: false.into(),
        last_booked_index: Default::default(),
    });
    spawn(server::serve(running.clone(), running.context.connections.clone(), config.listener));
    spawn(read_index.run(confirmations));
    spawn_tasks(&running, ledger, config.node.raft, config.founding);
    Ok(running)
}

fn spawn_tasks(running: &Running, ledger: Arc<SpaceLedger>, options: RaftOptions, founding: bool) {
    let Running { context, data_dir, log, changes, agreement, integrity, .. } = running;
    spawn(watch_leadership(context.clone()));
    spawn(watch_corruption(context.clone(), data_dir.clone()));
    let interval_ms = options.consistency_check_interval_ms;
    spawn(compare_replicas(context.clone(), agreement.clone(), running.history.clone(), interval_ms));
    let scrubber = Scrubber {
        context: context.clone(),
        log: log.clone(),
        data_dir: data_dir.clone(),
        integrity: integrity.clone(),
        disk: context.disk_budget.clone(),
    };
    spawn_until_stopped(context, scrubber.run(options.scrub));
    spawn_until_stopped(context, ping_peers(context.clone()));
    spawn_until_stopped(context, running.standing.clone().run());
    spawn_until_stopped(context, autopilot::run(changes.clone()));
    spawn_until_stopped(context, raise_version(changes.clone()));
    spawn_until_stopped(context, gather_reports(context.clone(), log.clone(), ledger.clone()));
    let compaction = compact_history(context.clone(), running.proposer.clone(), ledger, options.history);
    spawn_until_stopped(context, compaction);
    spawn_until_stopped(context, clean_history(context.clone()));
    spawn_until_stopped(context, note_time(context.clone(), running.proposer.clone()));
    spawn_until_stopped(context, running.lease_keeper.clone().run(running.proposer.clone()));
    spawn_until_stopped(
        context,
        compact_log(context.clone(), log.clone(), running.transfers.clone(), options),
    );
    spawn_until_stopped(
        context,
        help_paused_members(context.clone(), running.proposer.clone(), running.transfers.clone()),
    );
    spawn_until_stopped(context, running.addresses.clone().run());
    let addresses = running.addresses.clone();
    spawn_until_stopped(context, spread_gossip(context.clone(), move || addresses.is_searching()));
    let priority_delay = Duration::from_millis(options.priority_delay_ms);
    spawn_until_stopped(context, monitor_leadership(context.clone(), priority_delay));
    spawn_until_stopped(context, watch_contact(context.clone(), running.read_index.clone()));
    spawn_until_stopped(context, check_timeouts(context.clone(), running.stages.clone()));
    spawn_until_stopped(context, changes.clone().register_founders_early());
    let clock = running.election_clock.clone();
    let pre_vote = options.pre_vote;
    let timer = ElectionTimer { context: context.clone(), clock, pre_vote };
    spawn_until_stopped(context, timer.run(founding));
    if let Some(data_dir) = data_dir {
        spawn_until_stopped(context, watch_rebuild(context.clone(), integrity.clone(), data_dir.clone()));
        spawn_until_stopped(context, convert_values(context.clone()));
    }
}

/// Runs a task for as long as consensus does.
fn spawn_until_stopped(context: &Context, task: impl Future<Output = ()> + Send + 'static) {
    // The inner function is compiled once, not for each type of task.
    fn spawn_boxed(context: &Context, task: BoxFuture<'static, ()>) {
        let mut fatal = context.fatal.subscribe();
        spawn(async move {
            tokio::select! {
                biased;
                _ = fatal.wait_for(Option::is_some) => {}
                () = task => {}
            }
        });
    }
    spawn_boxed(context, Box::pin(task));
}

async fn start_raft(
    config: &mut ConsensusConfig,
    stores: &Stores,
    stages: &Arc<Stages>,
    transfers: &Arc<Transfers>,
    send_limit: &SendLimit,
    log: LogAdapter,
) -> Result<Context, StartError> {
    let raft_config = raft_config(config)?;
    let me = config.me.clone();
    let runtime = tokio::runtime::Handle::current();
    let Stores { log: log_store, store } = stores;
    let machine =
        StateMachineAdapter::new(log_store.clone(), store.clone(), stages.clone(), transfers.clone());
    let applied = machine.applied.subscribe();
    let faults = PeerFaults::new(config.node.faults.clone());
    let dialler = config.dialler.clone();
    let link = match config.peer_certificate.clone() {
        Some(certificate) => Link::OfOperator(certificate),
        None => Link::new(config.certificates.as_ref(), member_name(&me.cluster_id, me.id))?,
    };
    let connections = ConnectionPool::new(&me, store.clone(), dialler, link, faults, runtime.clone());
    let connections = Arc::new(connections);
    let pacing = Arc::new(Pacing::new(config.node.raft.pre_vote));
    let network = Network {
        appends_in_flight_max: config.node.raft.appends_in_flight_max,
        pacing: pacing.clone(),
        acknowledged: Arc::default(),
        connections: connections.clone(),
        round_trips: stages.round_trips.clone(),
        transfers: transfers.clone(),
        snapshot_limit: send_limit.clone(),
    };
    let log_progress = log.progress.clone();
    let raft = match Raft::new(me.id, raft_config, network, log, machine).await {
        Ok(raft) => raft,
        Err(e) => return Err(start_error(config.node.data_dir.as_deref(), &stores.store, &e.to_string())),
    };
    begin_cluster(config, &raft).await.map_err(StartError::Raft)?;
    name_peers(&connections.faults, raft.clone());
    Ok(Context {
        mode: config.node.mode,
        timing: config.node.raft.timing,
        store: stores.store.clone(),
        peers: connections.peers.clone(),
        site: SiteClaim { id: me.id, site: config.node.site.clone(), since_ms: unix_ms() },
        disk_budget: config.node.disk_budget.clone(),
        cleaned_revision: 0.into(),
        log_progress,
        connections,
        pacing,
        applied,
        leadership: watch::channel(Arc::new(leadership::current(&raft, me.id))).0,
        roles_changed: watch::Sender::default(),
        last_transfer: Mutex::default(),
        is_leaving: false.into(),
        network_fault: Default::default(),
        chosen: Mutex::default(),
        has_saved_members: config.node.data_dir.is_none().into(),
        leaderless: watch::Sender::default(),
        fatal: watch::channel(None).0,
        dismissed: watch::channel(None).0,
        runtime,
        started: tokio::time::Instant::now(),
        raft,
        me,
    })
}

/// Writes the first membership, if this node is an initial voter with an empty log.
async fn begin_cluster(config: &ConsensusConfig, raft: &Raft) -> Result<(), String> {
    if config.bootstrap && !raft.is_initialized().await.map_err(|e| e.to_string())? {
        // The list is the same on each initial voter, so that all of their logs begin with the same entry.
        let initial_voters = config.me.founders_or_self(&config.founders).into_iter();
        let voters = initial_voters.map(|voter| (voter.id, PeerNode::voter(voter.name, voter.addr)));
        raft.initialize(voters.collect::<BTreeMap<_, _>>()).await.map_err(|e| e.to_string())?;
    }
    Ok(())
}

/// Tells the injected faults the names of the peers, by which they select them.
fn name_peers(faults: &PeerFaults, raft: Raft) {
    faults.set_names(move |id| {
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.get_node(&id).map(|node| node.name.clone())
    });
}

fn raft_config(config: &ConsensusConfig) -> Result<Arc<Config>, StartError> {
    let RaftOptions { timing, .. } = config.node.raft;
    let raft = Config {
        cluster_name: config.me.cluster_id.clone(),
        heartbeat_interval: timing.heartbeat_interval_ms,
        // openraft uses its longest timeout as the lease, and its shortest as the limit for a pre-vote.
        election_timeout_max: timing.election_timeout_ms_min,
        election_timeout_min: timing.election_timeout_ms_min - 1,
        // `ElectionTimer` starts elections instead, right after the lease.
        enable_elect: false,
        enable_pre_vote: Some(config.node.raft.pre_vote),
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        // Without it, a leader that still reaches one node of a connected majority blocks that majority for ever
        // (openraft issue 2080). openraft asks for at least the lease and one election timeout.
        quorum_loss_probe_interval: Some(timing.election_timeout_ms_max * 2),
        max_payload_entries: config.node.raft.append_entries_max,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(config.node.raft.snapshot_logs_since_last),
        replication_lag_threshold: config.node.raft.snapshot_logs_since_last,
        // `log_compaction` purges instead: openraft would do it by count alone.
        max_in_snapshot_log_to_keep: u64::MAX,
        state_machine_channel_size: Some(APPLY_QUEUE_LENGTH),
        ..Config::default()
    };
    raft.validate().map(Arc::new).map_err(|e| StartError::Raft(e.to_string()))
}

/// Classifies a failed start of openraft. It reads the log when it starts, so damage may be found only then.
fn start_error(data_dir: Option<&Path>, store: &StateMachine, reason: &str) -> StartError {
    let (Some(dir), Some(damage)) = (data_dir, store.damage()) else {
        return StartError::Raft(reason.to_owned());
    };
    let corruption = damage.reason.clone();
    match Journal::note_damage(dir, damage) {
        Ok(()) => StartError::Corrupt(corruption),
        Err(e) => StartError::Corrupt(format!("{corruption}; {e}")),
    }
}
