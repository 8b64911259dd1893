//! The limits and rules that hold for both ports together.

use std::path::PathBuf;
use std::time::Duration;

use crate::shown_certificate::CertificateRules;

#[derive(Debug, Clone)]
pub struct EdgeOptions {
    /// Without them, clients are not asked for a certificate.
    pub certificates: Option<CertificateRules>,
    /// Requests per second that this node takes from each token. More are refused with 429.
    pub rate_limit_per_token: Option<u32>,
    /// Names by which clients may address this node, besides IP addresses and names outside public DNS. Ports are ignored.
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

impl Default for EdgeOptions {
    fn default() -> Self {
        Self {
            certificates: None,
            rate_limit_per_token: None,
            allowed_hosts: Vec::new(),
            audit_log: None,
            audit_writes: false,
            slow_request: Duration::from_millis(300),
            requests_in_flight_max: 4_096,
            body_bytes_in_flight_max: 192 * 1024 * 1024,
        }
    }
}
