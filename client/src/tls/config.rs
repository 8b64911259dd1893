//! Builds the TLS configurations of clients from certificates and keys in PEM.

use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, SupportedProtocolVersion};
use vaultdb_kv::{text, BadInput};

use super::algorithms::provider;
use super::verifier::Verifier;

/// Trusts servers whose certificate is signed by one of these authorities, or is one of them.
///
/// # Errors
/// If the text has no certificate in PEM.
pub fn trust_authority(pem: &[u8]) -> Result<Arc<ClientConfig>, BadInput> {
    Ok(Arc::new(builder(authorities(pem)?, &[&TLS13]).with_no_client_auth()))
}

/// Like [`trust_authority`], and signs in with a client certificate and its key, in PEM. Such a client needs no token.
///
/// # Errors
/// If a certificate or the key is not valid PEM, or they do not belong together.
pub fn trust_authority_as(pem: &[u8], certificate: &[u8], key: &[u8]) -> Result<Arc<ClientConfig>, BadInput> {
    identify(builder(authorities(pem)?, &[&TLS13]), certificate, key)
}

/// Like [`trust_authority`], for etcd or an object store. Also allows TLS 1.2, the newest that etcd 3.5.1 has. `identity` is a client
/// certificate and its key.
///
/// # Errors
/// If a certificate or the key is not valid PEM, or they do not belong together.
pub fn trust_other_system(pem: &[u8], identity: Option<&[u8]>) -> Result<Arc<ClientConfig>, BadInput> {
    let builder = builder(authorities(pem)?, &[&TLS13, &TLS12]);
    let Some(identity) = identity else { return Ok(Arc::new(builder.with_no_client_auth())) };
    identify(builder, identity, identity)
}

fn identify(
    builder: ConfigBuilder<ClientConfig, WantsClientCert>,
    certificate: &[u8],
    key: &[u8],
) -> Result<Arc<ClientConfig>, BadInput> {
    let invalid = |reason: String| BadInput::Parameter { name: "the client certificate or its key", reason };
    let certificate = text::pem(certificate).map_err(|e| invalid(e.to_string()))?;
    let key = text::pem(key).map_err(|e| invalid(e.to_string()))?;
    let chain = CertificateDer::pem_slice_iter(certificate.as_bytes()).collect::<Result<_, _>>();
    let chain = chain.map_err(|e| invalid(e.to_string()))?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|e| match e {
        pem::Error::NoItemsFound => invalid(
            "there is no private key in PEM: give a file with a line such as -----BEGIN PRIVATE KEY-----"
                .into(),
        ),
        e => invalid(e.to_string()),
    })?;
    builder.with_client_auth_cert(chain, key).map(Arc::new).map_err(|e| match e.to_string() {
        reason if reason.contains("UnsupportedCertVersion") => {
            invalid("X.509 version 1 is not supported: issue it with extendedKeyUsage=clientAuth".into())
        }
        _ if matches!(e, rustls::Error::InconsistentKeys(_)) => {
            invalid("they do not belong together: give the key that was issued with this certificate".into())
        }
        reason => invalid(reason),
    })
}

fn authorities(pem: &[u8]) -> Result<Verifier, BadInput> {
    let invalid = |reason: String| BadInput::Parameter { name: "the certificate authority", reason };
    let mut roots = RootCertStore::empty();
    let pem = text::pem(pem).map_err(|e| invalid(e.to_string()))?;
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        let certificate = certificate.map_err(|e| invalid(e.to_string()))?;
        roots.add(certificate).map_err(|e| invalid(e.to_string()))?;
    }
    match roots.is_empty() {
        true => {
            Err(invalid("it has no certificate in PEM, which begins with -----BEGIN CERTIFICATE-----".into()))
        }
        false => Ok(Verifier::Authorities(roots)),
    }
}

/// Trusts servers whose certificate is signed by the authority with this [`pin_of`](super::pin_of). They must send the authority's certificate,
/// too, as every node does.
pub fn trust_pin(pin: [u8; 32]) -> Arc<ClientConfig> {
    Arc::new(builder(Verifier::Pin(pin), &[&TLS13]).with_no_client_auth())
}

/// For clients that use no TLS. Their connector still needs a configuration.
pub(crate) fn trust_nobody() -> ClientConfig {
    builder(Verifier::Authorities(RootCertStore::empty()), &[&TLS13]).with_no_client_auth()
}

fn builder(
    verifier: Verifier,
    versions: &[&'static SupportedProtocolVersion],
) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(versions);
    let builder = builder.expect("ring has cipher suites for TLS 1.2 and 1.3");
    builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
}
