//! Certificates, and how nodes prove with them who they are. docs/adr/0015-node-certificates.md says why they need no signing
//! requests.

mod authority;
mod certificates;
mod error;
mod expiry;
mod issued_key;
pub(crate) mod link;
mod own_key;

pub use certificates::Certificates;
pub use error::TlsError;
pub use expiry::Expiry;
pub use own_key::OwnCertificate;
