//! Certificates, and how nodes prove with them who they are. docs/adr/0015-node-certificates.md says why they need no signing
//! requests. The files `client_*` are about the certificates of clients (docs/adr/0031-client-certificates.md).

mod authority;
mod certificates;
mod client_authorities;
mod client_certificate;
#[cfg(test)]
mod client_tests;
mod client_trust;
mod error;
mod etcd_certificates;
mod expiry;
mod fields;
mod issued_key;
mod own_key;
mod pem_file;

pub use certificates::Certificates;
pub use client_authorities::{Holder, Unusable};
pub use client_certificate::ClientCertificate;
pub use client_trust::{ClientTrust, IssuedCertificate};
pub use error::TlsError;
pub use etcd_certificates::{server_from_files, PeerCertificate};
pub use expiry::Expiry;
pub use own_key::OwnCertificate;
