//! The certificates of a node that runs in etcd mode. All of them come from files of the operator (ADR 48).
//!
//! Invariant: a peer has shown a certificate for servers from the authority of the peers, whichever side has connected. So the
//! certificate of a client does not make a peer, even if one authority issues both. [`PeerCertificate::check`] adds the rules of etcd.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};
use vaultdb_client::tls::provider;

use crate::authorities::{verify_tls12_signature, verify_tls13_signature, Authorities, Purpose};
use crate::cipher_suites::CipherSuites;
use crate::error::TlsError;
use crate::host_names::{is_for_caller, is_for_host};
use crate::own_key::OwnKey;
use crate::pem_file::{certificates, check_regularly, failed, read};
use crate::restrictions::Restrictions;
use crate::unusable::Unusable;

/// For the ports of clients. The files are read again while the node runs.
///
/// # Errors
/// If they cannot be used.
pub fn server_from_files(
    certificate: PathBuf,
    key: PathBuf,
    suites: &CipherSuites,
) -> Result<Arc<ServerConfig>, TlsError> {
    let builder =
        ServerConfig::builder_with_provider(suites.0.clone()).with_safe_default_protocol_versions()?;
    Ok(builder.with_no_client_auth().with_cert_resolver(OwnKey::open_pair(certificate, key)?).into())
}

/// Whom a node takes for a peer.
#[derive(Debug)]
pub struct PeerRules {
    pub authority: PathBuf,
    pub restrictions: Restrictions,
    /// Whether a caller needs a certificate for its own address.
    pub checks_address: bool,
}

/// The other end of a connection.
#[derive(Debug)]
pub enum Side {
    Calling(IpAddr),
    /// With the host that this node has dialled.
    Called(String),
}

/// What a node shows to its peers, and whom it takes for one.
#[derive(Debug, Clone)]
pub struct PeerCertificate {
    pub server: Arc<ServerConfig>,
    pub client: Arc<ClientConfig>,
    peers: Arc<Peers>,
    key: Arc<OwnKey>,
}

impl PeerCertificate {
    /// The certificate, its key and the authorities are read again while the node runs.
    ///
    /// # Errors
    /// If the files cannot be used.
    pub fn open(
        certificate: PathBuf,
        key: PathBuf,
        suites: &CipherSuites,
        rules: PeerRules,
    ) -> Result<Self, TlsError> {
        let peers = Arc::new(Peers { authorities: RwLock::new(load(&rules.authority)?), rules });
        check_regularly(&peers, Peers::reload)?;
        let key = OwnKey::open_pair(certificate.clone(), key)?;
        if let [own, issuers @ ..] = &key.current().cert[..] {
            // A single node has no peers, and must start even so.
            if let Err(error) = peers.verify_for(&[Purpose::Server, Purpose::Client], own, issuers) {
                log::warn!("{}: other nodes will refuse this certificate: it {error}", certificate.display());
            }
        }
        // TLS 1.2 lets a node notice that its peer is an old etcd.
        let server =
            ServerConfig::builder_with_provider(suites.0.clone()).with_safe_default_protocol_versions()?;
        let mut server = server.with_client_cert_verifier(peers.clone()).with_cert_resolver(key.clone());
        let client =
            ClientConfig::builder_with_provider(suites.0.clone()).with_safe_default_protocol_versions()?;
        let mut client = client
            .dangerous()
            .with_custom_certificate_verifier(peers.clone())
            .with_client_cert_resolver(key.clone());
        // A resumed session would outlive the certificate that it began with.
        server.send_tls13_tickets = 0;
        client.resumption = Resumption::disabled();
        client.enable_sni = false;
        Ok(Self { server: server.into(), client: client.into(), peers, key })
    }

    /// Judges this node's own certificate, as a peer with the same authorities would.
    ///
    /// # Errors
    /// The end of the sentence "the certificate …".
    pub async fn check_own(&self, side: Side) -> Result<(), String> {
        self.peers.check_side(&self.key.current().cert, side).await
    }

    /// Judges the certificates that a peer has shown in a successful handshake. It may wait for a file or a name server.
    pub async fn check(&self, chain: Vec<CertificateDer<'static>>, side: Side) -> Result<(), String> {
        let host = match &side {
            Side::Calling(ip) => ip.to_string(),
            Side::Called(host) => host.clone(),
        };
        let flaw = |reason| format!("the certificate of the peer at {host} {reason}");
        self.peers.rules.restrictions.check(&chain).await.map_err(flaw)?;
        self.peers.check_side(&chain, side).await.map_err(flaw)
    }
}

#[derive(Debug)]
struct Peers {
    authorities: RwLock<Authorities>,
    rules: PeerRules,
}

fn load(file: &Path) -> Result<Authorities, TlsError> {
    Authorities::new(certificates(file, &read(file)?)?).map_err(|e| failed(file, e))
}

impl Peers {
    /// The file may be incomplete while it is replaced. Connections that are open stay.
    fn reload(&self) {
        match load(&self.rules.authority) {
            Ok(loaded) if loaded.certificates == self.authorities.read().certificates => {}
            Ok(loaded) => {
                *self.authorities.write() = loaded;
                log::info!("{}: the new CAs for peers are in use", self.rules.authority.display());
            }
            Err(e) => log::warn!("{e}; keeping the previous CAs for peers"),
        }
    }

    /// This part belongs to the handshake.
    fn verify(&self, own: &CertificateDer<'_>, issuers: &[CertificateDer<'_>]) -> Result<(), Error> {
        match self.verify_for(&[Purpose::Server], own, issuers) {
            Ok(()) => Ok(()),
            Err(Unusable::OtherAuthority | Unusable::OfAuthority) => {
                Err(CertificateError::UnknownIssuer.into())
            }
            Err(reason) => Err(Error::General(format!("the certificate of the peer {reason}"))),
        }
    }

    fn verify_for(
        &self,
        purposes: &[Purpose],
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
    ) -> Result<(), Unusable> {
        let now = Duration::from_secs(UnixTime::now().as_secs());
        purposes.iter().try_for_each(|purpose| self.authorities.read().verify(own, issuers, *purpose, now))
    }

    async fn check_side(&self, chain: &[CertificateDer<'static>], side: Side) -> Result<(), String> {
        let (own, issuers) = chain.split_first().ok_or("is missing")?;
        let purpose = if matches!(side, Side::Calling(_)) { Purpose::Client } else { Purpose::Server };
        self.verify_for(&[purpose], own, issuers).map_err(|reason| reason.to_string())?;
        match side {
            Side::Called(host) if !is_for_host(own, &host) => {
                Err("is for another host: add this one to its subjectAltName".into())
            }
            Side::Calling(ip) if self.rules.checks_address && !is_for_caller(own.clone(), ip).await => {
                let advice = "add this one to its subjectAltName, or use --peer-skip-client-san-verification";
                Err(format!("is for another address: {advice}"))
            }
            _ => Ok(()),
        }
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
            verify_tls12_signature(message, certificate, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            provider().signature_verification_algorithms.supported_schemes()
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
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(own, issuers).map(|()| ServerCertVerified::assertion())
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
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(own, issuers).map(|()| ClientCertVerified::assertion())
    }

    verify_signatures!();
}
