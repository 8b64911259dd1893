//! Why a TLS handshake with a node has failed.
//!
//! Programs match on all variants and fields of the public errors, so those cannot get one for this. A failure travels in their text
//! instead. Invariant: one table both writes and reads that text, so a new wording changes no decision.

use std::error::Error;
use std::io;

use rustls::{CertificateError, InvalidMessage};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsFailure {
    OtherSecret,
    UnknownIssuer,
    InvalidCertificate,
    NoTls,
}

impl TlsFailure {
    /// A text that begins with another one comes before it.
    const ALL: [Self; 4] = [Self::OtherSecret, Self::UnknownIssuer, Self::InvalidCertificate, Self::NoTls];

    fn text(self) -> &'static str {
        match self {
            Self::OtherSecret => "its certificate is not from the expected CA: it has another cluster secret",
            Self::UnknownIssuer => "its certificate is not from the expected CA",
            Self::InvalidCertificate => "invalid peer certificate",
            Self::NoTls => "it has no certificate: it does not use TLS",
        }
    }

    /// Returns `None` for any other kind of error.
    pub(crate) fn encode(mut cause: &(dyn Error + 'static)) -> Option<String> {
        // The `source` of an I/O error skips the error that it wraps.
        while let Some(wrapped) = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            cause = wrapped;
        }
        let failure = match cause.downcast_ref()? {
            // The authorities of all clusters have the same name, and different keys.
            rustls::Error::InvalidCertificate(CertificateError::BadSignature) => Self::OtherSecret,
            rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => Self::UnknownIssuer,
            rustls::Error::InvalidCertificate(detail) => {
                return Some(format!("{}: {detail}", Self::InvalidCertificate.text()))
            }
            rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => Self::NoTls,
            _ => return None,
        };
        Some(failure.text().into())
    }

    pub(crate) fn decode(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|failure| text.starts_with(failure.text()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_survives_its_text() {
        let errors: [rustls::Error; 4] = [
            CertificateError::BadSignature.into(),
            CertificateError::UnknownIssuer.into(),
            CertificateError::Expired.into(),
            InvalidMessage::InvalidContentType.into(),
        ];
        let texts = errors.map(|error| TlsFailure::encode(&io::Error::other(io::Error::other(error))));
        assert_eq!(texts.map(|text| TlsFailure::decode(&text?)), TlsFailure::ALL.map(Some));
        assert_eq!(TlsFailure::decode("cannot resolve certificates.example"), None);
    }
}
