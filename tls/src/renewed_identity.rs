//! Lets a client that runs for long show its newest certificate on each new connection.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, SignatureScheme};

/// `read_again` returns `None` while the files are unusable, as when only one of the two has been replaced. The last usable
/// certificate is shown then.
pub fn with_renewed_identity(
    first: Arc<ClientConfig>,
    read_again: impl Fn() -> Option<Arc<ClientConfig>> + Send + Sync + 'static,
) -> Arc<ClientConfig> {
    let mut config = ClientConfig::clone(&first);
    config.client_auth_cert_resolver = Arc::new(RenewedIdentity { last: Mutex::new(first), read_again });
    // A resumed session would keep the old certificate.
    config.resumption = Resumption::disabled();
    config.into()
}

struct RenewedIdentity<F> {
    last: Mutex<Arc<ClientConfig>>,
    read_again: F,
}

impl<F> fmt::Debug for RenewedIdentity<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RenewedIdentity")
    }
}

impl<F: Fn() -> Option<Arc<ClientConfig>> + Send + Sync> ResolvesClientCert for RenewedIdentity<F> {
    fn resolve(&self, authorities: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        if let Some(newest) = (self.read_again)() {
            *self.last.lock() = newest;
        }
        self.last.lock().client_auth_cert_resolver.resolve(authorities, schemes)
    }

    fn has_certs(&self) -> bool {
        true
    }
}
