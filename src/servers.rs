//! Binds the ports of a node, and starts and stops the servers for clients.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};

use actix_web::rt;
use futures::future::OptionFuture;
use socket2::{Domain, Socket, Type};
use tokio::task::JoinHandle;
use vaultdb_actors::NodeHandle;
use vaultdb_config::Config;
use vaultdb_edge::{limit_buffers, raise_backlog, Edge};
use vaultdb_etcd::{EtcdServer, Port};
use vaultdb_web::ServerHandle;

use crate::etcd_mode::EtcdSetup;
use crate::failure::Failure;
use crate::node_options::NodeSetup;

pub type HttpTask = JoinHandle<io::Result<()>>;

pub struct Servers {
    http: Option<ServerHandle>,
    etcd: Option<EtcdServer>,
}

impl Servers {
    /// # Errors
    /// If a thread cannot be started, or the audit log cannot be opened.
    pub fn start(
        setup: NodeSetup<'_>,
        http: Option<TcpListener>,
        etcd: Vec<(TcpListener, String)>,
        node: &NodeHandle,
    ) -> Result<(Self, Option<HttpTask>), Failure> {
        let options = setup.port_options();
        let port = |address: &str| match setup.etcd {
            Some(etcd) => etcd.ports[address].clone(),
            None => Port { tls: options.tls.clone(), ..Port::default() },
        };
        let ports = Vec::from_iter(etcd.into_iter().map(|(listener, address)| (listener, port(&address))));
        let edge = Edge::start(&setup.config.id, &setup.edge_options()).map_err(Failure::other)?;
        let (web_options, etcd_options) = (setup.web_options(options.clone()), setup.etcd_options(options));
        let http = http.map(|listener| {
            vaultdb_web::serve(listener, setup.memory.shares.workers, web_options, edge.clone(), node.clone())
        });
        let (server, http) =
            http.transpose().map_err(|error| Failure::Other(format!("HTTP server: {error}")))?.unzip();
        let etcd = (!ports.is_empty()).then(|| EtcdServer::start(ports, etcd_options, edge, node));
        let etcd = etcd.transpose().map_err(|error| Failure::Other(format!("etcd server: {error}")))?;
        Ok((Self { http, etcd }, server.map(rt::spawn)))
    }

    pub async fn stop(&self, graceful: bool) {
        let http = OptionFuture::from(self.http.as_ref().map(|http| http.stop(graceful)));
        let etcd = OptionFuture::from(self.etcd.as_ref().map(|etcd| etcd.stop(graceful)));
        tokio::join!(http, etcd);
    }
}

/// The ports of a node. They are bound before anything on its disk changes.
pub struct Listeners {
    pub http: Option<TcpListener>,
    pub raft: Vec<TcpListener>,
    /// Each with its address as it was given. Only a node in etcd mode has several.
    pub etcd: Vec<(TcpListener, String)>,
}

impl Listeners {
    /// # Errors
    /// If an address cannot be used.
    pub fn bind(config: &Config, etcd: Option<&EtcdSetup>) -> Result<Self, Failure> {
        Ok(match etcd {
            None => Self {
                http: Some(bind("HTTP", &config.haddr)?),
                raft: vec![bind("Raft", &config.raddr)?],
                etcd: bind_all("etcd", &config.etcd_addr)?,
            },
            Some(EtcdSetup { peer_addresses, ports, .. }) => Self {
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

fn bind(what: &str, address: &str) -> Result<TcpListener, Failure> {
    address.to_socket_addrs().and_then(|resolved| bind_first_local(resolved.collect())).map_err(|error| {
        let advice = match error.kind() {
            io::ErrorKind::AddrInUse => "Stop the process that uses this port, or choose another port",
            io::ErrorKind::PermissionDenied => "Choose a port above 1023",
            _ => "Give an address or a name of this machine",
        };
        Failure::Other(format!("cannot listen on {what} address {address}: {error}. {advice}"))
    })
}

/// Binds the first of these addresses that this machine has, IPv4 before IPv6.
///
/// If that fails, no other address is tried. A second node would otherwise take `localhost:11000` on `::1`, and clients would reach either.
fn bind_first_local(mut addresses: Vec<SocketAddr>) -> io::Result<TcpListener> {
    addresses.sort_by_key(SocketAddr::is_ipv6);
    let mut last_error = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in addresses {
        match TcpListener::bind(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => last_error = error,
            bound => return bound,
        }
    }
    Err(last_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_not_bound_on_another_address_of_the_name() {
        let first = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let taken = first.local_addr().expect("it is bound");
        let ipv6 = SocketAddr::from((Ipv6Addr::LOCALHOST, taken.port()));
        let other_ipv4 = SocketAddr::from(([127, 0, 0, 2], taken.port()));
        for addresses in [vec![ipv6, taken], vec![taken, other_ipv4]] {
            let error = bind_first_local(addresses).expect_err("the port is in use");
            assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        }
    }

    #[test]
    fn addresses_of_other_machines_are_skipped() {
        let foreign = SocketAddr::from(([203, 0, 113, 1], 0));
        let listener = bind_first_local(vec![foreign, (Ipv4Addr::LOCALHOST, 0).into()]).expect("a free port");
        assert_eq!(listener.local_addr().expect("it is bound").ip(), Ipv4Addr::LOCALHOST);
        let error = bind_first_local(vec![foreign]).expect_err("no address is left");
        assert_eq!(error.kind(), io::ErrorKind::AddrNotAvailable);
    }
}
