//! Forwards the TCP connections between the nodes of a cluster on this machine, and delays both directions. Unlike netem, it
//! needs neither root nor a kernel module. Bytes keep their order, and none arrives early.

use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Parser;
use etcd_load::Timer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

const CHUNK_BYTES_MAX: usize = 64 * 1024;
/// In each direction of a connection. With more under way, the sender waits.
const CHUNKS_MAX: usize = 4096;

/// Delays the connections between nodes on 127.0.0.1.
#[derive(Debug, Parser)]
struct Args {
    /// The port that the first node advertises. The other nodes have the following ones
    #[arg(long, value_name = "PORT")]
    listen: u16,
    /// The port on which the first node listens
    #[arg(long, value_name = "PORT")]
    target: u16,
    /// The process of each node
    #[arg(long, value_name = "PID", value_delimiter = ',', required = true)]
    processes: Vec<u32>,
    /// From the first node to each node, then from the second, and so on
    #[arg(long, value_name = "N", value_delimiter = ',', required = true)]
    round_trips_us: Vec<u64>,
}

fn main() -> io::Result<()> {
    let args = Arc::new(Args::parse());
    if args.round_trips_us.len() != args.processes.len().pow(2) {
        return Err(io::Error::other("--round-trips-us needs a number for each pair of --processes"));
    }
    tokio::runtime::Builder::new_current_thread().enable_io().build()?.block_on(async {
        let mut listeners = JoinSet::new();
        for node in (0..=u16::MAX).take(args.processes.len()) {
            listeners.spawn(listen(Arc::clone(&args), node));
        }
        listeners.join_next().await.expect("there is at least one process")?
    })
}

async fn listen(args: Arc<Args>, node: u16) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.listen + node)).await?;
    loop {
        let (caller, _) = listener.accept().await?;
        // An error closes the connection, and the node connects again.
        tokio::spawn(forward(Arc::clone(&args), caller, node));
    }
}

async fn forward(args: Arc<Args>, caller: TcpStream, to: u16) -> io::Result<()> {
    let (processes, ports) = (args.processes.clone(), [caller.peer_addr()?.port(), args.listen + to]);
    let from = tokio::task::spawn_blocking(move || owner(&processes, ports)).await??;
    let delay = Duration::from_micros(args.round_trips_us[from * args.processes.len() + usize::from(to)]) / 2;
    let callee = TcpStream::connect((Ipv4Addr::LOCALHOST, args.target + to)).await?;
    caller.set_nodelay(true)?;
    callee.set_nodelay(true)?;
    let ((from_caller, to_caller), (from_callee, to_callee)) = (caller.into_split(), callee.into_split());
    for (reader, writer) in [(from_caller, to_callee), (from_callee, to_caller)] {
        let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
        tokio::spawn(receive(reader, sender, delay));
        tokio::spawn(deliver(receiver, writer));
    }
    Ok(())
}

/// Which of `processes` has the socket with this local and remote port. All nodes connect from the same address, so only the
/// kernel can tell them apart.
fn owner(processes: &[u32], ports: [u16; 2]) -> io::Result<usize> {
    let [local, remote] = ports.map(|port| format!(":{port:04X}"));
    let sockets = fs::read_to_string("/proc/net/tcp")?;
    let link = sockets.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, from, to, _, _, _, _, _, _, inode, ..] if from.ends_with(&local) && to.ends_with(&remote) => {
            Some(format!("socket:[{inode}]"))
        }
        _ => None,
    });
    let link = link.ok_or(io::ErrorKind::NotFound)?;
    let has_socket = |process: &u32| {
        let mut files = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
        files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target == Path::new(&link)))
    };
    Ok(processes.iter().position(has_socket).ok_or(io::ErrorKind::NotFound)?)
}

/// Bytes, and when they arrive.
type Chunk = (Instant, Vec<u8>);

async fn receive(mut reader: OwnedReadHalf, chunks: mpsc::Sender<Chunk>, delay: Duration) {
    let mut buffer = vec![0; CHUNK_BYTES_MAX];
    while let Ok(length @ 1..) = reader.read(&mut buffer).await {
        if chunks.send((Instant::now() + delay, buffer[..length].to_vec())).await.is_err() {
            return;
        }
    }
}

/// Dropping `writer` passes the end of the stream on.
async fn deliver(mut chunks: mpsc::Receiver<Chunk>, mut writer: OwnedWriteHalf) -> io::Result<()> {
    let mut timer = Timer::new()?;
    while let Some((due, bytes)) = chunks.recv().await {
        timer.sleep_until(due).await?;
        writer.write_all(&bytes).await?;
    }
    Ok(())
}
