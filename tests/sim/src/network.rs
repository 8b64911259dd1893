//! The simulated network: messages are delayed, or lost and sent again as in TCP. Each direction of a link can be blocked.
//!
//! Invariant: the bytes of a connection arrive in order, or the connection breaks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, BoxFuture};
use parking_lot::Mutex;
use tokio::io::{duplex, split, AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, sleep_until, Instant};
use vaultdb_consensus::transport::{Accept, Connection, Dial};
use vaultdb_kv::faults::PACKET_BYTES;

use crate::random::Random;

/// Size of the buffer at each end.
const BUFFER_BYTES: usize = 256 << 10;
/// Chunks of one connection in flight.
const CHUNKS_MAX: usize = 64;
const CHUNK_BYTES: usize = 64 << 10;
/// The delay of a lost segment, and the maximum time until a connection continues after a block.
const RETRANSMIT_US: u64 = 200_000;

const HEAVY_LOSS_ONE_IN: u64 = 10;

/// (from, to) by address.
type Direction = (String, String);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Impairment {
    /// What the address sends gets stuck at the first chunk that needs a full packet.
    LosesLarge,
    /// Nothing passes on the connections that others open to the address.
    ClosedPort,
}

struct State {
    impaired: BTreeMap<String, Impairment>,
    random: Random,
    listeners: BTreeMap<String, mpsc::UnboundedSender<DuplexStream>>,
    blocked: BTreeSet<Direction>,
    /// Number of crashes of each address. A crash breaks its connections.
    crashes: BTreeMap<String, u64>,
    /// Minimum and maximum.
    delay_us: (u64, u64),
    /// One in this many messages is lost and sent again; 0: none.
    lose_one_in: u64,
    loses_many: bool,
    /// Additional delay for each byte to or from an address.
    ns_per_byte: BTreeMap<String, u64>,
}

pub struct Network {
    state: Mutex<State>,
    /// Notifies existing connections of a block or crash.
    changed: watch::Sender<()>,
    /// In the simulator's own process. Transports all messages.
    runtime: Handle,
}

impl Network {
    pub fn new(random: Random, delay_us: (u64, u64), lose_one_in: u64) -> Arc<Self> {
        let state = State {
            random,
            impaired: BTreeMap::new(),
            listeners: BTreeMap::new(),
            blocked: BTreeSet::new(),
            crashes: BTreeMap::new(),
            delay_us,
            lose_one_in,
            loses_many: false,
            ns_per_byte: BTreeMap::new(),
        };
        Arc::new(Self { state: Mutex::new(state), changed: watch::channel(()).0, runtime: Handle::current() })
    }

    /// Blocks one direction until [`Network::unblock`].
    pub fn block(&self, from: &str, to: &str) {
        self.state.lock().blocked.insert((from.to_owned(), to.to_owned()));
        self.changed.send_replace(());
    }

    pub fn unblock(&self, from: &str, to: &str) {
        self.state.lock().blocked.remove(&(from.to_owned(), to.to_owned()));
        self.changed.send_replace(());
    }

    pub fn impair(&self, addr: &str, impairment: Option<Impairment>) {
        match impairment {
            Some(impairment) => self.state.lock().impaired.insert(addr.to_owned(), impairment),
            None => self.state.lock().impaired.remove(addr),
        };
        self.changed.send_replace(());
    }

    /// 0: normal speed.
    pub fn slow_down(&self, addr: &str, ns_per_byte: u64) {
        self.state.lock().ns_per_byte.insert(addr.to_owned(), ns_per_byte);
    }

    /// For all links.
    pub fn lose_many(&self, many: bool) {
        self.state.lock().loses_many = many;
    }

    /// Breaks all connections of an address after its process has ended.
    pub fn crash(&self, addr: &str) {
        let mut state = self.state.lock();
        *state.crashes.entry(addr.to_owned()).or_default() += 1;
        state.listeners.remove(addr);
        drop(state);
        self.changed.send_replace(());
    }

    pub fn listen(&self, addr: &str) -> Box<dyn Accept> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.state.lock().listeners.insert(addr.to_owned(), sender);
        Box::new(Listener(receiver))
    }

    pub fn dialler(self: &Arc<Self>, from: &str) -> Arc<dyn Dial> {
        Arc::new(Dialler { network: self.clone(), from: from.to_owned() })
    }

    /// Number of crashes of both ends.
    fn crashes(&self, direction: &Direction) -> u64 {
        let state = self.state.lock();
        [&direction.0, &direction.1].into_iter().filter_map(|addr| state.crashes.get(addr)).sum()
    }

    fn delay(&self, direction: &Direction, bytes: usize) -> Duration {
        let mut state = self.state.lock();
        let (least, most) = state.delay_us;
        let lose_one_in = if state.loses_many { HEAVY_LOSS_ONE_IN } else { state.lose_one_in };
        let lost_us = if state.random.one_in(lose_one_in) { RETRANSMIT_US } else { 0 };
        let us = state.random.between(least, most) + lost_us;
        let slowest =
            [&direction.0, &direction.1].into_iter().filter_map(|addr| state.ns_per_byte.get(addr)).max();
        Duration::from_micros(us) + Duration::from_nanos(slowest.unwrap_or(&0) * bytes as u64)
    }

    /// Waits until this many bytes pass in the direction, on a connection that was opened to `called`.
    async fn unblocked(&self, direction: &Direction, called: &str, bytes: usize) {
        let mut changed = self.changed.subscribe();
        let is_blocked = |State { blocked, impaired, .. }: &State| {
            blocked.contains(direction)
                || impaired.get(called) == Some(&Impairment::ClosedPort)
                || (bytes > PACKET_BYTES && impaired.get(&direction.0) == Some(&Impairment::LosesLarge))
        };
        while is_blocked(&self.state.lock()) {
            drop(changed.changed().await);
            let noticed = self.state.lock().random.below(RETRANSMIT_US);
            sleep(Duration::from_micros(noticed)).await;
        }
    }

    /// Transports one direction of a connection until it is closed or an end crashes.
    async fn transport(
        self: Arc<Self>,
        direction: Direction,
        called: String,
        mut from: ReadHalf<DuplexStream>,
        mut to: WriteHalf<DuplexStream>,
    ) {
        let before = self.crashes(&direction);
        let (sender, mut queue) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
        let take = async {
            let mut due = Instant::now();
            let mut chunk = vec![0; CHUNK_BYTES];
            // Either end may close the connection at any time.
            while let Ok(bytes @ 1..) = from.read(&mut chunk).await {
                due = due.max(Instant::now() + self.delay(&direction, bytes));
                if sender.send((due, chunk[..bytes].to_vec())).await.is_err() {
                    break;
                }
            }
            drop(sender);
        };
        let give = async {
            while let Some((due, chunk)) = queue.recv().await {
                sleep_until(due).await;
                self.unblocked(&direction, &called, chunk.len()).await;
                if to.write_all(&chunk).await.is_err() {
                    break;
                }
            }
            drop(to.shutdown().await);
        };
        let crashed = async {
            let mut changed = self.changed.subscribe();
            while self.crashes(&direction) == before {
                drop(changed.changed().await);
            }
        };
        tokio::select! {
            _ = join(take, give) => {}
            () = crashed => {}
        }
    }
}

struct Dialler {
    network: Arc<Network>,
    from: String,
}

impl Dial for Dialler {
    fn dial<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move {
            let network = &self.network;
            let (there, back) = ((self.from.clone(), addr.to_owned()), (addr.to_owned(), self.from.clone()));
            // The caller has its own timeout.
            network.unblocked(&there, addr, 0).await;
            network.unblocked(&back, addr, 0).await;
            sleep(network.delay(&there, 0)).await;
            let listener = network.state.lock().listeners.get(addr).cloned();
            let (near, near_end) = duplex(BUFFER_BYTES);
            let (far_end, far) = duplex(BUFFER_BYTES);
            let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
            listener.ok_or_else(refused)?.send(far).map_err(|_| refused())?;
            let ((near_read, near_write), (far_read, far_write)) = (split(near_end), split(far_end));
            network.runtime.spawn(network.clone().transport(there, addr.into(), near_read, far_write));
            network.runtime.spawn(network.clone().transport(back, addr.into(), far_read, near_write));
            Ok(connection(near))
        })
    }
}

struct Listener(mpsc::UnboundedReceiver<DuplexStream>);

impl Accept for Listener {
    fn start(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async move { Ok(connection(self.0.recv().await.ok_or(io::ErrorKind::NotConnected)?)) })
    }
}

fn connection(stream: DuplexStream) -> Connection {
    let (read, write) = split(stream);
    Connection { read: Box::new(read), write: Box::new(write), ip: None }
}
