//! The limits, timeouts and rules of the ports for clients.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::rustls::ServerConfig;
use vaultdb_config::{Config, MemoryShares};
use vaultdb_kv::Limits;

use crate::jwt::JwtVerifier;
use crate::shown_certificate::CertificateRules;

/// What holds for both ports together.
#[derive(Debug, Clone)]
pub struct EdgeOptions {
    /// Without them, clients are not asked for a certificate.
    pub certificates: Option<CertificateRules>,
    /// Without a verifier, a JWT is an unknown token.
    pub jwt: Option<Arc<JwtVerifier>>,
    /// Requests per second that this node takes from each token. More are refused with 429.
    pub rate_limit_per_token: Option<u32>,
    /// Names by which clients may address this node, besides IP addresses and `localhost`. Ports are ignored.
    pub allowed_hosts: Vec<String>,
    /// The file of the audit log; without one, its lines go to the normal log.
    pub audit_log: Option<PathBuf>,
    /// Whether it has the writes of keys.
    pub audit_writes: bool,
    /// A request that takes this long is logged.
    pub slow_request: Duration,
    /// Requests in flight over all workers. More are refused with 429. Waiting ones get a quarter of the places.
    pub requests_in_flight_max: usize,
    /// Bytes of request bodies in memory over all workers. More are refused with 429. Slow ones get a quarter.
    pub body_bytes_in_flight_max: usize,
}

impl EdgeOptions {
    pub fn new(config: &Config, shares: &MemoryShares) -> Self {
        let own_hosts = [&config.haddr, &config.advertise_haddr].into_iter();
        let own_hosts = own_hosts.chain(&config.etcd_addr).chain(&config.advertise_etcd_addr);
        // Members usually share these lists, and call each other by their names.
        let own_hosts = own_hosts.chain(&config.peers).chain(&config.join);
        Self {
            certificates: None,
            jwt: None,
            rate_limit_per_token: u32::try_from(config.rate_limit_per_token).ok().filter(|limit| *limit > 0),
            allowed_hosts: own_hosts.chain(&config.allowed_hosts).cloned().collect(),
            audit_log: config.audit_log.clone(),
            audit_writes: config.audit_writes,
            slow_request: Duration::from_millis(config.slow_request_ms),
            requests_in_flight_max: shares.requests_in_flight,
            body_bytes_in_flight_max: shares.body_bytes,
        }
    }
}

impl Default for EdgeOptions {
    fn default() -> Self {
        Self::new(&Config::default(), &MemoryShares::default())
    }
}

/// The options that both ports have. Each port counts against these limits on its own.
#[derive(Debug, Clone)]
pub struct PortOptions {
    /// The certificate of the port. In etcd mode, each listener of the etcd port has its own instead.
    pub tls: Option<Arc<ServerConfig>>,
    pub limits: Limits,
    /// Whether `/metrics` needs no token.
    pub metrics_public: bool,
    /// Whether requests for keys, leases and locks are refused.
    pub is_tiebreaker: bool,
    /// Further connections serve only probes. The limit of open files may allow fewer.
    pub connections_max: usize,
    /// Bytes of responses and events that clients have not read. The HTTP port refuses more with 429, and the etcd port delays them.
    pub unsent_bytes_max: usize,
    /// Timeout of requests that name none.
    pub request_timeout: Duration,
    /// Time in which a client must finish the TLS handshake, and on the HTTP port send the head of a request.
    pub request_head_timeout: Duration,
    /// Time without a request or a stream after which a connection is closed.
    pub idle_timeout: Duration,
    /// A client counts as stalled if it reads nothing of a response for this long, or at most twice as long.
    pub stall_timeout: Duration,
    /// Time after which a connection is dropped whose client acknowledges no data (`TCP_USER_TIMEOUT`).
    pub tcp_user_timeout: Duration,
    /// Time that a graceful stop gives to requests in flight. The HTTP port counts whole seconds.
    pub shutdown_timeout: Duration,
}

impl PortOptions {
    pub fn new(config: &Config, shares: &MemoryShares) -> Self {
        Self {
            tls: None,
            limits: config.limits(),
            metrics_public: config.metrics_public,
            is_tiebreaker: config.tiebreaker,
            connections_max: shares.connections,
            unsent_bytes_max: shares.unsent_bytes,
            request_timeout: Duration::from_millis(config.request_timeout_ms),
            request_head_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(75),
            stall_timeout: Duration::from_secs(10),
            tcp_user_timeout: Duration::from_secs(60),
            shutdown_timeout: Duration::from_millis(config.shutdown_drain_ms_max),
        }
    }
}

impl Default for PortOptions {
    fn default() -> Self {
        Self::new(&Config::default(), &MemoryShares::default())
    }
}
