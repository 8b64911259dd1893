//! Why the certificate of a client or a peer counts for nothing.

use std::time::Duration;

use rustls::pki_types::UnixTime;

use crate::date::date;

/// RFC 5280 allows 64 characters, which may have 4 bytes each.
pub const NAME_BYTES_MAX: usize = 256;

/// Completes the sentence "the certificate …".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    #[error("expired at {}: renew it", date(*.0))]
    Expired(Duration),
    #[error("is not valid before {}: check the clocks", date(*.0))]
    NotYetValid(Duration),
    #[error(
        "is not from a CA that this node trusts: add the CA to --tls-client-ca, or get a certificate from \
         `vaultdb token create NAME --certificate DIR`"
    )]
    OtherAuthority,
    #[error("is not for clients: issue it with the extended key usage clientAuth")]
    NotForClients,
    #[error("is not for servers: issue it with the extended key usage serverAuth")]
    NotForServers,
    #[error(
        "is not a CA: it needs basicConstraints=CA:TRUE, the key usage keyCertSign, and a sufficient pathlen"
    )]
    NoIssuer,
    #[error("has an issuer that {0}")]
    Issuer(Box<Unusable>),
    #[error("is that of a CA: add it to --tls-client-ca, or issue one with basicConstraints=CA:FALSE")]
    OfAuthority,
    #[error(
        "has X.509 version 1, and is not directly from a trusted CA: issue it with an extension such as extendedKeyUsage=clientAuth, which \
         makes it version 3"
    )]
    Version1,
    #[error("does not match the client's key, or the key is not RSA with 2048 bits or more, P-256, P-384, P-521 or Ed25519")]
    Unproven,
    #[error(
        "has a common name that is not text of at most {NAME_BYTES_MAX} bytes: issue it with another one"
    )]
    Name,
    #[error("cannot be used ({0}): issue a new one")]
    Other(String),
}

impl Unusable {
    pub(crate) fn other(reason: impl ToString) -> Self {
        Self::Other(reason.to_string())
    }
}

impl From<webpki::Error> for Unusable {
    fn from(error: webpki::Error) -> Unusable {
        use webpki::Error;
        let since_epoch = |time: UnixTime| Duration::from_secs(time.as_secs());
        match error {
            Error::CertExpired { not_after, .. } => Unusable::Expired(since_epoch(not_after)),
            Error::CertNotValidYet { not_before, .. } => Unusable::NotYetValid(since_epoch(not_before)),
            // Authorities may have the same name, and different keys.
            Error::UnknownIssuer | Error::InvalidSignatureForPublicKey => Unusable::OtherAuthority,
            Error::UnsupportedCertVersion => Unusable::Version1,
            Error::CaUsedAsEndEntity => Unusable::OfAuthority,
            Error::UnsupportedSignatureAlgorithmContext(_)
            | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => Unusable::Other(
                "its signature needs SHA-256 or better, and RSA, P-256, P-384, P-521 or Ed25519".into(),
            ),
            other => Unusable::Other(other.to_string()),
        }
    }
}
