//! Lets the crate jsonwebtoken verify signatures with ring. Its own choices would add a second library of cryptography.

use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::signature::{Error, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind};
use ring::error::Unspecified;
use ring::hmac;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::UnsupportedAlgorithm.into()),
    verifier_factory: |&algorithm, key| match algorithm.family() == key.family() {
        true => Ok(Box::new(RingVerifier { algorithm, key: key.clone() })),
        false => Err(ErrorKind::InvalidAlgorithm.into()),
    },
    // Only the creation of JWKs needs these functions.
    key_utils: KeyUtils::new_unimplemented(),
};

pub(super) fn install() {
    // An error only says that an earlier call has installed it.
    let _ = PROVIDER.install_default();
}

struct RingVerifier {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signed: &Vec<u8>) -> Result<(), Error> {
        let bytes = || self.key.try_get_as_bytes().map_err(|_| Unspecified);
        let with_secret = |hash| hmac::verify(&hmac::Key::new(hash, bytes()?), message, signed);
        let with_point = |curve: &'static dyn VerificationAlgorithm| {
            UnparsedPublicKey::new(curve, bytes()?).verify(message, signed)
        };
        let with_rsa = |padding| match self.key.kind() {
            DecodingKeyKind::RsaModulusExponent { n, e } => {
                RsaPublicKeyComponents { n, e }.verify(padding, message, signed)
            }
            DecodingKeyKind::SecretOrDer(_) => Err(Unspecified),
        };
        let verified = match self.algorithm {
            Algorithm::HS256 => with_secret(hmac::HMAC_SHA256),
            Algorithm::HS384 => with_secret(hmac::HMAC_SHA384),
            Algorithm::HS512 => with_secret(hmac::HMAC_SHA512),
            Algorithm::ES256 => with_point(&signature::ECDSA_P256_SHA256_FIXED),
            Algorithm::ES384 => with_point(&signature::ECDSA_P384_SHA384_FIXED),
            Algorithm::EdDSA => with_point(&signature::ED25519),
            Algorithm::RS256 => with_rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            Algorithm::RS384 => with_rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            Algorithm::RS512 => with_rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            Algorithm::PS256 => with_rsa(&signature::RSA_PSS_2048_8192_SHA256),
            Algorithm::PS384 => with_rsa(&signature::RSA_PSS_2048_8192_SHA384),
            Algorithm::PS512 => with_rsa(&signature::RSA_PSS_2048_8192_SHA512),
            _ => Err(Unspecified),
        };
        verified.map_err(|Unspecified| Error::new())
    }
}
