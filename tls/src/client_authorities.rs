//! Decides whose a client certificate is, by the authorities that a node trusts at one moment.
//!
//! Invariant: only the cluster's authority for clients can name a token, and its authority for nodes names nobody.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::{DistinguishedName, RootCertStore};
use vaultdb_client::tls::{is_authority, provider};
use vaultdb_kv::access::TokenHash;
use vaultdb_kv::text::hex;
use webpki::{EndEntityCert, KeyUsage};

use crate::expiry::date;
use crate::fields::{Fields, COMMON_NAME, ORGANIZATIONAL_UNIT};

/// RFC 5280 allows 64 characters, which may have 4 bytes each.
const NAME_BYTES_MAX: usize = 256;

/// Whom a valid certificate stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Holder {
    /// The cluster has issued it for the token with this hash.
    Token(TokenHash),
    /// An authority of the operator has issued it for this common name, which may be empty.
    Name(Arc<str>),
}

/// Why a certificate counts for nothing. Completes the sentence "the client certificate …".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    #[error("expired at {}: renew it", date(*.0))]
    Expired(Duration),
    #[error("is not valid before {}: check the clocks", date(*.0))]
    NotYetValid(Duration),
    #[error(
        "is not from an authority that this node trusts: add the authority to --tls-client-ca, or get a certificate from \
         `vaultdb token create NAME --certificate DIR`"
    )]
    OtherAuthority,
    #[error("is not for clients: issue it with the extended key usage clientAuth")]
    NotForClients,
    #[error(
        "is that of an authority: add it to --tls-client-ca, or issue one with basicConstraints=CA:FALSE"
    )]
    OfAuthority,
    #[error(
        "has X.509 version 1, which is not supported: issue it with an extension such as extendedKeyUsage=clientAuth, which \
         makes it version 3"
    )]
    Version1,
    #[error("does not fit the client's key, or the key is not RSA with 2048 bits or more, P-256, P-384 or Ed25519")]
    Unproven,
    #[error(
        "has a common name that is not text of at most {NAME_BYTES_MAX} bytes: issue it with another one"
    )]
    Name,
    #[error("cannot be used ({0}): issue a new one")]
    Other(String),
}

#[derive(Debug)]
pub struct ClientAuthorities {
    /// One for each cluster secret.
    pub own: RootCertStore,
    /// Those of `--tls-client-ca`.
    pub foreign: RootCertStore,
}

impl ClientAuthorities {
    pub fn names(&self) -> Vec<DistinguishedName> {
        [self.own.subjects(), self.foreign.subjects()].concat()
    }

    /// `chain` begins with the client's own certificate. `now` is the time since the Unix epoch.
    pub fn verify(&self, chain: &[CertificateDer<'_>], now: Duration) -> Result<Holder, Unusable> {
        let (first, issuers) = chain.split_first().ok_or(Unusable::OtherAuthority)?;
        let fields = Fields::of(first).map_err(|error| Unusable::Other(error.to_string()))?;
        if fields.is_version_1 {
            return Err(Unusable::Version1);
        }
        let certificate = EndEntityCert::try_from(first).map_err(explain)?;
        let (algorithms, now) =
            (provider().signature_verification_algorithms.all, UnixTime::since_unix_epoch(now));
        let verify = |roots: &[TrustAnchor<'_>], issuers: &[CertificateDer<'_>]| {
            let usage = KeyUsage::client_auth();
            certificate.verify_for_usage(algorithms, roots, issuers, now, usage, None, None).map(drop)
        };
        if verify(&self.own.roots, &[]).is_ok() {
            let unit = fields.attribute(ORGANIZATIONAL_UNIT).ok().flatten();
            return unit.as_deref().and_then(hash_of_unit).map(Holder::Token).ok_or(Unusable::Name);
        }
        match verify(&self.foreign.roots, issuers) {
            Err(webpki::Error::CaUsedAsEndEntity) if is_authority(first, &self.foreign) => {}
            verified => verified.map_err(explain)?,
        }
        match fields.attribute(COMMON_NAME).map(Option::unwrap_or_default) {
            Ok(name) if name.len() <= NAME_BYTES_MAX => Ok(Holder::Name(name.into())),
            _ => Err(Unusable::Name),
        }
    }
}

fn explain(error: webpki::Error) -> Unusable {
    use webpki::Error;
    let since_epoch = |time: UnixTime| Duration::from_secs(time.as_secs());
    match error {
        Error::CertExpired { not_after, .. } => Unusable::Expired(since_epoch(not_after)),
        Error::CertNotValidYet { not_before, .. } => Unusable::NotYetValid(since_epoch(not_before)),
        // Authorities may have the same name, and different keys.
        Error::UnknownIssuer | Error::InvalidSignatureForPublicKey => Unusable::OtherAuthority,
        Error::RequiredEkuNotFoundContext(_) => Unusable::NotForClients,
        Error::CaUsedAsEndEntity => Unusable::OfAuthority,
        Error::UnsupportedSignatureAlgorithmContext(_) => {
            Unusable::Other("its signature needs SHA-256 or better, and RSA, P-256, P-384 or Ed25519".into())
        }
        other => Unusable::Other(other.to_string()),
    }
}

/// The organizational unit by which a certificate names its token: 64 characters, which is the most that a unit may have.
pub fn unit_of_hash(hash: &TokenHash) -> String {
    hex(hash)
}

fn hash_of_unit(unit: &str) -> Option<TokenHash> {
    let bytes = (0..unit.len()).step_by(2).map(|at| u8::from_str_radix(unit.get(at..at + 2)?, 16).ok());
    bytes.collect::<Option<Vec<u8>>>()?.try_into().ok()
}
