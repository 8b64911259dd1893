//! Which servers a client trusts, and the certificate that it shows them. Connections to nodes need TLS 1.3.

mod algorithms;
mod config;
mod verifier;

pub use algorithms::provider;
pub(crate) use config::trust_nobody;
pub use config::{trust_authority, trust_authority_as, trust_other_system, trust_pin};
#[doc(hidden)]
pub use verifier::is_authority;
pub use verifier::pin_of;
