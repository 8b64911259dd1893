//! Binds the ports of a node, before anything on its disk changes.

use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};

use vaultdb_config::Config;
use vaultdb_edge::limit_buffers;

use crate::etcd_mode::EtcdMode;
use crate::failure::Failure;

pub struct Listeners {
    pub http: Option<TcpListener>,
    pub raft: Vec<TcpListener>,
    /// In the order of [`EtcdMode::ports`]. Other nodes have at most one.
    pub etcd: Vec<TcpListener>,
}

impl Listeners {
    /// # Errors
    /// If an address cannot be used.
    pub fn bind(config: &Config, etcd_mode: Option<&EtcdMode>) -> Result<Self, Failure> {
        Ok(match etcd_mode {
            None => Self {
                http: Some(bind("HTTP", &config.haddr)?),
                raft: bind_all("Raft", [&config.raddr])?,
                etcd: bind_all("etcd", &config.etcd_addr)?,
            },
            Some(EtcdMode { peer_addresses, ports, .. }) => Self {
                http: None,
                raft: bind_all("peer", peer_addresses)?,
                etcd: bind_all("client", ports.iter().map(|(address, _)| address))?,
            },
        })
    }

    /// Of the connections of clients.
    pub fn limit_buffers(&self, bytes: usize) {
        let limited =
            self.etcd.iter().chain(&self.http).try_for_each(|listener| limit_buffers(listener, bytes));
        if let Err(error) = limited {
            log::warn!(
                "cannot limit the buffers of sockets: {error}; slow clients may exceed the memory budget"
            );
        }
    }
}

fn bind_all<'a>(
    what: &str,
    addresses: impl IntoIterator<Item = &'a String>,
) -> Result<Vec<TcpListener>, Failure> {
    addresses.into_iter().map(|address| bind(what, address)).collect()
}

/// Binds the first address of the name, IPv4 before IPv6.
fn bind(what: &str, address: &str) -> Result<TcpListener, Failure> {
    let bind = || -> io::Result<TcpListener> {
        let mut resolved: Vec<SocketAddr> = address.to_socket_addrs()?.collect();
        resolved.sort_by_key(SocketAddr::is_ipv6);
        TcpListener::bind(&resolved[..])
    };
    bind().map_err(|error| Failure::Other(format!("cannot listen on {what} address {address}: {error}")))
}
