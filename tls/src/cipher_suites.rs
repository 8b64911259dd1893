//! The versions and cipher suites of TLS that etcd's flags allow.

use std::path::Path;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::PrivateKeyDer;
use rustls::SupportedCipherSuite;
use vaultdb_client::tls::provider;

use crate::pem_file::read;

/// rustls neither offers nor accepts a version of which it has no suite.
#[derive(Debug, Clone)]
pub struct CipherSuites(pub(crate) Arc<CryptoProvider>);

impl Default for CipherSuites {
    fn default() -> Self {
        Self(provider())
    }
}

impl CipherSuites {
    /// Keeps the suites of TLS 1.2 that have one of these names. As in Go, those of TLS 1.3 cannot be chosen.
    #[must_use]
    pub fn with_tls12_only_by(self, names: &[String]) -> Self {
        self.retain(|suite| suite.tls13().is_some() || names.iter().any(|name| is_named(suite, name)))
    }

    #[must_use]
    pub fn without_tls13(self) -> Self {
        self.retain(|suite| suite.tls13().is_none())
    }

    #[must_use]
    pub fn with_tls13(&self) -> Self {
        Self::default().retain(|suite| suite.tls13().is_some() || self.0.cipher_suites.contains(suite))
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.cipher_suites.iter().any(|suite| is_named(suite, name))
    }

    /// Whether a suite of TLS 1.2 suits the type of the private key in this file. Without a readable key, any such suite counts.
    pub fn serve_tls12_with(&self, key_file: Option<&Path>) -> bool {
        let algorithm = key_file.and_then(|file| {
            let key = PrivateKeyDer::from_pem_slice(read(file).ok()?.as_bytes()).ok()?;
            Some(self.0.key_provider.load_private_key(key).ok()?.algorithm())
        });
        let mut suites = self.0.cipher_suites.iter().filter(|suite| suite.tls13().is_none());
        suites.any(|suite| algorithm.is_none_or(|algorithm| suite.usable_for_signature_algorithm(algorithm)))
    }

    pub fn is_empty(&self) -> bool {
        self.0.cipher_suites.is_empty()
    }

    fn retain(mut self, is_allowed: impl Fn(&SupportedCipherSuite) -> bool) -> Self {
        Arc::make_mut(&mut self.0).cipher_suites.retain(is_allowed);
        self
    }
}

/// Go also knows the suites with ChaCha20 by names without their hash.
fn is_named(suite: &SupportedCipherSuite, name: &str) -> bool {
    let own = suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_");
    own == name || own.replace("POLY1305_SHA256", "POLY1305") == name
}
