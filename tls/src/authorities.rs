//! Verifies a chain of certificates against trusted ones, by the rules that etcd has from Go. webpki finds the path, but it takes a
//! trusted certificate for no more than a name and a key.
//!
//! Invariant: every certificate of the path is valid now and for the purpose, the trusted one included, and each issuer may issue.

use std::cell::Cell;
use std::time::Duration;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::SignatureVerificationAlgorithm;
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::CertificateError::{BadEncoding, BadSignature};
use rustls::{DigitallySignedStruct, RootCertStore};
use vaultdb_client::tls::provider;
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, RawPublicKeyEntity, VerifiedPath};
use x509_parser::prelude::X509Version;

use crate::fields::Fields;
use crate::unusable::Unusable;

#[derive(Debug, Clone, Copy)]
pub enum Purpose {
    Client,
    Server,
}

#[derive(Debug, Clone)]
pub struct Authorities {
    pub certificates: Vec<CertificateDer<'static>>,
    /// The same, in the same order.
    pub store: RootCertStore,
    /// See [`Fields::changes`].
    pub changes: Vec<u64>,
}

impl Authorities {
    pub fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Self, rustls::Error> {
        let (mut store, mut changes) = (RootCertStore::empty(), Vec::new());
        for certificate in &certificates {
            store.add(certificate.clone())?;
            changes.extend(Fields::of(certificate).iter().flat_map(Fields::changes));
        }
        Ok(Self { certificates, store, changes })
    }

    /// `now` is the time since the Unix epoch.
    pub fn verify(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        purpose: Purpose,
        now: Duration,
    ) -> Result<(), Unusable> {
        let (fields, rules) = (Fields::of(own)?, Rules { purpose, now });
        rules.check(&fields)?;
        if self.certificates.contains(own) {
            return Ok(());
        }
        match self.find_path(own, issuers, rules) {
            Err(Unusable::Version1 | Unusable::OfAuthority) if self.has_issued(&fields, rules) => Ok(()),
            verified => verified,
        }
    }

    fn find_path(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        rules: Rules,
    ) -> Result<(), Unusable> {
        let unfit_issuer = Cell::new(None);
        let check_path = |path: &VerifiedPath<'_>| {
            self.check_issuers(path, rules).map_err(|reason| {
                unfit_issuer.set(Some(Unusable::Issuer(reason.into())));
                webpki::Error::UnknownIssuer
            })
        };
        let (own, now) = (EndEntityCert::try_from(own)?, UnixTime::since_unix_epoch(rules.now));
        let algorithms = provider().signature_verification_algorithms.all;
        let found = own.verify_for_usage(
            algorithms,
            &self.store.roots,
            issuers,
            now,
            AnyPurpose,
            None,
            Some(&check_path),
        );
        found.map(drop).map_err(|error| unfit_issuer.take().unwrap_or_else(|| error.into()))
    }

    fn check_issuers(&self, path: &VerifiedPath<'_>, rules: Rules) -> Result<(), Unusable> {
        let mut below = 0;
        for issuer in path.intermediate_certificates() {
            rules.check_issuer(&Fields::of(&issuer.der())?, below)?;
            below += 1;
        }
        // An authority that was renewed is in the file twice, with the same name and key.
        let trusted =
            self.store.roots.iter().zip(&self.certificates).filter(|(anchor, _)| *anchor == path.anchor());
        let verdicts = trusted.map(|(_, issuer)| rules.check_issuer(&Fields::of(issuer)?, below));
        verdicts.fold(Err(Unusable::OtherAuthority), Result::or)
    }

    /// webpki builds no path from a certificate of version 1, or from one that is marked as an authority. OpenSSL makes both by default.
    /// They count if no path is needed: a trusted authority without name constraints has signed them.
    fn has_issued(&self, Fields { parsed: own, .. }: &Fields<'_>, rules: Rules) -> bool {
        let algorithms = provider().signature_verification_algorithms.all;
        let unconstrained = self
            .store
            .roots
            .iter()
            .zip(&self.certificates)
            .filter(|(anchor, _)| anchor.name_constraints.is_none());
        unconstrained.filter_map(|(_, issuer)| Fields::of(issuer).ok()).any(|issuer| {
            issuer.parsed.subject.as_raw() == own.issuer.as_raw()
                && rules.check_issuer(&issuer, 0).is_ok()
                && has_signed(&issuer, algorithms, own.tbs_certificate.as_ref(), &own.signature_value.data)
        })
    }
}

#[derive(Clone, Copy)]
struct Rules {
    purpose: Purpose,
    now: Duration,
}

impl Rules {
    fn check(self, Fields { not_before, not_after, parsed }: &Fields<'_>) -> Result<(), Unusable> {
        let usages = parsed.extended_key_usage().map_err(Unusable::other)?;
        match (usages.map(|usages| usages.value).filter(|usages| !usages.any), self.purpose) {
            _ if self.now > *not_after => Err(Unusable::Expired(*not_after)),
            _ if self.now < *not_before => Err(Unusable::NotYetValid(*not_before)),
            (Some(usages), Purpose::Client) if !usages.client_auth => Err(Unusable::NotForClients),
            (Some(usages), Purpose::Server) if !usages.server_auth => Err(Unusable::NotForServers),
            _ => Ok(()),
        }
    }

    /// `below` counts the issuers between this one and the certificate that is verified.
    fn check_issuer(self, issuer: &Fields<'_>, below: u32) -> Result<(), Unusable> {
        self.check(issuer)?;
        let is_authority = match issuer.parsed.basic_constraints().map_err(Unusable::other)? {
            Some(limits) => {
                limits.value.ca && limits.value.path_len_constraint.is_none_or(|max| below <= max)
            }
            None => issuer.parsed.version != X509Version::V3,
        };
        let may_sign = issuer
            .parsed
            .key_usage()
            .map_err(Unusable::other)?
            .is_none_or(|usages| usages.value.key_cert_sign());
        (is_authority && may_sign).then_some(()).ok_or(Unusable::NoIssuer)
    }
}

/// Leaves the purposes to [`Rules`], because webpki does not know `anyExtendedKeyUsage`.
struct AnyPurpose;

impl ExtendedKeyUsageValidator for AnyPurpose {
    fn validate(&self, mut purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        purposes.try_for_each(|purpose| purpose.map(drop))
    }
}

fn has_signed(
    signer: &Fields<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(signer.parsed.subject_pki.raw);
    RawPublicKeyEntity::try_from(&key).is_ok_and(|key| {
        algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
    })
}

/// Like the function of rustls with this name, but also for a certificate of version 1.
///
/// # Errors
/// If the key of the certificate has not signed the message.
pub fn verify_tls12_signature(
    message: &[u8],
    certificate: &[u8],
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    let mut schemes = provider().signature_verification_algorithms.mapping.iter();
    let (_, algorithms) = schemes.find(|(scheme, _)| *scheme == signed.scheme).ok_or(BadSignature)?;
    let is_valid = has_signed(
        &Fields::of(certificate).map_err(|_| BadEncoding)?,
        algorithms,
        message,
        signed.signature(),
    );
    is_valid.then(HandshakeSignatureValid::assertion).ok_or(BadSignature.into())
}

/// # Errors
/// As [`verify_tls12_signature`].
pub fn verify_tls13_signature(
    message: &[u8],
    certificate: &[u8],
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    let key = Fields::of(certificate).map_err(|_| BadEncoding)?.parsed.subject_pki.raw.into();
    verify_tls13_signature_with_raw_key(message, &key, signed, &provider().signature_verification_algorithms)
}
