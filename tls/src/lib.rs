//! Creates and checks the certificates with which nodes prove who they are. docs/design/security.md#adr-15-node-certificates says why they
//! need no signing requests. The files `client_*` are about the certificates of clients
//! (docs/design/security.md#adr-31-client-certificates).

mod authorities;
mod authority;
mod certificates;
mod cipher_suites;
mod client_authorities;
mod client_certificate;
#[cfg(test)]
mod client_tests;
mod client_trust;
mod date;
mod error;
mod etcd_certificates;
mod expiry;
mod fields;
mod host_names;
mod issued_key;
mod own_key;
mod pem_file;
mod renewed_identity;
mod restrictions;
mod unusable;

pub use authorities::{verify_tls12_signature, verify_tls13_signature};
pub use certificates::Certificates;
pub use cipher_suites::CipherSuites;
pub use client_authorities::Holder;
pub use client_certificate::ClientCertificate;
pub use client_trust::{ClientTrust, IssuedCertificate};
pub use error::TlsError;
pub use etcd_certificates::{server_from_files, PeerCertificate, PeerRules, Side};
pub use expiry::Expiry;
pub use own_key::OwnCertificate;
pub use renewed_identity::with_renewed_identity;
pub use restrictions::{check_revocation_list, Restrictions};
pub use unusable::Unusable;
pub use vaultdb_client::tls::provider;
