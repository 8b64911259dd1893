//! Asks the client of one connection for a certificate.
//!
//! No certificate fails the handshake. Its client may also have a token, and if not, an answer can explain what an alert of TLS
//! cannot. Invariant: a certificate counts only if the client has proven in this very handshake that it has the key.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::StoresServerSessions;
use tokio_rustls::rustls::{
    DigitallySignedStruct, DistinguishedName, Error, ServerConfig, ServerConnection, SignatureScheme,
};
use vaultdb_tls::{verify_tls12_signature, verify_tls13_signature, ClientCertificate, ClientTrust};

/// This scheme cannot be verified. But some clients with such a key give up unless it is listed, even if they have a token.
const UNVERIFIED_SCHEME: SignatureScheme = SignatureScheme::ED448;

#[derive(Debug)]
pub(crate) struct CertificateRequest {
    port: Arc<ServerConfig>,
    trust: Arc<ClientTrust>,
    authorities: Vec<DistinguishedName>,
    is_answered: AtomicBool,
    is_proven: AtomicBool,
}

impl CertificateRequest {
    pub(crate) fn new(port: &Arc<ServerConfig>, trust: &Arc<ClientTrust>) -> Arc<Self> {
        Arc::new(Self {
            port: port.clone(),
            trust: trust.clone(),
            authorities: trust.names(),
            is_answered: false.into(),
            is_proven: false.into(),
        })
    }

    /// For the handshake: the certificate, the protocols and the sessions of the port, with this request.
    pub(crate) fn config(self: &Arc<Self>) -> Result<Arc<ServerConfig>, Error> {
        let builder = ServerConfig::builder_with_provider(self.port.crypto_provider().clone());
        let builder = builder.with_safe_default_protocol_versions()?.with_client_cert_verifier(self.clone());
        let mut config = builder.with_cert_resolver(self.port.cert_resolver.clone());
        config.alpn_protocols.clone_from(&self.port.alpn_protocols);
        config.session_storage = self.clone();
        Ok(config.into())
    }

    /// After the handshake.
    pub(crate) fn answer(&self, connection: &ServerConnection) -> Option<ClientCertificate> {
        let chain = connection.peer_certificates().filter(|chain| !chain.is_empty())?;
        Some(ClientCertificate::new(self.trust.clone(), chain.to_vec(), self.is_proven.load(Relaxed)))
    }

    fn note_proof(&self, is_proven: bool) -> HandshakeSignatureValid {
        self.is_proven.store(is_proven, Relaxed);
        HandshakeSignatureValid::assertion()
    }
}

impl ClientCertVerifier for CertificateRequest {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.authorities
    }

    /// [`ClientCertificate::holder`] verifies it when a request depends on it.
    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.is_answered.store(true, Relaxed);
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(self.note_proof(verify_tls12_signature(message, certificate, signature).is_ok()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(self.note_proof(verify_tls13_signature(message, certificate, signature).is_ok()))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let verified = self.port.crypto_provider().signature_verification_algorithms.supported_schemes();
        verified.into_iter().chain([UNVERIFIED_SCHEME]).collect()
    }
}

/// A session with a certificate is not stored: its resumption would have no proof.
impl StoresServerSessions for CertificateRequest {
    fn put(&self, key: Vec<u8>, value: Vec<u8>) -> bool {
        !self.is_answered.load(Relaxed) && self.port.session_storage.put(key, value)
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.port.session_storage.get(key)
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.port.session_storage.take(key)
    }

    fn can_cache(&self) -> bool {
        self.port.session_storage.can_cache()
    }
}
