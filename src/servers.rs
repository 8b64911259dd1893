//! Starts and stops the servers that answer clients.

use std::io;
use std::net::TcpListener;

use actix_web::rt;
use futures::future::OptionFuture;
use tokio::task::JoinHandle;
use vaultdb_actors::NodeHandle;
use vaultdb_config::{Config, MemoryShares};
use vaultdb_edge::{Edge, EdgeOptions};
use vaultdb_etcd::{EtcdOptions, EtcdServer, Port};
use vaultdb_web::{ServerHandle, WebOptions};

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
        (config, etcd_mode): (&Config, Option<&EtcdMode>),
        shares: &MemoryShares,
        security: Option<&Security>,
        (http, etcd): (Option<TcpListener>, Vec<(TcpListener, String)>),
        node: &NodeHandle,
    ) -> Result<(Self, Option<HttpTask>), Failure> {
        let (mut edge_options, mut web_options) =
            (edge_options(config, shares, security), web_options(config, shares, security));
        let mut etcd_options = etcd_options(config, shares, &web_options);
        if let Some(mode) = etcd_mode {
            obey_flags(mode, &mut edge_options, &mut web_options, &mut etcd_options);
        }
        let port = |address: &str| match etcd_mode {
            Some(mode) => mode.ports[address].clone(),
            None => Port { tls: web_options.tls.clone(), ..Port::default() },
        };
        let ports = Vec::from_iter(etcd.into_iter().map(|(listener, address)| (listener, port(&address))));
        let edge =
            Edge::start(&config.id, &edge_options).map_err(|error| Failure::Other(error.to_string()))?;
        let http = http.map(|listener| {
            vaultdb_web::serve(listener, shares.workers, web_options, edge.clone(), node.clone())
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

/// Both servers get the same rules for certificates, so the HTTP port admits nobody whom the strictest client URL refuses.
fn obey_flags(mode: &EtcdMode, edge: &mut EdgeOptions, web: &mut WebOptions, etcd: &mut EtcdOptions) {
    edge.certificates.clone_from(&mode.client_certificates);
    web.tls.clone_from(&mode.http_port.tls);
    // The dashboard's warning is about the cluster secret.
    web.insecure = false;
    web.limits.txn_list_max = web.limits.txn_list_max.min(mode.txn_list_max);
    etcd.limits.txn_list_max = mode.txn_list_max;
    etcd.snapshots_in_etcd_format = true;
    etcd.flags = mode.limits.clone();
    if let Some(max) = mode.limits.connection_streams_max.and_then(|max| max.try_into().ok()) {
        etcd.connection_streams_max = etcd.connection_streams_max.min(max);
    }
}
