//! What the HTTP port and the etcd port have in common: sockets, limits, the rules of access, protection from browsers, and
//! the logs of audits and of slow requests.
//!
//! Where to start reading:
//!
//! - `caller.rs` has the rules of access, `owned_leases.rs` applies them to leases, and `user_rules.rs` to users and roles.
//! - `admission.rs` limits the requests in flight.
//! - `jwt/` verifies tokens that others sign (ADR 55).
//! - `shown_certificate.rs` finds the user of a client certificate (ADR 31).
//! - `slow_log.rs` logs slow requests, with the times that `actors/src/fairness/stopwatch.rs` has noted.
//! - `src/node.rs` creates one `Edge` for both ports.
//! - What tokens and users may do is decided by `Principal::allows` in `kv/src/access.rs`.
//! - `storage/src/state_machine/apply.rs` decides again when a write is applied (ADR 51).
//! - `kv/src/users/` has users and roles (ADR 30), and `kv/src/credentials/` takes them and the tokens to other clusters (ADR 39).

mod admission;
mod audit_file;
mod audit_log;
mod browser_guard;
mod call_counters;
mod caller;
mod certificate_request;
mod denied;
pub mod exposition;
mod jwt;
mod options;
pub mod owned_leases;
mod rate_limits;
mod refusal_log;
mod request_body;
mod shown_certificate;
mod slow_log;
mod socket;
mod stop_signal;
mod tls;
pub mod user_rules;

use std::io;
use std::sync::Arc;

use vaultdb_actors::fairness::Callers;

pub use admission::{Admission, EventStreamPermit, Permit};
pub use audit_log::{audit_name, AuditEntry, AuditLog};
pub use browser_guard::{host_name, BrowserGuard, Foreign};
pub use call_counters::{CallCounters, CallTotals, MethodCounters, OpenCall, LATENCY_BOUNDS_US};
pub use caller::Caller;
pub use denied::Denied;
pub use jwt::{EtcdKey, JwtVerifier, JWT_BYTES_MAX};
pub use options::{EdgeOptions, PortOptions};
pub use rate_limits::{RateExceeded, RateLimits};
pub use refusal_log::log_refusal;
pub use request_body::{collect_body, BodyError};
pub use shown_certificate::{CertificateRole, CertificateRules, ShownCertificate};
pub use slow_log::{SlowLog, TimedRequest};
pub use socket::{limit_buffers, raise_backlog, Socket};
pub use stop_signal::StopSignal;
pub use tls::{accept_client, accept_tls, begins_with_tls};

/// The limits and logs that both ports share. There is one for each node, so that a client gains nothing by using both ports.
#[derive(Debug, Clone)]
pub struct Edge {
    pub admission: Arc<Admission>,
    pub callers: Arc<Callers>,
    pub rate_limits: Arc<RateLimits>,
    pub browser_guard: Arc<BrowserGuard>,
    pub audit_log: Arc<AuditLog>,
    pub slow_log: Arc<SlowLog>,
    pub etcd_calls: Arc<CallCounters>,
    pub certificates: Option<CertificateRules>,
    pub jwt: Option<Arc<JwtVerifier>>,
}

impl Edge {
    /// # Errors
    /// Fails if the audit log cannot be used.
    pub fn start(node_name: &str, options: &EdgeOptions) -> io::Result<Self> {
        Ok(Self {
            admission: Admission::new(options.requests_in_flight_max, options.body_bytes_in_flight_max)
                .into(),
            callers: Arc::default(),
            rate_limits: RateLimits::new(options.rate_limit_per_token).into(),
            browser_guard: BrowserGuard::new(&options.allowed_hosts).into(),
            audit_log: AuditLog::start(node_name, options.audit_log.as_deref(), options.audit_writes)?.into(),
            slow_log: SlowLog::new(node_name, options.slow_request).into(),
            etcd_calls: Arc::default(),
            certificates: options.certificates.clone(),
            jwt: options.jwt.clone(),
        })
    }
}
