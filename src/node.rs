//! Runs a node: starts its parts in order, waits for a reason to end, and stops them in order.

use std::future::Future;
use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use actix_web::rt;
use futures::future::OptionFuture;
use rustix::process::{getrlimit, setrlimit, Resource, Rlimit};
use rustix::thread::disable_transparent_huge_pages;
use tokio::signal::unix::{signal, SignalKind};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use vaultdb_actors::{LocalSettings, NodeHandle, System};
use vaultdb_config::{Config, MemoryShares};
use vaultdb_consensus::bootstrap::{boot, wait_for_leader, Restorer};
use vaultdb_consensus::Consensus;
use vaultdb_edge::{limit_buffers, Edge};
use vaultdb_etcd::EtcdServer;
use vaultdb_kv::{DiskBudget, Faults};
use vaultdb_web::ServerHandle;

use crate::cluster_settings::local_settings;
use crate::continuous_backup::ContinuousBackup;
use crate::data_dir_lock::DataDirLock;
use crate::failure::Failure;
use crate::logging::start_logging;
use crate::memory::Memory;
use crate::node_options::{
    actor_options, boot_options, edge_options, etcd_options, log_options, node_info, store_options,
    web_options,
};
use crate::parent_process::exit_with_parent;
use crate::security::{print_first_steps, Mode, Security};

/// Longest shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(9_500);

/// Runs until a signal or a failure. The process must end then: the data directory stays locked.
///
/// # Errors
/// [`Failure`].
pub fn run(restorer: Option<Arc<dyn Restorer>>, mut config: Config) -> Result<(), Failure> {
    exit_with_parent()?;
    start_logging(&config.log);
    allow_open_files();
    // The kernel clears 2 MiB for the first byte of each huge page. That doubles the time to start and takes half as much memory again.
    let _ = disable_transparent_huge_pages(true);
    for warning in vaultdb_config::warnings(&config) {
        log::warn!("{warning}");
    }
    let memory = Memory::of(&config)?;
    let shares = &memory.shares;
    let settings = local_settings(&config)?;
    let lock = match config.inmem {
        true => None,
        false => Some(DataDirLock::pin(&mut config.data_dir)?),
    };
    let mode = Mode::of(&config, store_options(shares), log_options(&config, shares))?;
    // Before anything on disk changes.
    let http = bind("HTTP", &config.haddr)?;
    let raft = bind("Raft", &config.raddr)?;
    let etcd = config.etcd_addr.as_ref().map(|address| bind("etcd", address)).transpose()?;
    if let Some(bytes) = shares.socket_buffer_bytes {
        if let Err(error) = etcd.iter().chain([&http]).try_for_each(|listener| limit_buffers(listener, bytes))
        {
            log::warn!(
                "cannot limit the buffers of sockets: {error}; slow clients may exceed the memory budget"
            );
        }
    }
    let runtime = rt::System::new();
    let mut serving =
        Box::pin(serve(&config, &memory, mode, settings, restorer, Listeners { http, raft, etcd }));
    let result = runtime.block_on(async {
        tokio::select! {
            result = &mut serving => result,
            // Without an orderly stop, which would write to the successor if the path is not pinned.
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
    let limit = getrlimit(Resource::Nofile);
    // With fewer files, the node serves fewer connections.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

/// Binds the first address of the name, IPv4 before IPv6.
fn bind(what: &str, addr: &str) -> Result<TcpListener, Failure> {
    let bind = || -> io::Result<TcpListener> {
        let mut resolved: Vec<SocketAddr> = addr.to_socket_addrs()?.collect();
        resolved.sort_by_key(SocketAddr::is_ipv6);
        TcpListener::bind(&resolved[..])
    };
    bind().map_err(|e| cannot_listen(what, addr, &e))
}

fn cannot_listen(what: &str, addr: &str, error: &io::Error) -> Failure {
    Failure::Other(format!("cannot listen on {what} address {addr}: {error}"))
}

struct Listeners {
    http: TcpListener,
    raft: TcpListener,
    etcd: Option<TcpListener>,
}

async fn serve(
    config: &Config,
    memory: &Memory,
    mode: Mode,
    settings: LocalSettings,
    restorer: Option<Arc<dyn Restorer>>,
    Listeners { http, raft, etcd }: Listeners,
) -> Result<(), Failure> {
    let mut signalled = pin!(signalled()?);
    let security = tokio::select! {
        security = Security::start(mode, config) => security?,
        () = &mut signalled => return Ok(()),
    };
    let security = security.as_ref();
    let faults = Arc::new(Faults::default());
    let disk_budget = Arc::new(DiskBudget::new(&config.id, faults.clone()));
    let mut options = actor_options(config, memory, security, faults.clone(), disk_budget.clone());
    let backup = ContinuousBackup::new(config, &settings);
    (options.backup, options.settings) = (backup.progress.clone(), settings);
    let system = System::start(node_info(config), options);
    rt::spawn(backup.start(system.handle()));
    // Answers requests while the node waits for others, so that it can be examined.
    let (servers, server) = start_servers(config, &memory.shares, security, http, etcd, system.handle())?;
    let mut ended = pin!(ended(&system, server, signalled));

    let options = boot_options(config, &memory.shares, security, restorer, raft, faults, disk_budget);
    let booted = tokio::select! {
        booted = boot(options) => booted.map_err(Failure::from),
        outcome = &mut ended => return stop(outcome, &servers, &system, None).await,
    };
    let consensus = match booted {
        Ok(consensus) => consensus,
        Err(failure) => return stop(Err(failure), &servers, &system, None).await,
    };
    if let Some(security) = security {
        security.set_node_id(consensus.status().node.id);
    }
    system.attach(consensus.clone());
    rt::spawn(system.handle().announce_etcd_address(config.advertise_etcd_addr.clone().unwrap_or_default()));
    rt::spawn(system.handle().announce_flags());
    rt::spawn(announce_ready(consensus.clone(), system.handle(), config.clone(), security.cloned()));
    let outcome = tokio::select! {
        reason = consensus.failed() => Err(Failure::Unfit(reason)),
        reason = consensus.dismissed() => Err(Failure::Other(reason)),
        outcome = ended => outcome,
    };
    stop(outcome, &servers, &system, Some(&consensus)).await
}

/// The ports for clients.
struct Servers {
    http: ServerHandle,
    etcd: Option<EtcdServer>,
}

impl Servers {
    async fn stop(&self, graceful: bool) {
        let etcd = OptionFuture::from(self.etcd.as_ref().map(|etcd| etcd.stop(graceful)));
        tokio::join!(self.http.stop(graceful), etcd);
    }
}

/// Also returns the task of the HTTP server.
fn start_servers(
    config: &Config,
    shares: &MemoryShares,
    security: Option<&Security>,
    http: TcpListener,
    etcd: Option<TcpListener>,
    node: NodeHandle,
) -> Result<(Servers, JoinHandle<io::Result<()>>), Failure> {
    let options = web_options(config, shares, security);
    let etcd_options = etcd_options(config, shares, &options);
    let edge = Edge::start(&config.id, &edge_options(config, shares, security))
        .map_err(|error| Failure::Other(error.to_string()))?;
    let (server, http) = vaultdb_web::serve(http, shares.workers, options, edge.clone(), node.clone())
        .map_err(|error| Failure::Other(format!("HTTP server: {error}")))?;
    let etcd = etcd.map(|listener| EtcdServer::start(listener, etcd_options, edge, &node));
    let etcd = etcd.transpose().map_err(|error| Failure::Other(format!("etcd server: {error}")))?;
    Ok((Servers { http, etcd }, rt::spawn(server)))
}

/// Resolves with the first signal to stop, and logs it.
fn signalled() -> Result<impl Future<Output = ()>, Failure> {
    let listen = |kind| signal(kind).map_err(|e| Failure::Other(format!("cannot listen for signals: {e}")));
    let (mut terminate, mut interrupt) = (listen(SignalKind::terminate())?, listen(SignalKind::interrupt())?);
    Ok(async move {
        let signal = tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        };
        log::info!("{signal}: stopping");
    })
}

async fn announce_ready(consensus: Consensus, node: NodeHandle, config: Config, security: Option<Security>) {
    wait_for_leader(&consensus).await;
    node.wait_started().await;
    if let Some(security) = security.as_ref().filter(|security| security.is_founder) {
        print_first_steps(&config, security).await;
    }
    let scheme = if security.is_some() { "https" } else { "http" };
    log::info!("ready: {scheme}://{}", config.advertise_haddr);
}

/// Returns when the node has to stop, unless consensus is the reason.
async fn ended(
    system: &System,
    server: JoinHandle<io::Result<()>>,
    signalled: impl Future<Output = ()>,
) -> Result<(), Failure> {
    tokio::select! {
        () = signalled => Ok(()),
        reason = system.escalated() => Err(Failure::Unfit(reason)),
        ended = server => {
            let error = ended.map_err(io::Error::from).and_then(|ended| ended).err();
            let reason = error.map_or("it stopped".into(), |e| e.to_string());
            Err(Failure::Other(format!("HTTP server: {reason}")))
        }
    }
}

/// Returns the outcome, or that the node did not stop in time.
async fn stop(
    outcome: Result<(), Failure>,
    servers: &Servers,
    system: &System,
    consensus: Option<&Consensus>,
) -> Result<(), Failure> {
    if matches!(outcome, Err(Failure::Unfit(_))) {
        // The next start must know which data is corrupt. Nothing else can be trusted to stop in order.
        if let Some(consensus) = consensus {
            consensus.mark_corruption().await;
        }
        servers.stop(false).await;
        return outcome;
    }
    let stop = async {
        // First the requests in flight, which still need consensus.
        servers.stop(true).await;
        system.shutdown().await;
        if let Some(consensus) = consensus {
            consensus.mark_corruption().await;
            consensus.shutdown().await;
        }
    };
    match timeout(SHUTDOWN_TIMEOUT, stop).await {
        Ok(()) => outcome,
        Err(_) => Err(Failure::Other(format!("did not stop within {SHUTDOWN_TIMEOUT:?}"))),
    }
}
