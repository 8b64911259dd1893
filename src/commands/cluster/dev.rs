//! `vaultdb dev`: a cluster on this machine with temporary data, one child process for each node.
//!
//! Invariant: no node outlives this process.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Parser;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use vaultdb_client::{Client, Credentials, Limits};

use crate::commands::block_on::block_on;
use crate::failure::Failure;
use crate::parent_process;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const START_TIMEOUT: Duration = Duration::from_secs(60);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Long enough to see the failure on the dashboard.
const RESTART_DELAY: Duration = Duration::from_secs(5);
/// Between the HTTP port and the Raft port of a node, as in the default settings.
const RAFT_PORT_OFFSET: u16 = 1_000;
/// Of the first node; the others follow.
const ETCD_PORT: u16 = 2_379;

/// Start a cluster on this machine to try VaultDB. Ctrl-C stops it and deletes its data
#[derive(Debug, Parser)]
pub struct Dev {
    /// Number of nodes
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=7))]
    nodes: u16,
    /// HTTP port of the first node; the others follow. Ports in use are replaced by free ones. 0: any free ports
    #[arg(long, default_value_t = 11_000)]
    port: u16,
}

impl Dev {
    /// Runs until a signal arrives.
    ///
    /// # Errors
    /// If the nodes do not start.
    pub fn run(self) -> Result<(), Failure> {
        self.supervise().map_err(|error| Failure::Other(format!("cannot run the cluster: {error}")))
    }

    fn supervise(&self) -> io::Result<()> {
        let signalled = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register(signal, signalled.clone())?;
        }
        // Declared before the nodes, so that it is deleted after they have stopped.
        let dir = tempfile::Builder::new().prefix("vaultdb-dev-").tempdir()?;
        let mut nodes = self.start_nodes(dir.path())?;
        let started = Instant::now();
        let mut is_ready = false;
        while !signalled.load(Ordering::Relaxed) {
            if is_ready {
                nodes.iter_mut().try_for_each(Node::restart_if_due)?;
            } else if are_ready(&mut nodes, started)? {
                is_ready = true;
                say(&first_steps(&nodes, dir.path()));
            }
            sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn start_nodes(&self, dir: &Path) -> io::Result<Vec<Node>> {
        let ports = self.choose_ports()?;
        let (http, others) = ports.split_at(self.nodes.into());
        let (raft, etcd) = others.split_at(self.nodes.into());
        let peers = http.iter().map(|port| format!(":{port}")).collect::<Vec<_>>().join(",");
        let start = |(i, ((&port, raft), &etcd_port))| {
            let name = format!("node{i}");
            let log = dir.join(format!("{name}.log"));
            let mut command = node_command(&log)?;
            command.args(["-id", &name, "-haddr", &format!(":{port}"), "-raddr", &format!(":{raft}")]);
            command.args(["--etcd-addr", &format!(":{etcd_port}")]);
            if self.nodes > 1 {
                command.args(["--bootstrap-expect", &self.nodes.to_string(), "--peers", &peers]);
            }
            let process = command.arg(dir.join(&name)).spawn()?;
            Ok(Node { name, port, etcd_port, log, command, process, exited: None })
        };
        http.iter().zip(raft).zip(etcd).enumerate().map(start).collect()
    }

    /// The HTTP ports, then those for Raft, then those for etcd clients.
    fn choose_ports(&self) -> io::Result<Vec<u16>> {
        let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
        let offsets = (0..self.nodes).chain(RAFT_PORT_OFFSET..RAFT_PORT_OFFSET + self.nodes);
        let preferred = offsets.map(|offset| self.port.checked_add(offset));
        let preferred = preferred.chain((ETCD_PORT..ETCD_PORT + self.nodes).map(Some));
        let preferred = preferred.map(|port| port.filter(|_| self.port != 0));
        // All are open at once, so that they differ.
        let open: Vec<_> = preferred.map(|port| bind(port.unwrap_or(0)).or_else(|_| bind(0))).collect();
        open.into_iter().map(|listener| Ok(listener?.local_addr()?.port())).collect()
    }
}

fn node_command(log: &Path) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    // The shell may have the settings of a real node, such as the cluster to join.
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("VAULTDB_")) {
        command.env_remove(name);
    }
    // No cluster knows these nodes.
    command.env("VAULTDB_FOUNDING_WAIT_MS", "0");
    parent_process::tie_to_this_process(&mut command);
    // In its own process group, the node does not get the terminal's Ctrl-C.
    command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(log)?);
    Ok(command)
}

struct Node {
    name: String,
    port: u16,
    etcd_port: u16,
    log: PathBuf,
    command: Command,
    process: Child,
    exited: Option<Instant>,
}

impl Node {
    fn is_ready(&self) -> bool {
        let address = format!("127.0.0.1:{}", self.port);
        let client =
            Client::new(Limits { timeout: PROBE_TIMEOUT, ..Limits::default() }, Credentials::default());
        block_on(async { client.get(&address, "/readyz").await.map_err(Failure::other) }).is_ok()
    }

    fn restart_if_due(&mut self) -> io::Result<()> {
        let Some(status) = self.process.try_wait()? else { return Ok(()) };
        // These codes say that a restart does not help. For example, the node was removed from the cluster.
        let is_final = matches!(status.code(), Some(1 | 2));
        match self.exited {
            None => {
                self.exited = Some(Instant::now());
                let next = match is_final {
                    true => format!("see {}", self.log.display()),
                    false => format!("restarting it in {} s", RESTART_DELAY.as_secs()),
                };
                say(&format!("{} stopped ({status}); {next}", self.name));
            }
            Some(exited) if !is_final && exited.elapsed() >= RESTART_DELAY => {
                (self.process, self.exited) = (self.command.spawn()?, None);
                say(&format!("{} restarted with pid {}", self.name, self.process.id()));
            }
            Some(_) => {}
        }
        Ok(())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The node's data is deleted next, so it needs no clean stop.
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// # Errors
/// If a node has exited or takes too long.
fn are_ready(nodes: &mut [Node], started: Instant) -> io::Result<bool> {
    let mut are_ready = true;
    for node in nodes {
        let has_exited = node.process.try_wait()?.is_some();
        let is_ready = node.is_ready();
        if has_exited || (!is_ready && started.elapsed() > START_TIMEOUT) {
            let log = fs::read_to_string(&node.log)?;
            let last_line = log.lines().last().unwrap_or("its log is empty");
            return Err(io::Error::other(format!("{} did not start: {last_line}", node.name)));
        }
        are_ready &= is_ready;
    }
    Ok(are_ready)
}

fn first_steps(nodes: &[Node], dir: &Path) -> String {
    let row = |node: &Node| format!("  {}  localhost:{}  pid {}\n", node.name, node.port, node.process.id());
    let table: String = nodes.iter().map(row).collect();
    let first = nodes[0].port;
    let last = nodes[nodes.len() - 1].port;
    let etcd = nodes[0].etcd_port;
    format!(
        "VaultDB is running. Ctrl-C stops it and deletes its data.\n\n\
         {table}\n\
         Dashboard:      http://localhost:{first}/\n\
         etcd clients:   localhost:{etcd}\n\
         Data and logs:  {}\n\n\
         Store and read a key in another terminal:\n\n  \
         curl -X POST localhost:{first}/key -d '{{\"hello\": \"world\"}}'\n  \
         curl localhost:{last}/key/hello\n\n\
         ready: http://localhost:{first}",
        dir.display()
    )
}

fn say(text: &str) {
    // The cluster keeps running if nobody reads this.
    let _ = writeln!(io::stdout(), "{text}");
}
