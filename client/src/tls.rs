//! Which servers a client trusts, and the certificate that it shows them. Connections to nodes need TLS 1.3.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, WebPkiServerVerifier};
use rustls::crypto::{ring, verify_tls12_signature, verify_tls13_signature, CryptoProvider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::version::{TLS12, TLS13};
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme, WantsVerifier,
};
use sha2::{Digest, Sha256};
use vaultdb_kv::{text, BadInput};

/// Trusts servers whose certificate is signed by one of these authorities.
///
/// # Errors
/// If the text has no certificate in PEM.
pub fn trust_authority(pem: &[u8]) -> Result<Arc<ClientConfig>, BadInput> {
    Ok(Arc::new(builder().with_root_certificates(roots(pem)?).with_no_client_auth()))
}

/// Like [`trust_authority`], and signs in with a client certificate and its key, in PEM. Such a client needs no token.
///
/// # Errors
/// If a certificate or the key is not valid PEM, or they do not belong together.
pub fn trust_authority_as(pem: &[u8], certificate: &[u8], key: &[u8]) -> Result<Arc<ClientConfig>, BadInput> {
    identify(builder().with_root_certificates(roots(pem)?), certificate, key)
}

/// Like [`trust_authority`], for a system to import from. Also allows TLS 1.2, the newest that etcd 3.5.1 has. `identity` is a client
/// certificate and its key.
///
/// # Errors
/// If a certificate or the key is not valid PEM, or they do not belong together.
pub fn trust_other_system(pem: &[u8], identity: Option<&[u8]>) -> Result<Arc<ClientConfig>, BadInput> {
    let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13, &TLS12]);
    let builder = builder.expect("ring has cipher suites for both").with_root_certificates(roots(pem)?);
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
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|e| invalid(e.to_string()))?;
    builder.with_client_auth_cert(chain, key).map(Arc::new).map_err(|e| match e.to_string() {
        reason if reason.contains("UnsupportedCertVersion") => {
            invalid("X.509 version 1 is not supported: issue it with extendedKeyUsage=clientAuth".into())
        }
        reason => invalid(reason),
    })
}

fn roots(pem: &[u8]) -> Result<RootCertStore, BadInput> {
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
        false => Ok(roots),
    }
}

/// Trusts servers whose certificate is signed by the authority with this [`pin_of`]. They must send the authority's certificate,
/// too, as every node does.
pub fn trust_pin(pin: [u8; 32]) -> Arc<ClientConfig> {
    let verifier = Arc::new(PinVerifier { pin, provider: provider() });
    Arc::new(builder().dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

/// SHA-256 of the certificate's public key, as it is in join tokens.
///
/// # Errors
/// If it is no certificate.
pub fn pin_of(certificate: &CertificateDer<'_>) -> Result<[u8; 32], Error> {
    let key = ParsedCertificate::try_from(certificate)?.subject_public_key_info();
    Ok(Sha256::digest(&key).into())
}

/// For clients that use no TLS. Their connector still needs a configuration.
pub(crate) fn trust_nobody() -> ClientConfig {
    builder().with_root_certificates(RootCertStore::empty()).with_no_client_auth()
}

/// What all TLS of VaultDB uses. `ring` builds in a fraction of the time of the alternatives.
#[expect(deprecated, reason = "only for its lack of algorithms against quantum computers")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(provider());
    builder.with_protocol_versions(&[&TLS13]).expect("ring has cipher suites for TLS 1.3")
}

/// Finds the authority in the chain that the server sends. All else is verified as usual.
#[derive(Debug)]
struct PinVerifier {
    pin: [u8; 32],
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let authority = intermediates.iter().find(|certificate| pin_of(certificate) == Ok(self.pin));
        let authority = authority.ok_or(Error::InvalidCertificate(CertificateError::UnknownIssuer))?;
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), self.provider.clone());
        let verifier = verifier.build().map_err(|e| Error::General(e.to_string()))?;
        verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
