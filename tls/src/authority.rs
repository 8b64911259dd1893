//! The two certificate authorities of a cluster: that of its nodes, and that of its clients.
//!
//! Invariant: every node, of every release, derives the same key from a cluster secret. So each node issues its own certificates,
//! and trusts those of the others. Clients recognise the authority by its name and key, so any copy of its certificate will do.

use std::time::Duration;

use p256::pkcs8::EncodePrivateKey;
use p256::SecretKey;
use rcgen::{
    date_time_ymd, BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use uuid::Uuid;
use vaultdb_client::tls::provider;
use vaultdb_kv::{failpoint, ClusterSecret};

use crate::error::TlsError;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
const LIFETIME_MS: u64 = 30 * DAY_MS;
/// The clocks of two nodes may each be wrong by a day, in opposite directions.
const CLOCK_DIFFERENCE_MS_MAX: u64 = 2 * DAY_MS;
/// The end of the year 9999, which means no expiry (RFC 5280, section 4.1.2.5).
const NEVER_MS: u64 = 253_402_300_799_000;
/// Of 2^32 derived values, one is no key.
const KEY_ATTEMPTS_MAX: u32 = 8;

pub fn lifetime_ms() -> u64 {
    failpoint::value_or("certificate-lifetime-ms", LIFETIME_MS)
}

pub struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    /// Of the nodes.
    pub fn derive(secret: &ClusterSecret) -> Result<Self, TlsError> {
        Self::named(secret, "certificate authority", "VaultDB cluster authority")
    }

    /// It has another key, so the Raft port of no release trusts it.
    pub fn derive_for_clients(secret: &ClusterSecret) -> Result<Self, TlsError> {
        Self::named(secret, "client certificate authority", "VaultDB client authority")
    }

    fn named(secret: &ClusterSecret, purpose: &str, name: &str) -> Result<Self, TlsError> {
        let mut attempts = (0..KEY_ATTEMPTS_MAX).map(|n| secret.derive(&format!("{purpose} {n}")));
        let key = attempts.find_map(|bytes| SecretKey::from_slice(&bytes).ok());
        let der = key.expect("nearly every value is a key").to_pkcs8_der().expect("it fits into memory");
        let der = PrivatePkcs8KeyDer::from(der.as_bytes());
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ECDSA_P256_SHA256)?;
        // Valid as long as the secret is in use.
        let mut params = CertificateParams::default();
        params.distinguished_name = common_name(name);
        // Each signature differs, and NSS refuses two certificates with one issuer and serial (RFC 5280, section 4.1.2.2).
        params.serial_number = Some(Uuid::new_v4().as_bytes().to_vec().into());
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        Ok(Self(CertifiedIssuer::self_signed(params, key)?))
    }

    pub fn certificate(&self) -> &CertificateDer<'static> {
        self.0.der()
    }

    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// With a new key. `names`: host names and IP addresses.
    pub fn issue(
        &self,
        names: &[String],
        uses: &[ExtendedKeyUsagePurpose],
        now_ms: u64,
    ) -> Result<CertifiedKey, TlsError> {
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name = common_name("VaultDB node");
        params.extended_key_usages = uses.to_vec();
        let (certificate, key) = self.sign(params, now_ms, now_ms + lifetime_ms())?;
        // Clients that know only the authority's hash look for its certificate here.
        let chain = vec![certificate.der().clone(), self.certificate().clone()];
        Ok(CertifiedKey::from_der(chain, key.into(), &provider())?)
    }

    /// Completes the certificate, for a new key.
    pub fn sign(
        &self,
        mut params: CertificateParams,
        now_ms: u64,
        until_ms: u64,
    ) -> Result<(Certificate, KeyPair), TlsError> {
        let at = |unix_ms| date_time_ymd(1970, 1, 1) + Duration::from_millis(unix_ms);
        params.not_before = at(now_ms.saturating_sub(CLOCK_DIFFERENCE_MS_MAX));
        params.not_after = at(until_ms.min(NEVER_MS));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        // With P-384, the default, handshakes delay a new leader by 20 ms.
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok((params.signed_by(&key, &self.0)?, key))
    }
}

pub fn common_name(name: &str) -> DistinguishedName {
    let mut full = DistinguishedName::new();
    full.push(DnType::CommonName, name);
    full
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use webpki::EndEntityCert;

    use super::*;

    #[test]
    fn certificates_of_one_authority_differ_in_serial_but_not_in_name_or_key() {
        let secret = ClusterSecret::random().unwrap();
        let authorities = [(); 2].map(|()| Authority::derive(&secret).unwrap());
        let [one, other] = authorities.each_ref().map(|a| EndEntityCert::try_from(a.certificate()).unwrap());
        assert_ne!(one.serial(), other.serial());
        assert_eq!(one.subject(), other.subject());
        assert_eq!(one.subject_public_key_info(), other.subject_public_key_info());
    }
}
