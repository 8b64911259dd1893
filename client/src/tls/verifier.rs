//! Verifies the certificate of a server against the authorities that the user has named.
//!
//! Invariant: its name and its dates are always checked, even if it is itself the authority.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use vaultdb_kv::Sha256;

use super::algorithms::provider;

#[derive(Debug)]
pub(super) enum Verifier {
    Authorities(RootCertStore),
    /// The [`pin_of`] an authority, which must be in the chain that the server sends.
    Pin([u8; 32]),
}

/// Returns the SHA-256 of the certificate's public key. A join token contains this hash.
///
/// # Errors
/// Fails if the bytes are not a certificate.
pub fn pin_of(certificate: &CertificateDer<'_>) -> Result<[u8; 32], Error> {
    let key = ParsedCertificate::try_from(certificate)?.subject_public_key_info();
    Ok(Sha256::of(&key))
}

/// Returns whether a certificate has the name and the key of one of these authorities.
///
/// `openssl req -x509` marks its certificates as authorities, and webpki refuses those from a peer, after it has checked their
/// dates. Go and OpenSSL accept one that is trusted. That is safe: whoever has its key could issue any other certificate, unless
/// the authority is limited to some names.
pub fn is_authority(certificate: &CertificateDer<'_>, authorities: &RootCertStore) -> bool {
    webpki::anchor_from_trusted_cert(certificate)
        .is_ok_and(|own| own.name_constraints.is_none() && authorities.roots.contains(&own.to_owned()))
}

fn verify(
    authorities: &RootCertStore,
    certificate: &CertificateDer<'_>,
    issuers: &[CertificateDer<'_>],
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), Error> {
    let parsed = ParsedCertificate::try_from(certificate)?;
    match verify_server_cert_signed_by_trust_anchor(
        &parsed,
        authorities,
        issuers,
        now,
        provider().signature_verification_algorithms.all,
    ) {
        Err(Error::InvalidCertificate(CertificateError::Other(error)))
            if matches!(error.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) =>
        {
            if !is_authority(certificate, authorities) {
                return Err(CertificateError::UnknownIssuer.into());
            }
        }
        verified => verified?,
    }
    verify_server_name(&parsed, name)
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let mut pinned = RootCertStore::empty();
        let authorities = match self {
            Self::Authorities(authorities) => authorities,
            Self::Pin(pin) => {
                let authority = issuers.iter().chain([certificate]).find(|sent| pin_of(sent) == Ok(*pin));
                pinned.add(authority.ok_or(CertificateError::UnknownIssuer)?.clone())?;
                &pinned
            }
        };
        verify(authorities, certificate, issuers, name, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &provider().signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &provider().signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
