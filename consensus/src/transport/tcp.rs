//! The byte streams between nodes: TCP, or whatever a test puts in its place.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::OnceLock;

use futures::future::{select_all, BoxFuture};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use vaultdb_client::resolver;

/// Like the table of the resolver, this belongs to the process.
static SOURCE_IP: OnceLock<IpAddr> = OnceLock::new();

/// Makes all later connections to peers come from this address. Otherwise the system chooses one. Only the first call counts.
pub fn call_peers_from(ip: IpAddr) {
    SOURCE_IP.get_or_init(|| ip);
}

pub struct Connection {
    pub read: Box<dyn AsyncRead + Send + Unpin>,
    pub write: Box<dyn AsyncWrite + Send + Unpin>,
    /// Of the other end, if the network has such addresses.
    pub ip: Option<IpAddr>,
}

/// The host, without the brackets of an IPv6 address, and the port.
pub(crate) fn split_address(addr: &str) -> Option<(&str, u16)> {
    let (host, port) = addr.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']), port.parse().ok()?))
}

pub(crate) fn needs_name_server(host: &str) -> bool {
    host != "localhost" && host.parse::<IpAddr>().is_err()
}

pub trait Dial: Send + Sync + 'static {
    fn dial<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Connection>>;

    /// Also returns the IP address at which the other end can call this node, if the network has such addresses.
    fn dial_with_own_ip<'a>(
        &'a self,
        addr: &'a str,
    ) -> BoxFuture<'a, io::Result<(Connection, Option<IpAddr>)>> {
        Box::pin(async move { Ok((self.dial(addr).await?, None)) })
    }
}

pub trait Accept: Send + 'static {
    /// Called once, on the consensus runtime, before the first `accept`.
    fn start(&mut self) -> io::Result<()>;
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Connection>>;
}

fn halves(stream: TcpStream) -> io::Result<Connection> {
    // Small frames must not wait for an acknowledgement of the one before (RFC 896).
    stream.set_nodelay(true)?;
    let ip = stream.peer_addr().ok().map(|other| other.ip().to_canonical());
    let (read, write) = stream.into_split();
    Ok(Connection { read: Box::new(read), write: Box::new(write), ip })
}

async fn connect(addr: &str) -> io::Result<TcpStream> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "not an address of the form host:port");
    let (host, port) = split_address(addr).ok_or_else(invalid)?;
    let Some(&source) = SOURCE_IP.get() else { return resolver::connect(host, port).await };
    let mut last_error = io::ErrorKind::AddrNotAvailable.into();
    for address in resolver::addresses(host, port).await? {
        match connect_from(source, address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

async fn connect_from(source: IpAddr, address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Behind a NAT, the machine lacks the address. The peer decides whether another one will do.
    if let Err(error) = socket.bind((source, 0).into()) {
        log::warn!("cannot call {address} from {source}: {error}; the system chooses another address");
    }
    socket.connect(address).await
}

#[derive(Default)]
pub struct Tcp {
    /// Of this node's Raft port; `None` if it is not to be told.
    pub listen_ip: Option<IpAddr>,
}

impl Dial for Tcp {
    fn dial<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move { halves(connect(addr).await?) })
    }

    fn dial_with_own_ip<'a>(
        &'a self,
        addr: &'a str,
    ) -> BoxFuture<'a, io::Result<(Connection, Option<IpAddr>)>> {
        Box::pin(async move {
            let stream = connect(addr).await?;
            let own_ip = match self.listen_ip {
                // Of all interfaces, the one that leads to the peer.
                Some(ip) if ip.is_unspecified() => Some(stream.local_addr()?.ip()),
                ip => ip,
            };
            Ok((halves(stream)?, own_ip))
        })
    }
}

/// Bound before consensus starts, so that an address in use is reported first.
pub struct TcpAccept {
    bound: Vec<std::net::TcpListener>,
    listeners: Vec<TcpListener>,
}

impl TcpAccept {
    pub fn new(bound: impl IntoIterator<Item = std::net::TcpListener>) -> Self {
        Self { bound: bound.into_iter().collect(), listeners: Vec::new() }
    }
}

impl Accept for TcpAccept {
    fn start(&mut self) -> io::Result<()> {
        for bound in self.bound.drain(..) {
            bound.set_nonblocking(true)?;
            self.listeners.push(TcpListener::from_std(bound)?);
        }
        Ok(())
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async move {
            if self.listeners.is_empty() {
                return Err(io::ErrorKind::NotConnected.into());
            }
            let (accepted, ..) =
                select_all(self.listeners.iter().map(|listener| Box::pin(listener.accept()))).await;
            halves(accepted?.0)
        })
    }
}
