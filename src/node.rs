//! Runs a node: starts its parts in order, waits for a reason to end, and stops them in order.

use std::future::Future;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::pin::pin;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use std::{env, io};

use actix_web::rt;
use futures::future::OptionFuture;
use rustix::process::{getrlimit, setrlimit, Resource, Rlimit};
use tokio::signal::unix::{signal, SignalKind};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use vaultdb_actors::{LocalSettings, NodeHandle, Options, System};
use vaultdb_config::Config;
use vaultdb_consensus::bootstrap::{
    abandon_cluster, boot, wait_for_leader, wait_for_majority, BootError, Notice, Restorer,
};
use vaultdb_consensus::{Consensus, ShutdownReason};
use vaultdb_kv::etcd_member::EtcdMember;
use vaultdb_kv::NodeMode;

use crate::cluster_settings::local_settings;
use crate::continuous_backup::ContinuousBackup;
use crate::data_dir_lock::DataDirLock;
use crate::disk_wait::{make_room_to_start, until_space};
use crate::etcd_mode::{refuse_directory_of_etcd, EtcdSetup};
use crate::failure::Failure;
use crate::logging::start_logging;
use crate::memory::Memory;
use crate::node_options::{disk_settings, NodeSetup};
use crate::panics::exit_on_fatal_panics;
use crate::parent_process::exit_with_parent;
use crate::security::{print_first_steps, Mode, Security};
use crate::servers::{HttpTask, Listeners, Servers};
use crate::service_manager::report_ready;
use crate::stderr_queue;

/// A shutdown may take this long, so that the process ends within 10 s.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(9_500);
/// A removed node may still have to respond to the request that has removed it.
const REMOVED_RESPONSE_TIME: Duration = Duration::from_millis(200);

/// Runs until a signal or a failure. The process must end then: the data directory stays locked.
pub fn run(restorer: Option<Arc<dyn Restorer>>, config: Config) -> Result<(), Failure> {
    prepare_process(&config)?;
    if !config.inmem {
        refuse_directory_of_etcd(&config.data_dir)?;
    }
    run_prepared(restorer, config, None)
}

/// Sets up the process for a node. It has a log afterwards.
pub fn prepare_process(config: &Config) -> Result<(), Failure> {
    exit_with_parent()?;
    start_logging(&config.log);
    exit_on_fatal_panics();
    allow_open_files();
    // The kernel clears 2 MiB for the first byte of each huge page. That doubles the time to start and takes half as much memory again.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    for warning in vaultdb_config::warnings(config) {
        log::warn!("{warning}");
    }
    Ok(())
}

/// Does the rest of [`run`], after [`prepare_process`].
pub fn run_prepared(
    restorer: Option<Arc<dyn Restorer>>,
    mut config: Config,
    etcd: Option<&EtcdSetup>,
) -> Result<(), Failure> {
    let memory = Memory::of(&config)?;
    let shares = &memory.shares;
    let settings = local_settings(&config)?;
    let runtime = rt::System::new();
    let lock = match config.inmem {
        true => None,
        false => Some(runtime.block_on(until_space(|| DataDirLock::pin(&mut config.data_dir)))?),
    };
    let mode = match config.mode {
        NodeMode::Etcd => Mode::Plain,
        NodeMode::Native => Mode::of(&config)?,
    };
    let listeners = Listeners::bind(&config, etcd)?;
    if let Some(bytes) = shares.socket_buffer_bytes {
        listeners.limit_buffers(bytes);
    }
    let setup = NodeSetup { config: &config, memory: &memory, security: None, etcd };
    let mut serving = Box::pin(serve(setup, mode, settings, restorer, listeners));
    let result = runtime.block_on(async {
        tokio::select! {
            result = &mut serving => result,
            // The node skips the orderly stop. If the path is not pinned, that would write to the directory that now has the name.
            Some(moved) = OptionFuture::from(lock.as_ref().map(DataDirLock::moved)) => Err(moved.into()),
        }
    });
    // Dropping the runtime would wait for its blocking threads, and one may read from a disk that hangs. Until the
    // process ends they may use the data directory, so it stays locked.
    std::mem::forget((serving, runtime, lock));
    result
}

/// Many systems allow a process few open files until it asks for more, and each connection takes one.
fn allow_open_files() {
    /// macOS reports no hard limit, but may refuse a soft limit above its `OPEN_MAX`.
    const OPEN_FILES_FALLBACK: u64 = 10_240;
    let limit = getrlimit(Resource::Nofile);
    let raise = |current| setrlimit(Resource::Nofile, Rlimit { current, ..limit });
    if raise(limit.maximum).is_err() {
        // With fewer files, the node serves fewer connections.
        let _ = raise(limit.current.map(|files| files.max(OPEN_FILES_FALLBACK)));
    }
}

async fn serve(
    setup: NodeSetup<'_>,
    mode: Mode,
    settings: LocalSettings,
    restorer: Option<Arc<dyn Restorer>>,
    Listeners { http, raft, etcd }: Listeners,
) -> Result<(), Failure> {
    let config = setup.config;
    let mut signalled = pin!(signalled()?);
    let security = tokio::select! {
        security = prepare_directory(mode, config) => security?,
        () = &mut signalled => return Ok(()),
    };
    let setup = NodeSetup { security: security.as_ref(), ..setup };
    let backup = ContinuousBackup::new(config, &settings);
    let options = Options { backup: backup.progress.clone(), settings, ..setup.actor_options() };
    let boot_options = setup.boot_options(restorer, raft, &options);
    let notices = options.start_notice.clone();
    let system = System::start(setup.info(), options);
    rt::spawn(backup.start(system.handle()));
    // The servers start before the boot, so that a node that waits for others can be examined.
    let (servers, server) = Servers::start(setup, http, etcd, &system.handle())?;
    let mut ended = pin!(ended(&system, server, signalled));

    let booted = tokio::select! {
        booted = boot(boot_options) => booted.map_err(|error| match error {
            BootError::Removed(reason) => removed(reason, config),
            other => other.into(),
        }),
        outcome = &mut ended => return stop(outcome, &servers, &system, None).await,
    };
    let consensus = match booted {
        Ok(consensus) => consensus,
        Err(failure) => return stop(Err(failure), &servers, &system, None).await,
    };
    let starts_over = tokio::select! {
        served = take_part(setup, &system, &consensus, &notices) => served.map(|()| true),
        failure = failure_of(&consensus, config) => Err(failure),
        outcome = ended => outcome.map(|()| false),
    };
    let starts_over = stop(starts_over, &servers, &system, Some(&consensus)).await?;
    if starts_over {
        abandon_cluster(&consensus)?;
        return Err(start_again());
    }
    Ok(())
}

/// Reads and checks the security files, and only then writes. So a start that fails on a mistake keeps its ballast. A node that joins
/// waits here for the cluster secret.
async fn prepare_directory(mode: Mode, config: &Config) -> Result<Option<Security>, Failure> {
    let security = Security::load(mode, config).await?;
    if let Some(data_dir) = config.disk_dir()
        && let Err(error) = make_room_to_start(&data_dir, &disk_settings(config))
    {
        log::warn!("disk: cannot release a part of the ballast file: {error}");
    }
    Security::save(security.as_ref(), config).await?;
    Ok(security)
}

/// Lets the node serve clients. Returns if it has to give up its cluster and start again.
async fn take_part(
    NodeSetup { config, security, etcd, .. }: NodeSetup<'_>,
    system: &System,
    consensus: &Consensus,
    notices: &watch::Sender<Option<Notice>>,
) -> Result<(), Failure> {
    if let Some(etcd) = etcd {
        // Until a majority has committed the takeover, etcd must be able to start again from its files.
        if !etcd.layout.is_settled() {
            wait_for_majority(consensus, notices).await;
        }
        etcd.retire_etcd()?;
    }
    if let Some(security) = security {
        security.set_node_id(consensus.status().node.id);
    }
    let node = system.handle();
    system.attach(consensus.clone());
    rt::spawn(node.clone().announce_flags());
    match etcd {
        Some(etcd) => rt::spawn(announce_member(consensus.clone(), node, etcd.member.clone())),
        None => rt::spawn(announce_ready(consensus.clone(), node, config.clone(), security.cloned())),
    };
    consensus.starts_over().await;
    Ok(())
}

async fn failure_of(consensus: &Consensus, config: &Config) -> Failure {
    tokio::select! {
        reason = consensus.failed() => Failure::Fatal(reason),
        ShutdownReason { reason, is_removed } = consensus.dismissed() => match is_removed {
            true => removed(reason, config),
            false => Failure::Other(reason),
        },
    }
}

fn removed(reason: String, config: &Config) -> Failure {
    Failure::Removed { reason, code: config.exit_code_when_removed as i32 }
}

/// Resolves with the first signal to stop, and logs it.
fn signalled() -> Result<impl Future<Output = ()>, Failure> {
    let listen = |kind| signal(kind).map_err(|e| Failure::Other(format!("cannot listen for signals: {e}")));
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    Ok(async move {
        let signal = tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        };
        log::info!("{signal}: stopping");
    })
}

async fn announce_ready(consensus: Consensus, node: NodeHandle, config: Config, security: Option<Security>) {
    rt::spawn(node.clone().announce_etcd_address(config.advertise_etcd_addr.clone().unwrap_or_default()));
    wait_for_leader(&consensus).await;
    node.wait_started().await;
    if security.as_ref().is_some_and(|security| security.has_new_secret) {
        print_first_steps(&config);
    }
    let scheme = if security.is_some() { "https" } else { "http" };
    log::info!("ready: {scheme}://{}", config.advertise_haddr);
    report_ready();
}

/// Scripts that start etcd wait for these words.
async fn announce_member(consensus: Consensus, node: NodeHandle, member: EtcdMember) {
    let urls = member.client_urls.join(",");
    wait_for_leader(&consensus).await;
    node.announce_etcd_member(member).await;
    node.wait_started().await;
    log::info!("ready to serve client requests: {urls}");
    report_ready();
}

/// Returns when the node has to stop, unless consensus is the reason.
async fn ended(
    system: &System,
    server: Option<HttpTask>,
    signalled: impl Future<Output = ()>,
) -> Result<(), Failure> {
    tokio::select! {
        () = signalled => Ok(()),
        reason = system.escalated() => Err(Failure::Fatal(reason)),
        Some(ended) = OptionFuture::from(server) => {
            let error = ended.map_err(io::Error::from).and_then(|ended| ended).err();
            let reason = error.map_or("it stopped".into(), |e| e.to_string());
            Err(Failure::Other(format!("HTTP server: {reason}")))
        }
    }
}

/// Stops the parts of the node. Returns `outcome`, or a failure if they do not stop in time.
async fn stop<T>(
    outcome: Result<T, Failure>,
    servers: &Servers,
    system: &System,
    consensus: Option<&Consensus>,
) -> Result<T, Failure> {
    if matches!(outcome, Err(Failure::Fatal(_))) {
        // The next start must know which data is corrupt. Nothing else can be trusted to stop in order.
        if let Some(consensus) = consensus {
            consensus.mark_corruption().await;
        }
        servers.stop(false).await;
        return outcome;
    }
    let is_removed = matches!(outcome, Err(Failure::Removed { .. }));
    let stop = async {
        if is_removed {
            sleep(REMOVED_RESPONSE_TIME).await;
        }
        // The requests in flight end first, because they need consensus. On a removed node, they would only wait for their deadlines.
        servers.stop(!is_removed).await;
        system.shutdown().await;
        if let Some(consensus) = consensus {
            consensus.mark_corruption().await;
            consensus.shutdown().await;
        }
    };
    match timeout(SHUTDOWN_TIMEOUT, stop).await {
        Ok(()) => outcome,
        Err(_) => Err(Failure::Other(format!(
            "did not stop within {SHUTDOWN_TIMEOUT:?}, so the node exits without finishing its shutdown: \
             no acknowledged write is lost, but check whether its disk is full or hangs"
        ))),
    }
}

/// Starts the program again in the same process, because a process has only one consensus. So a node needs no supervisor for that.
/// Returns only if it fails. The exit code then asks the supervisor for the restart.
fn start_again() -> Failure {
    stderr_queue::drain();
    let mut args = env::args_os();
    let name = args.next().unwrap_or_default();
    let error =
        program().map_or_else(|error| error, |program| Command::new(program).arg0(name).args(args).exec());
    Failure::Fatal(format!("this node must be started again, and cannot do that itself: {error}"))
}

/// Returns the path by which the program was started, because the process is named after it. That may be a link with the name `etcd`.
#[cfg(target_os = "linux")]
fn program() -> io::Result<PathBuf> {
    let started = rustix::param::linux_execfn().to_str();
    started.map_or_else(|_| env::current_exe(), std::path::absolute)
}

#[cfg(not(target_os = "linux"))]
fn program() -> io::Result<PathBuf> {
    env::current_exe()
}
