//! Binds the ports of a node, before anything on its disk changes.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};

use socket2::{Domain, Socket, Type};
use vaultdb_config::Config;
use vaultdb_edge::{limit_buffers, raise_backlog};

use crate::etcd_mode::EtcdMode;
use crate::failure::Failure;

pub struct Listeners {
    pub http: Option<TcpListener>,
    pub raft: Vec<TcpListener>,
    /// Each with its address as it was given. Only a node in etcd's place has several.
    pub etcd: Vec<(TcpListener, String)>,
}

impl Listeners {
    /// # Errors
    /// If an address cannot be used.
    pub fn bind(config: &Config, etcd_mode: Option<&EtcdMode>) -> Result<Self, Failure> {
        Ok(match etcd_mode {
            None => Self {
                http: Some(bind("HTTP", &config.haddr)?),
                raft: vec![bind("Raft", &config.raddr)?],
                etcd: bind_all("etcd", &config.etcd_addr)?,
            },
            Some(EtcdMode { peer_addresses, ports, .. }) => Self {
                http: (!config.haddr.is_empty()).then(|| bind("HTTP", &config.haddr)).transpose()?,
                raft: with_ipv6(bind_all("peer", peer_addresses)?)
                    .into_iter()
                    .map(|(listener, _)| listener)
                    .collect(),
                etcd: with_ipv6(bind_all("client", ports.keys())?),
            },
        })
    }

    /// Of the connections of clients.
    pub fn limit_buffers(&self, bytes: usize) {
        let limited = self
            .etcd
            .iter()
            .map(|(listener, _)| listener)
            .chain(&self.http)
            .try_for_each(|listener| limit_buffers(listener, bytes));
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
) -> Result<Vec<(TcpListener, String)>, Failure> {
    addresses.into_iter().map(|address| Ok((bind(what, address)?, address.clone()))).collect()
}

/// For etcd, `0.0.0.0` includes IPv6 if the machine has that. With a listener of its own, other clients keep their plain IPv4 addresses.
fn with_ipv6(mut listeners: Vec<(TcpListener, String)>) -> Vec<(TcpListener, String)> {
    let twin = |(listener, address): &(TcpListener, String)| {
        let port = listener.local_addr().ok().filter(|own| own.ip() == Ipv4Addr::UNSPECIFIED)?.port();
        let twin = bind_ipv6(port).inspect_err(|error| log::info!("{address} serves only IPv4: {error}"));
        Some((twin.ok()?, address.clone()))
    };
    listeners.extend(Vec::from_iter(listeners.iter().filter_map(twin)));
    listeners
}

fn bind_ipv6(port: u16) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::IPV6, Type::STREAM, None)?;
    socket.set_only_v6(true)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into())?;
    let listener = socket.into();
    raise_backlog(&listener).map(|()| listener)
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
