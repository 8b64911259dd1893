//! When a chain of certificates expires, and from when on that deserves a warning.

use std::time::Duration;

use rustls::pki_types::CertificateDer;

use crate::date::date;
use crate::fields::Fields;

const WARNING_MAX: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// The warning takes at most one of this many parts of a certificate's life. Tools renew it when a third is left.
const WARNING_SHARE: u32 = 4;

/// Times since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expiry {
    pub at: Duration,
    pub warn_from: Duration,
}

impl Expiry {
    /// Of the certificate that expires first. `None` if none has dates that can be read.
    pub(crate) fn of_chain(chain: &[CertificateDer<'_>]) -> Option<Self> {
        let each = chain.iter().filter_map(|certificate| Self::of(certificate));
        each.reduce(|a, b| Self { at: a.at.min(b.at), warn_from: a.warn_from.min(b.warn_from) })
    }

    fn of(certificate: &[u8]) -> Option<Self> {
        let Fields { not_before: from, not_after: at, .. } = Fields::of(certificate).ok()?;
        Some(Self { at, warn_from: at - (at.saturating_sub(from) / WARNING_SHARE).min(WARNING_MAX) })
    }

    /// Such as `2030-01-31T12:00:00Z`.
    pub fn date(&self) -> String {
        date(self.at)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use rcgen::{date_time_ymd, CertificateParams, KeyPair};

    use super::*;

    fn certificate(from: (i32, u8, u8), to: (i32, u8, u8)) -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.not_before = date_time_ymd(from.0, from.1, from.2);
        params.not_after = date_time_ymd(to.0, to.1, to.2);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    #[test]
    fn the_first_certificate_to_expire_counts_and_a_short_life_has_a_short_warning() {
        // Dates from 2050 on have another encoding.
        let (long, short) =
            (certificate((1960, 1, 1), (2060, 2, 3)), certificate((2030, 1, 1), (2030, 1, 2)));
        for (chain, date, warning_hours) in [
            (vec![long.clone()], "2060-02-03T00:00:00Z", 30 * 24),
            (vec![long.clone(), short.clone()], "2030-01-02T00:00:00Z", 6),
            (vec![short, long], "2030-01-02T00:00:00Z", 6),
        ] {
            let expiry = Expiry::of_chain(&chain).unwrap();
            assert_eq!(expiry.date(), date);
            assert_eq!((expiry.at - expiry.warn_from).as_secs(), warning_hours * 3_600);
        }
        assert_eq!(Expiry::of_chain(&[b"no certificate"[..].into()]), None);
    }
}
