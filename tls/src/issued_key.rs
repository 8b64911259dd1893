//! A certificate that this node issues for itself. At half of its life it is replaced, when it is needed next. Open connections are
//! not affected: they need it only at their start.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use rcgen::ExtendedKeyUsagePurpose;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::SignatureScheme;
use vaultdb_kv::unix_ms;

use crate::authority::{lifetime_ms, Authority};
use crate::error::TlsError;

pub struct IssuedKey {
    authority: Arc<Authority>,
    names: Vec<String>,
    uses: Vec<ExtendedKeyUsagePurpose>,
    current: Mutex<Issued>,
}

struct Issued {
    at_ms: u64,
    key: Arc<CertifiedKey>,
}

impl IssuedKey {
    pub fn new(
        authority: &Arc<Authority>,
        names: Vec<String>,
        uses: &[ExtendedKeyUsagePurpose],
    ) -> Result<Arc<Self>, TlsError> {
        let at_ms = unix_ms();
        let key = Arc::new(authority.issue(&names, uses, at_ms)?);
        let current = Mutex::new(Issued { at_ms, key });
        Ok(Arc::new(Self { authority: authority.clone(), names, uses: uses.to_vec(), current }))
    }

    /// As if half of its life were over.
    #[cfg(test)]
    pub fn grow_old(&self) {
        self.current.lock().at_ms -= lifetime_ms() / 2;
    }

    fn get(&self, now_ms: u64) -> Arc<CertifiedKey> {
        let mut current = self.current.lock();
        // The clock may also have been set back.
        let is_fresh = (current.at_ms..current.at_ms + lifetime_ms() / 2).contains(&now_ms);
        if !is_fresh {
            match self.authority.issue(&self.names, &self.uses, now_ms) {
                Ok(key) => *current = Issued { at_ms: now_ms, key: Arc::new(key) },
                Err(e) => log::warn!("cannot renew the certificate: {e}"),
            }
        }
        current.key.clone()
    }
}

impl fmt::Debug for IssuedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "IssuedKey({})", self.names.join(", "))
    }
}

impl ResolvesServerCert for IssuedKey {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.get(unix_ms()))
    }
}

impl ResolvesClientCert for IssuedKey {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.get(unix_ms()))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::client::verify_server_cert_signed_by_trust_anchor;
    use rustls::pki_types::UnixTime;
    use rustls::server::ParsedCertificate;
    use rustls::RootCertStore;
    use vaultdb_client::tls::provider;
    use vaultdb_kv::ClusterSecrets;

    use super::*;

    const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

    /// Also by nodes whose clock is wrong by a day.
    #[test]
    fn certificate_is_always_valid() {
        let secrets = ClusterSecrets::parse(&"s".repeat(32)).expect("a secret");
        let authority = Arc::new(Authority::derive(secrets.current()).expect("derive"));
        let mut roots = RootCertStore::empty();
        roots.add(authority.certificate().clone()).expect("a certificate");
        let issued = IssuedKey::new(&authority, vec!["n".into()], &[ExtendedKeyUsagePurpose::ServerAuth])
            .expect("issue");
        let start_ms = unix_ms();
        let first = issued.get(start_ms);
        assert!(first.key.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256]).is_some());
        let mut renewals = 0;
        let mut last = first.clone();
        // Then the clock is set back.
        for day in (0..100).chain([3, 4]) {
            let now_ms = start_ms + day * DAY_MS;
            let key = issued.get(now_ms);
            for seen_ms in [now_ms - 2 * DAY_MS + 1_000, now_ms, now_ms + 2 * DAY_MS] {
                let time = UnixTime::since_unix_epoch(Duration::from_millis(seen_ms));
                let algorithms = provider().signature_verification_algorithms.all;
                let certificate = ParsedCertificate::try_from(&key.cert[0]).expect("a certificate");
                verify_server_cert_signed_by_trust_anchor(&certificate, &roots, &[], time, algorithms)
                    .unwrap_or_else(|e| panic!("day {day}: {e}"));
            }
            renewals += usize::from(!Arc::ptr_eq(&key, &last));
            last = key;
        }
        assert_eq!(renewals, 7, "every 15 days, and once for the clock");
    }
}
