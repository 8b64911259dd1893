//! A key that verifies JWTs. Invariant: it has exactly one algorithm, which suits its type (RFC 8725, section 3.1).

use std::ops::RangeInclusive;

use ring::hmac;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use rsa::sha2::digest::{Digest, FixedOutputReset};
use rsa::sha2::{Sha256, Sha384, Sha512};
use rsa::signature::Verifier;
use rsa::{pss, BoxedUint};
use x509_parser::oid_registry::{
    OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519,
};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
use x509_parser::public_key::RSAPublicKey;

use super::algorithm::Algorithm;

/// ring accepts these sizes of the modulus.
const RSA_BYTES: RangeInclusive<usize> = 256..=1_024;
const ED25519_BYTES: usize = 32;
/// A point that has both coordinates begins with this byte (SEC 1, section 2.3.3).
pub(super) const UNCOMPRESSED: u8 = 4;
pub(super) const MALFORMED: &str = "it is malformed";

#[derive(Clone)]
pub(super) struct Key {
    /// A key with an ID is not tried for a token that names another one.
    pub(super) id: Option<String>,
    pub(super) algorithm: Algorithm,
    material: Material,
}

#[derive(Clone)]
enum Material {
    /// The secret of HMAC, or the point on a curve.
    Bytes(Vec<u8>),
    Rsa {
        for_pkcs1: RsaPublicKeyComponents<Vec<u8>>,
        for_pss: rsa::PublicKey,
    },
}

#[derive(Clone, Copy)]
pub(super) enum Curve {
    P256,
    P384,
    P521,
    Ed25519,
}

impl Key {
    fn new(algorithm: Algorithm, material: Material) -> Self {
        Self { id: None, algorithm, material }
    }

    pub(super) fn of_secret(secret: &[u8]) -> Result<Self, String> {
        if secret.is_empty() {
            return Err("it is empty".into());
        }
        Ok(Self::new(Algorithm::HS256, Material::Bytes(secret.into())))
    }

    pub(super) fn of_spki(der: &[u8]) -> Result<Self, String> {
        let (_, spki) = SubjectPublicKeyInfo::from_der(der).map_err(|_| MALFORMED)?;
        let bytes = &spki.subject_public_key.data;
        let curve = spki.algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
        let kind = &spki.algorithm.algorithm;
        if *kind == OID_PKCS1_RSAENCRYPTION {
            Self::of_pkcs1(bytes)
        } else if *kind == OID_SIG_ED25519 {
            Self::of_point(Curve::Ed25519, bytes)
        } else if curve == Some(OID_EC_P256) {
            Self::of_point(Curve::P256, bytes)
        } else if curve == Some(OID_NIST_EC_P384) {
            Self::of_point(Curve::P384, bytes)
        } else if curve == Some(OID_NIST_EC_P521) {
            Self::of_point(Curve::P521, bytes)
        } else {
            Err("it is not a key of RSA, P-256, P-384, P-521 or Ed25519".into())
        }
    }

    pub(super) fn of_pkcs1(der: &[u8]) -> Result<Self, String> {
        let (_, key) = RSAPublicKey::from_der(der).map_err(|_| MALFORMED)?;
        Self::of_rsa(key.modulus, key.exponent)
    }

    pub(super) fn of_rsa(modulus: &[u8], exponent: &[u8]) -> Result<Self, String> {
        let [n, e] = [modulus, exponent].map(without_leading_zeros);
        if !RSA_BYTES.contains(&n.len()) {
            return Err(format!("it has {} bits, but RSA needs 2048 to 8192 bits", n.len() * 8));
        }
        let for_pss =
            rsa::PublicKey::new(BoxedUint::from_be_slice_vartime(n), BoxedUint::from_be_slice_vartime(e))
                .map_err(|error| format!("it is not a valid RSA key ({error})"))?;
        let for_pkcs1 = RsaPublicKeyComponents { n: n.to_vec(), e: e.to_vec() };
        Ok(Self::new(Algorithm::RS256, Material::Rsa { for_pkcs1, for_pss }))
    }

    /// Creates a key from a point on a curve. The point is checked here, so that a key that could verify nothing does not count as usable.
    pub(super) fn of_point(curve: Curve, point: &[u8]) -> Result<Self, String> {
        let (algorithm, is_valid) = match curve {
            Curve::Ed25519 if point.len() != ED25519_BYTES => {
                return Err(format!("it has {} bytes, but Ed25519 needs {ED25519_BYTES}", point.len()))
            }
            Curve::Ed25519 => (Algorithm::EdDSA, true),
            _ if point.first() != Some(&UNCOMPRESSED) => return Err("its point is compressed".into()),
            Curve::P256 => (Algorithm::ES256, p256::PublicKey::from_sec1_bytes(point).is_ok()),
            Curve::P384 => (Algorithm::ES384, p384::PublicKey::from_sec1_bytes(point).is_ok()),
            Curve::P521 => (Algorithm::ES512, p521::PublicKey::from_sec1_bytes(point).is_ok()),
        };
        if !is_valid {
            return Err("its coordinates are not a point of its curve".into());
        }
        Ok(Self::new(algorithm, Material::Bytes(point.into())))
    }

    /// Replaces the usual algorithm for this type of key. A curve has only one.
    pub(super) fn with_algorithm(self, algorithm: Algorithm) -> Result<Self, String> {
        let suits = algorithm == self.algorithm
            || (algorithm.is_hmac() && self.algorithm.is_hmac())
            || (algorithm.is_rsa() && self.algorithm.is_rsa());
        suits
            .then_some(Self { algorithm, ..self })
            .ok_or_else(|| format!("it is not a key for {algorithm:?}"))
    }

    pub(super) fn verifies(&self, message: &[u8], signed: &[u8]) -> bool {
        match &self.material {
            Material::Bytes(bytes) => {
                let with_secret = |hash| hmac::verify(&hmac::Key::new(hash, bytes), message, signed).is_ok();
                let with_point = |curve: &'static dyn VerificationAlgorithm| {
                    UnparsedPublicKey::new(curve, bytes).verify(message, signed).is_ok()
                };
                match self.algorithm {
                    Algorithm::HS256 => with_secret(hmac::HMAC_SHA256),
                    Algorithm::HS384 => with_secret(hmac::HMAC_SHA384),
                    Algorithm::HS512 => with_secret(hmac::HMAC_SHA512),
                    Algorithm::ES256 => with_point(&signature::ECDSA_P256_SHA256_FIXED),
                    Algorithm::ES384 => with_point(&signature::ECDSA_P384_SHA384_FIXED),
                    Algorithm::ES512 => verify_p521(bytes, message, signed).is_ok(),
                    Algorithm::EdDSA => with_point(&signature::ED25519),
                    _ => false,
                }
            }
            Material::Rsa { for_pkcs1, for_pss } => {
                let with_pkcs1 = |padding| for_pkcs1.verify(padding, message, signed).is_ok();
                match self.algorithm {
                    Algorithm::RS256 => with_pkcs1(&signature::RSA_PKCS1_2048_8192_SHA256),
                    Algorithm::RS384 => with_pkcs1(&signature::RSA_PKCS1_2048_8192_SHA384),
                    Algorithm::RS512 => with_pkcs1(&signature::RSA_PKCS1_2048_8192_SHA512),
                    Algorithm::PS256 => verify_pss::<Sha256>(for_pss, message, signed).is_ok(),
                    Algorithm::PS384 => verify_pss::<Sha384>(for_pss, message, signed).is_ok(),
                    Algorithm::PS512 => verify_pss::<Sha512>(for_pss, message, signed).is_ok(),
                    _ => false,
                }
            }
        }
    }
}

/// Verifies a signature on the curve P-521, which ring lacks.
fn verify_p521(point: &[u8], message: &[u8], signed: &[u8]) -> rsa::signature::Result<()> {
    let signature = p521::ecdsa::Signature::from_slice(signed)?;
    p521::ecdsa::VerifyingKey::from_sec1_bytes(point)?.verify(message, &signature)
}

/// Verifies an RSA-PSS signature. As in etcd, the salt may have any length. ring accepts only that of the hash, but OpenSSL 3.0 signs with
/// the longest one.
fn verify_pss<Hash: Digest + FixedOutputReset>(
    key: &rsa::PublicKey,
    message: &[u8],
    signed: &[u8],
) -> rsa::signature::Result<()> {
    let signature = pss::Signature::try_from(signed)?;
    pss::VerifyingKey::<Hash>::new_with_auto_salt_len(key.clone()).verify(message, &signature)
}

/// Strips the leading zeros of a number. DER and some issuers put a zero before a number whose highest bit is set.
pub(super) fn without_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}
