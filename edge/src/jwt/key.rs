//! A key that verifies JWTs. Invariant: it has exactly one algorithm, which suits its type (RFC 8725, section 3.1).

use std::ops::RangeInclusive;

use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyOperations, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind};
use x509_parser::oid_registry::{OID_EC_P256, OID_NIST_EC_P384, OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
use x509_parser::public_key::RSAPublicKey;

/// ring accepts these sizes of the modulus.
const RSA_BYTES: RangeInclusive<usize> = 256..=1_024;
const UNSUPPORTED: &str = "it is not a public key of RSA with 2048 to 8192 bits, P-256, P-384 or Ed25519";
pub(super) const MALFORMED: &str = "it is malformed";

#[derive(Debug)]
pub(super) struct Key {
    /// A key with an ID is not tried for a token that names another one.
    pub(super) id: Option<String>,
    pub(super) algorithm: Algorithm,
    pub(super) material: DecodingKey,
}

impl Key {
    fn new(algorithm: Algorithm, material: DecodingKey) -> Self {
        Self { id: None, algorithm, material }
    }

    pub(super) fn of_secret(secret: &[u8]) -> Result<Self, String> {
        Ok(Self::new(Algorithm::HS256, DecodingKey::from_secret(secret).map_err(|_| "it is empty")?))
    }

    pub(super) fn of_spki(der: &[u8]) -> Result<Self, String> {
        let (_, spki) = SubjectPublicKeyInfo::from_der(der).map_err(|_| MALFORMED)?;
        let bytes = &spki.subject_public_key.data;
        let curve = spki.algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
        let kind = &spki.algorithm.algorithm;
        if *kind == OID_PKCS1_RSAENCRYPTION {
            Self::of_pkcs1(bytes)
        } else if *kind == OID_SIG_ED25519 {
            Ok(Self::new(Algorithm::EdDSA, DecodingKey::from_ed_der(bytes)))
        } else if curve == Some(OID_EC_P256) {
            Ok(Self::new(Algorithm::ES256, DecodingKey::from_ec_der(bytes)))
        } else if curve == Some(OID_NIST_EC_P384) {
            Ok(Self::new(Algorithm::ES384, DecodingKey::from_ec_der(bytes)))
        } else {
            Err(UNSUPPORTED.into())
        }
    }

    pub(super) fn of_pkcs1(der: &[u8]) -> Result<Self, String> {
        let (_, key) = RSAPublicKey::from_der(der).map_err(|_| MALFORMED)?;
        Self::of_rsa(key.modulus, key.exponent)
    }

    fn of_rsa(modulus: &[u8], exponent: &[u8]) -> Result<Self, String> {
        // DER puts a zero before a number whose highest bit is set, and ring refuses that.
        let [modulus, exponent] =
            [modulus, exponent].map(|number| number.strip_prefix(&[0]).unwrap_or(number));
        if !RSA_BYTES.contains(&modulus.len()) {
            return Err(UNSUPPORTED.into());
        }
        Ok(Self::new(Algorithm::RS256, DecodingKey::from_rsa_raw_components(modulus, exponent)))
    }

    pub(super) fn of_jwk(jwk: &Jwk) -> Result<Self, String> {
        let common = &jwk.common;
        let has_other_use =
            common.public_key_use.as_ref().is_some_and(|kind| *kind != PublicKeyUse::Signature);
        if has_other_use
            || common.key_operations.as_ref().is_some_and(|all| !all.contains(&KeyOperations::Verify))
        {
            return Err("it is not for signatures".into());
        }
        let material = DecodingKey::from_jwk(jwk).map_err(|_| UNSUPPORTED)?;
        let curve = match &jwk.algorithm {
            AlgorithmParameters::EllipticCurve(point) => Some(&point.curve),
            AlgorithmParameters::OctetKeyPair(point) => Some(&point.curve),
            _ => None,
        };
        let mut key = match (material.kind(), curve) {
            (DecodingKeyKind::RsaModulusExponent { n, e }, _) => Self::of_rsa(n, e)?,
            (_, Some(EllipticCurve::P256)) => Self::new(Algorithm::ES256, material),
            (_, Some(EllipticCurve::P384)) => Self::new(Algorithm::ES384, material),
            (_, Some(EllipticCurve::Ed25519)) => Self::new(Algorithm::EdDSA, material),
            _ => return Err(UNSUPPORTED.into()),
        };
        key.id.clone_from(&common.key_id);
        match common.key_algorithm {
            Some(name) => {
                key.with_algorithm(name.to_string().parse().map_err(|_| "its algorithm is not supported")?)
            }
            None => Ok(key),
        }
    }

    /// Replaces the usual algorithm for this type of key. A curve has only one.
    pub(super) fn with_algorithm(self, algorithm: Algorithm) -> Result<Self, String> {
        let suits = match self.algorithm.family() {
            AlgorithmFamily::Ec | AlgorithmFamily::Ed => algorithm == self.algorithm,
            family => algorithm.family() == family,
        };
        suits
            .then_some(Self { algorithm, ..self })
            .ok_or_else(|| format!("it is not a key for {algorithm:?}"))
    }
}
