//! The addresses of host names, for all connections that a node opens to other nodes. There is one table for the process.
//!
//! Invariant: once a name has had an address, nobody waits for the name server again, and no failure of it takes the address away.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper_util::client::legacy::connect::dns::Name;
use parking_lot::Mutex;
use tokio::net::{lookup_host, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;

/// Also limits the threads, since a name has one lookup at a time.
const NAMES_MAX: usize = 128;
/// A name that has addresses is looked up at most this often, and only when it is used.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Longest wait for the first address of a name. The lookup goes on, and serves the next caller.
const LOOKUP_WAIT_MAX: Duration = Duration::from_secs(10);

static RESOLVER: LazyLock<Resolver> =
    LazyLock::new(|| Resolver::new(|host| Ok((host, 0).to_socket_addrs()?.collect())));

/// Connects to the first known address of `host` that accepts.
///
/// # Errors
/// If the name never had an address, or none accepts.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    TcpStream::connect(&addresses(host, port).await?[..]).await
}

/// The known addresses of `host`, in the order in which to try them.
///
/// # Errors
/// If the name never had an address.
pub async fn addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![(ip, port).into()]);
    }
    let mut addresses = RESOLVER.resolve(host).await?;
    addresses.iter_mut().for_each(|address| address.set_port(port));
    Ok(addresses)
}

/// The last addresses of `host`, without a lookup.
pub fn known(host: &str) -> Vec<IpAddr> {
    let names = RESOLVER.names.lock();
    let ips = |name: &watch::Sender<Entry>| name.borrow().addresses.iter().map(SocketAddr::ip).collect();
    names.get(host).map(ips).unwrap_or_default()
}

/// Takes over what an earlier process knew, unless the name server has answered since.
pub fn restore(host: &str, ips: &[IpAddr]) {
    let Ok(name) = RESOLVER.entry(host) else { return };
    name.send_modify(|entry| {
        if entry.addresses.is_empty() {
            entry.addresses = ips.iter().map(|ip| SocketAddr::new(*ip, 0)).collect();
        }
    });
}

type LookUp = fn(&str) -> io::Result<Vec<SocketAddr>>;

struct Resolver {
    names: Mutex<HashMap<String, watch::Sender<Entry>>>,
    look_up: LookUp,
}

#[derive(Default)]
struct Entry {
    /// With the port 0. An `IpAddr` would lose the interface of a link-local address.
    addresses: Vec<SocketAddr>,
    /// Of the last lookup that failed.
    error: String,
    lookup_begun: Option<Instant>,
    is_looking_up: bool,
}

impl Entry {
    /// Returns whether a lookup is due, which the caller must then make.
    fn begin_lookup(&mut self) -> bool {
        let is_recent = self.lookup_begun.is_some_and(|begun| begun.elapsed() < REFRESH_INTERVAL_MIN);
        if self.is_looking_up || (is_recent && !self.addresses.is_empty()) {
            return false;
        }
        (self.is_looking_up, self.lookup_begun) = (true, Some(Instant::now()));
        true
    }

    fn end_lookup(&mut self, found: io::Result<Vec<SocketAddr>>) {
        self.is_looking_up = false;
        match found {
            Ok(addresses) if addresses.is_empty() => self.error = "the name has no address".into(),
            Ok(addresses) => self.addresses = addresses,
            Err(error) => self.error = error.to_string(),
        }
    }
}

impl Resolver {
    fn new(look_up: LookUp) -> Self {
        Self { names: Mutex::default(), look_up }
    }

    async fn resolve(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        let name = self.entry(host)?;
        if name.send_if_modified(Entry::begin_lookup) {
            let look_up = self.look_up;
            let host = host.to_owned();
            let asked = name.clone();
            // A lookup cannot be cancelled. On the blocking pool, it would take a thread from the store.
            let thread = std::thread::Builder::new().name("lookup".into()).spawn(move || {
                let found = look_up(&host);
                asked.send_modify(|entry| entry.end_lookup(found));
            });
            if let Err(error) = thread {
                name.send_modify(|entry| entry.end_lookup(Err(error)));
            }
        }
        let mut changes = name.subscribe();
        let answered = changes.wait_for(|entry| !entry.addresses.is_empty() || !entry.is_looking_up);
        let late =
            |_| io::Error::other(format!("the name server did not respond within {LOOKUP_WAIT_MAX:?}"));
        let entry = timeout(LOOKUP_WAIT_MAX, answered).await.map_err(late)?.map_err(io::Error::other)?;
        if entry.addresses.is_empty() {
            return Err(io::Error::other(entry.error.clone()));
        }
        Ok(entry.addresses.clone())
    }

    /// In a full table, a new name replaces the one that has not been used for the longest time.
    fn entry(&self, host: &str) -> io::Result<watch::Sender<Entry>> {
        let mut names = self.names.lock();
        if names.len() >= NAMES_MAX && !names.contains_key(host) {
            let idle = names.iter().filter(|(_, name)| !name.borrow().is_looking_up);
            let oldest =
                idle.min_by_key(|(_, name)| name.borrow().lookup_begun).map(|(host, _)| host.clone());
            let busy = || io::Error::other(format!("{NAMES_MAX} lookups are waiting for the name server"));
            names.remove(&oldest.ok_or_else(busy)?);
        }
        Ok(names.entry(host.to_owned()).or_default().clone())
    }
}

/// How an HTTP client finds the addresses of a name.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Lookup {
    /// The client asks the system for each connection, as applications expect.
    Fresh,
    Remembered,
}

impl tower_service::Service<Name> for Lookup {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let lookup = *self;
        Box::pin(async move {
            let addresses: Vec<SocketAddr> = match lookup {
                Lookup::Fresh => lookup_host((name.as_str(), 0)).await?.collect(),
                Lookup::Remembered => RESOLVER.resolve(name.as_str()).await?,
            };
            Ok(addresses.into_iter())
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use super::*;

    fn loopback(last: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, last], 0))]
    }

    #[test]
    fn only_an_address_replaces_an_address() {
        let mut entry = Entry::default();
        for (found, kept) in [
            (Ok(loopback(1)), 1),
            (Err(io::Error::other("down")), 1),
            (Ok(Vec::new()), 1),
            (Ok(loopback(2)), 2),
        ] {
            entry.end_lookup(found);
            assert_eq!(entry.addresses, loopback(kept));
        }
    }

    #[tokio::test]
    async fn a_slow_lookup_is_shared_and_outlives_its_callers() {
        static GATE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        static LOOKUPS: AtomicUsize = AtomicUsize::new(0);
        let resolver = Resolver::new(|_| {
            LOOKUPS.fetch_add(1, SeqCst);
            drop(GATE.blocking_lock());
            Ok(loopback(1))
        });
        let closed = GATE.lock().await;
        for _ in 0..3 {
            assert!(timeout(Duration::from_millis(1), resolver.resolve("a")).await.is_err());
        }
        let mut changes = resolver.entry("a").unwrap().subscribe();
        drop(closed);
        let ended = timeout(LOOKUP_WAIT_MAX, changes.wait_for(|entry| !entry.is_looking_up)).await;
        assert_eq!(ended.unwrap().unwrap().addresses, loopback(1));
        assert_eq!(LOOKUPS.load(SeqCst), 1);
    }

    #[test]
    fn names_and_lookups_are_limited() {
        let resolver = Resolver::new(|_| Ok(Vec::new()));
        for number in 0..NAMES_MAX {
            assert!(resolver.entry(&number.to_string()).unwrap().send_if_modified(Entry::begin_lookup));
        }
        assert!(resolver.entry("new").is_err());
        resolver.entry("7").unwrap().send_modify(|entry| entry.end_lookup(Ok(loopback(1))));
        assert!(resolver.entry("new").is_ok());
        assert!(!resolver.names.lock().contains_key("7"));
    }
}
