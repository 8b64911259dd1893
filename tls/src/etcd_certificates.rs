//! The certificates of a node that runs in etcd's place. All of them come from files of the operator (ADR 48).
//!
//! Invariant: a peer has shown a certificate for servers from the authority of the peers, whichever side has connected. So the
//! certificate of a client does not make a peer, even if one authority issues both.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, Resumption};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::ParsedCertificate;
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, ServerConfig,
    SignatureScheme,
};
use vaultdb_client::tls::provider;

use crate::error::TlsError;
use crate::own_key::OwnKey;
use crate::pem_file::{certificates, failed, read};

/// For the ports of clients. The files are read again while the node runs.
///
/// # Errors
/// If they cannot be used.
pub fn server_from_files(certificate: PathBuf, key: PathBuf) -> Result<Arc<ServerConfig>, TlsError> {
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(builder.with_no_client_auth().with_cert_resolver(OwnKey::open_pair(certificate, key)?).into())
}

/// What a node shows to its peers, and whom it takes for one.
#[derive(Debug, Clone)]
pub struct PeerCertificate {
    pub server: Arc<ServerConfig>,
    pub client: Arc<ClientConfig>,
}

impl PeerCertificate {
    /// The certificate and its key are read again while the node runs.
    ///
    /// # Errors
    /// If the files cannot be used.
    pub fn open(certificate: PathBuf, key: PathBuf, authority: &Path) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        for root in certificates(authority, &read(authority)?)? {
            roots.add(root).map_err(|e| failed(authority, e))?;
        }
        let peers = Arc::new(Peers { roots, algorithms: provider().signature_verification_algorithms });
        let key = OwnKey::open_pair(certificate.clone(), key)?;
        if let [own, issuers @ ..] = &key.current().cert[..] {
            // A single node has no peers, and must start even so.
            if let Err(error) = peers.verify(own, issuers, UnixTime::now()) {
                log::warn!("{}: other nodes will refuse this certificate: {error}", certificate.display());
            }
        }
        // TLS 1.2 lets a node notice that its peer is an old etcd.
        let server = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        let mut server = server.with_client_cert_verifier(peers.clone()).with_cert_resolver(key.clone());
        let client = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        let mut client =
            client.dangerous().with_custom_certificate_verifier(peers).with_client_cert_resolver(key);
        // A resumed session would outlive the certificate that it began with.
        server.send_tls13_tickets = 0;
        client.resumption = Resumption::disabled();
        client.enable_sni = false;
        Ok(Self { server: server.into(), client: client.into() })
    }
}

#[derive(Debug)]
struct Peers {
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Peers {
    /// Names are not checked. Whoever has such a certificate could call as a peer anyway.
    fn verify(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let own = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(&own, &self.roots, issuers, now, self.algorithms.all)
    }
}

/// Both traits of rustls need these methods.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, certificate, signature, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Peers {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(own, issuers, now).map(|()| ServerCertVerified::assertion())
    }

    verify_signatures!();
}

impl ClientCertVerifier for Peers {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(own, issuers, now).map(|()| ClientCertVerified::assertion())
    }

    verify_signatures!();
}
