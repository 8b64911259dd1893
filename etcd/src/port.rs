//! One address at which the etcd API listens, and what it asks of its clients.

use std::sync::Arc;

use rustls::ServerConfig;

#[derive(Debug, Clone, Default)]
pub struct Port {
    /// Provides the certificate and the cipher suites.
    pub tls: Option<Arc<ServerConfig>>,
    /// Whether it also serves clients without TLS, because its address is listed with both schemes.
    pub is_tls_optional: bool,
    /// Serves probes and metrics, and no method of the API.
    pub is_for_metrics: bool,
}

/// A port with the configurations of its handshakes.
pub(crate) struct OpenPort {
    pub(crate) port: Port,
    pub(crate) tls: Option<Arc<ServerConfig>>,
    /// For connections above the limit: without HTTP/2.
    pub(crate) spare_tls: Option<Arc<ServerConfig>>,
}

impl Port {
    pub(crate) fn open(self) -> Result<OpenPort, rustls::Error> {
        let with = |protocols| self.tls.as_deref().map(|tls| Self::configure(tls, protocols)).transpose();
        Ok(OpenPort { tls: with(&["h2", "http/1.1"])?, spare_tls: with(&["http/1.1"])?, port: self })
    }

    /// The same certificate, with these protocols. etcdctl 3.5.1 and the Go client of that release need TLS 1.2.
    fn configure(tls: &ServerConfig, protocols: &[&str]) -> Result<Arc<ServerConfig>, rustls::Error> {
        let builder = ServerConfig::builder_with_provider(tls.crypto_provider().clone());
        let builder = builder.with_safe_default_protocol_versions()?.with_no_client_auth();
        let mut config = builder.with_cert_resolver(tls.cert_resolver.clone());
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        Ok(config.into())
    }
}
