//! Limits the open connections of a port, and those of each client address.
//!
//! A connection above a limit gets a spare place for a short time: enough for a probe, or to be told about the limit.
//! Invariant: no single address takes all places, and no connection keeps a spare one.

use std::collections::hash_map::{Entry, HashMap};
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{getrlimit, Resource};
use tokio::time::sleep;
use vaultdb_kv::Overload;

/// One address leaves one of this many places to others. It gets the rest because it may be that of a load balancer.
const OTHERS_SHARE: usize = 4;
/// A single client commonly has all IPv6 addresses that begin with the same 64 bits.
const IPV6_NETWORK: u128 = u128::MAX << 64;
/// Time between two log lines about connections above a limit.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The connections of a port take one of this many files that the process may open: the store and the peers need some, too.
const OPEN_FILES_SHARE: u64 = 3;
const WORKER_CONNECTIONS_MAX: u64 = 25_600;
/// A port has one spare place for this many others, within the bounds below.
const SPARE_SHARE: usize = 8;
const SPARE_MIN: usize = 4;
const SPARE_MAX: usize = 256;
/// Longer than a probe takes by default.
const SPARE_TIME_MAX: Duration = Duration::from_secs(5);
/// While spare places are scarce, a connection that has sent no request loses its place after this time.
const SPARE_SILENCE_MAX: Duration = Duration::from_millis(250);
pub(crate) const RAISE_THE_LIMIT: &str =
    "close connections, or raise the hard limit of open files (ulimit -Hn) or the memory budget";

/// Most connections of a port with this many workers, if it has enough memory.
pub fn connections_max(workers: usize) -> usize {
    let open_files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    (open_files_max / OPEN_FILES_SHARE).clamp(1, WORKER_CONNECTIONS_MAX * workers.max(1) as u64) as usize
}

#[derive(Debug)]
pub struct ConnectionLimit {
    address_max: usize,
    spare_max: usize,
    connections: Mutex<Connections>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ConnectionUsage {
    /// `http` or `etcd`.
    pub port: &'static str,
    /// Without those on spare places.
    pub open: usize,
    pub max: usize,
    /// Connections since the process started that found the port at its limit.
    pub over_port_limit: u64,
    /// The same for the limit of their address.
    pub over_address_limit: u64,
}

#[derive(Debug, Default)]
struct Connections {
    usage: ConnectionUsage,
    by_network: HashMap<IpAddr, usize>,
    spare: usize,
    reported: Option<Instant>,
}

/// Held by an open connection.
#[derive(Debug)]
pub struct Place {
    limit: Arc<ConnectionLimit>,
    network: IpAddr,
    spare: Option<Arc<Spare>>,
}

/// Of a connection above a limit. It may send one request.
#[derive(Debug)]
pub struct Spare {
    limit: Arc<ConnectionLimit>,
    exceeded: Overload,
    since: Instant,
    has_request: AtomicBool,
}

impl ConnectionLimit {
    pub(crate) fn new(port: &'static str, max: usize) -> Self {
        let usage = ConnectionUsage { port, max, ..ConnectionUsage::default() };
        Self {
            address_max: max - max / OTHERS_SHARE,
            spare_max: (max / SPARE_SHARE).clamp(SPARE_MIN, SPARE_MAX),
            connections: Mutex::new(Connections { usage, ..Connections::default() }),
        }
    }

    /// Spare ones included. While all are taken, the port must not accept a connection.
    pub fn places(&self) -> usize {
        self.usage().max + self.spare_max
    }

    pub fn usage(&self) -> ConnectionUsage {
        self.connections.lock().usage
    }

    /// Clients on this machine have no limit of their own, so that the node can be examined.
    ///
    /// # Errors
    /// If the address has too many connections, and spare places are scarce.
    pub fn admit(self: &Arc<Self>, client: IpAddr) -> io::Result<Place> {
        let client = client.to_canonical();
        let network = match client {
            IpAddr::V4(_) => client,
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & IPV6_NETWORK).into(),
        };
        let mut connections = self.connections.lock();
        let Connections { usage, by_network, spare, reported } = &mut *connections;
        let of_address = by_network.get(&network).copied().unwrap_or(0);
        let (exceeded, has_place) = if of_address >= self.address_max && !client.is_loopback() {
            usage.over_address_limit += 1;
            (
                Overload { max: self.address_max, noun: "connections from one address" },
                !self.is_scarce(*spare),
            )
        } else if usage.open >= usage.max {
            usage.over_port_limit += 1;
            (Overload { max: usage.max, noun: "connections" }, true)
        } else {
            usage.open += 1;
            *by_network.entry(network).or_default() += 1;
            return Ok(Place { limit: Arc::clone(self), network, spare: None });
        };
        *spare += usize::from(has_place);
        let (now, port) = (Instant::now(), usage.port);
        let is_due = reported.is_none_or(|reported| now - reported >= REPORT_INTERVAL);
        if is_due {
            *reported = Some(now);
        }
        drop(connections);
        if is_due {
            let Overload { max, noun } = exceeded;
            log::warn!(
                "turning {client} away: the {port} port is at its limit of {max} {noun}; {RAISE_THE_LIMIT}"
            );
        }
        if !has_place {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let spare = Spare { limit: Arc::clone(self), exceeded, since: now, has_request: false.into() };
        Ok(Place { limit: Arc::clone(self), network, spare: Some(spare.into()) })
    }

    fn is_scarce(&self, spare_taken: usize) -> bool {
        spare_taken >= self.spare_max / 2
    }
}

impl Place {
    /// `None` within the limits.
    pub fn spare(&self) -> Option<&Arc<Spare>> {
        self.spare.as_ref()
    }
}

impl Spare {
    /// Returns the limit with which to refuse the request, unless it is a probe.
    pub fn begin_request(&self) -> Overload {
        // Relaxed: it guards no other memory.
        self.has_request.store(true, Ordering::Relaxed);
        self.exceeded
    }

    /// Resolves when the connection must be closed.
    pub async fn expired(&self) {
        while self.since.elapsed() < SPARE_TIME_MAX {
            sleep(SPARE_SILENCE_MAX).await;
            let is_scarce = self.limit.is_scarce(self.limit.connections.lock().spare);
            if is_scarce && !self.has_request.load(Ordering::Relaxed) {
                return;
            }
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut connections = self.limit.connections.lock();
        if self.spare.is_some() {
            connections.spare -= 1;
            return;
        }
        connections.usage.open -= 1;
        if let Entry::Occupied(mut open) = connections.by_network.entry(self.network) {
            *open.get_mut() -= 1;
            if *open.get() == 0 {
                open.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(limit: &Arc<ConnectionLimit>, client: &str) -> io::Result<Place> {
        limit.admit(client.parse().expect("an address"))
    }

    fn exceeded(place: &io::Result<Place>) -> Option<usize> {
        place.as_ref().expect("a place").spare().map(|spare| spare.begin_request().max)
    }

    #[test]
    fn one_address_leaves_places_to_others() {
        let limit = Arc::new(ConnectionLimit::new("http", 8));
        for [client, same, other] in [
            ["192.0.2.1", "::ffff:192.0.2.1", "192.0.2.2"],
            ["2001:db8::1", "2001:db8::ffff:0:0:1", "2001:db8:0:1::1"],
        ] {
            let before = limit.usage().over_address_limit;
            let mut places: Vec<_> = (0..6).map(|_| admit(&limit, client)).collect();
            let spare = [admit(&limit, client), admit(&limit, same)];
            assert_eq!(spare.each_ref().map(exceeded), [Some(6); 2]);
            assert!(admit(&limit, client).is_err(), "it gets half of the spare places");
            assert_eq!(limit.usage().over_address_limit, before + 3);
            assert_eq!(exceeded(&admit(&limit, other)), None);
            places.pop();
            assert_eq!(exceeded(&admit(&limit, same)), None, "a closed connection frees its place");
        }
        let connections = limit.connections.lock();
        assert!(connections.by_network.is_empty(), "only open connections take memory");
        assert_eq!((connections.usage.open, connections.spare), (0, 0));
    }

    #[test]
    fn clients_on_this_machine_have_only_the_limit_of_the_port() {
        let limit = Arc::new(ConnectionLimit::new("http", 4));
        for client in ["127.0.0.1", "::1", "::ffff:127.0.0.1"] {
            let places: Vec<_> = (0..limit.places()).map(|_| admit(&limit, client)).collect();
            let exceeded: Vec<_> = places.iter().map(exceeded).collect();
            assert_eq!(exceeded, [[None; 4], [Some(4); 4]].concat(), "{client}");
        }
        assert_eq!((limit.usage().over_port_limit, limit.usage().over_address_limit), (12, 0));
    }
}
