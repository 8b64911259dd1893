//! Limits the open connections of a port, and those of each client address. Invariant: no single address takes all places.

use std::collections::hash_map::{Entry, HashMap};
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::{getrlimit, Resource};

/// One address leaves one of this many places to others. It gets the rest because it may be that of a load balancer.
const OTHERS_SHARE: usize = 4;
/// A single client commonly has all IPv6 addresses that begin with the same 64 bits.
const IPV6_NETWORK: u128 = u128::MAX << 64;
/// Time between two log lines about refused connections.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The connections of a port take one of this many files that the process may open: the store and the peers need some, too.
const OPEN_FILES_SHARE: u64 = 3;
const WORKER_CONNECTIONS_MAX: u64 = 25_600;

/// Most connections of one worker. Further ones wait until one is closed.
pub fn connections_max(workers: usize) -> usize {
    let open_files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let share = open_files_max / OPEN_FILES_SHARE / workers.max(1) as u64;
    share.clamp(1, WORKER_CONNECTIONS_MAX) as usize
}

#[derive(Debug)]
pub struct AddressLimit {
    connections_max: usize,
    connections: Mutex<Connections>,
}

#[derive(Debug, Default)]
struct Connections {
    open: HashMap<IpAddr, usize>,
    refused: u64,
    reported: Option<Instant>,
}

/// Held by an open connection.
#[derive(Debug)]
pub struct Place {
    limit: Arc<AddressLimit>,
    network: IpAddr,
}

impl AddressLimit {
    pub fn new(places: usize) -> Self {
        Self { connections_max: places - places / OTHERS_SHARE, connections: Mutex::default() }
    }

    fn connections(&self) -> MutexGuard<'_, Connections> {
        // No change of them can panic halfway.
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Connections since the process started.
    pub fn refused(&self) -> u64 {
        self.connections().refused
    }

    /// Always admits clients on this machine, so that the node can be examined.
    ///
    /// # Errors
    /// If the address has too many connections.
    pub fn admit(self: &Arc<Self>, client: IpAddr) -> io::Result<Place> {
        let client = client.to_canonical();
        let network = match client {
            IpAddr::V4(_) => client,
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & IPV6_NETWORK).into(),
        };
        let mut connections = self.connections();
        let open = connections.open.entry(network).or_default();
        if *open < self.connections_max || client.is_loopback() {
            *open += 1;
            return Ok(Place { limit: Arc::clone(self), network });
        }
        connections.refused += 1;
        let is_due = connections.reported.is_none_or(|reported| reported.elapsed() >= REPORT_INTERVAL);
        if is_due {
            connections.reported = Some(Instant::now());
        }
        drop(connections);
        if is_due {
            let max = self.connections_max;
            log::warn!(
                "refused a connection from {client}: the limit for one address is {max}; \
                 to raise it, raise the hard limit of open files (ulimit -Hn)"
            );
        }
        Err(io::ErrorKind::ConnectionRefused.into())
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if let Entry::Occupied(mut open) = self.limit.connections().open.entry(self.network) {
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

    fn admit(limit: &Arc<AddressLimit>, client: &str) -> io::Result<Place> {
        limit.admit(client.parse().expect("an address"))
    }

    #[test]
    fn one_address_leaves_places_to_others() {
        let limit = Arc::new(AddressLimit::new(8));
        for [client, same, other] in [
            ["192.0.2.1", "::ffff:192.0.2.1", "192.0.2.2"],
            ["2001:db8::1", "2001:db8::ffff:0:0:1", "2001:db8:0:1::1"],
        ] {
            let refused = limit.refused();
            let mut places: Vec<_> = (0..6).map(|_| admit(&limit, client).expect("a place")).collect();
            assert!(admit(&limit, client).is_err() && admit(&limit, same).is_err());
            assert_eq!(limit.refused(), refused + 2);
            assert!(admit(&limit, other).is_ok());
            places.pop();
            assert!(admit(&limit, same).is_ok(), "a closed connection frees its place");
        }
        assert!(limit.connections().open.is_empty(), "only open connections take memory");
    }

    #[test]
    fn clients_on_this_machine_are_never_refused() {
        let limit = Arc::new(AddressLimit::new(4));
        for client in ["127.0.0.1", "::1", "::ffff:127.0.0.1"] {
            let places: Vec<_> = (0..9).map(|_| admit(&limit, client)).collect();
            assert!(places.iter().all(Result::is_ok), "{client}");
        }
    }
}
