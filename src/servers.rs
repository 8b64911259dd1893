//! Starts and stops the servers that answer clients.

use std::io;
use std::net::TcpListener;

use actix_web::rt;
use futures::future::OptionFuture;
use tokio::task::JoinHandle;
use vaultdb_actors::NodeHandle;
use vaultdb_config::{Config, MemoryShares};
use vaultdb_edge::{Edge, EdgeOptions};
use vaultdb_etcd::EtcdServer;
use vaultdb_web::ServerHandle;

use crate::etcd_mode::EtcdMode;
use crate::failure::Failure;
use crate::node_options::{edge_options, etcd_options, web_options};
use crate::security::Security;

pub type HttpTask = JoinHandle<io::Result<()>>;

pub struct Servers {
    http: Option<ServerHandle>,
    etcd: Option<EtcdServer>,
}

impl Servers {
    /// # Errors
    /// If a thread cannot be started, or the audit log cannot be opened.
    pub fn start(
        config: &Config,
        shares: &MemoryShares,
        security: Option<&Security>,
        http: TcpListener,
        etcd: Option<TcpListener>,
        node: &NodeHandle,
    ) -> Result<(Self, HttpTask), Failure> {
        let options = web_options(config, shares, security);
        let etcd_options = etcd_options(config, shares, &options);
        let edge = Edge::start(&config.id, &edge_options(config, shares, security))
            .map_err(|error| Failure::Other(error.to_string()))?;
        let (server, http) = vaultdb_web::serve(http, shares.workers, options, edge.clone(), node.clone())
            .map_err(|error| Failure::Other(format!("HTTP server: {error}")))?;
        let etcd = etcd.map(|listener| EtcdServer::start(listener, etcd_options, edge, node));
        let etcd = etcd.transpose().map_err(|error| Failure::Other(format!("etcd server: {error}")))?;
        Ok((Self { http: Some(http), etcd }, rt::spawn(server)))
    }

    /// `listeners` are in the order of [`EtcdMode::ports`].
    ///
    /// # Errors
    /// As [`Servers::start`].
    pub fn start_as_etcd(
        config: &Config,
        shares: &MemoryShares,
        mode: &EtcdMode,
        listeners: Vec<TcpListener>,
        node: &NodeHandle,
    ) -> Result<Self, Failure> {
        let certificates = mode.client_certificates.clone();
        let edge_options = EdgeOptions { certificates, ..edge_options(config, shares, None) };
        let edge =
            Edge::start(&config.id, &edge_options).map_err(|error| Failure::Other(error.to_string()))?;
        let mut options = etcd_options(config, shares, &web_options(config, shares, None));
        options.snapshots_in_etcd_format = true;
        let ports = listeners.into_iter().zip(mode.ports.iter().map(|(_, port)| port.clone())).collect();
        let etcd = EtcdServer::start_on(ports, options, edge, node)
            .map_err(|error| Failure::Other(format!("etcd server: {error}")))?;
        Ok(Self { http: None, etcd: Some(etcd) })
    }

    pub async fn stop(&self, graceful: bool) {
        let http = OptionFuture::from(self.http.as_ref().map(|http| http.stop(graceful)));
        let etcd = OptionFuture::from(self.etcd.as_ref().map(|etcd| etcd.stop(graceful)));
        tokio::join!(http, etcd);
    }
}
