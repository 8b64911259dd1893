//! The cryptography of TLS.

use std::sync::{Arc, LazyLock};

use ::ring::digest;
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::Signature;
use p521::pkcs8::DecodePrivateKey;
use p521::SecretKey;
use rustls::crypto::{ring, CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    alg_id, AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer,
};
use rustls::sign::{public_key_to_spki, Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

/// Returns the provider that all TLS of VaultDB uses. It is based on `ring`, which builds in a fraction of the time of the alternatives.
#[expect(deprecated, reason = "only for its lack of algorithms against quantum computers")]
pub fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> =
        LazyLock::new(|| with_more_ecdsa(ring::default_provider()).into());
    PROVIDER.clone()
}

/// Adds what etcd accepts and `ring` lacks: the curve P-521, which `etcd --auto-tls` chooses, and ECDSA with SHA-512.
fn with_more_ecdsa(ring: CryptoProvider) -> CryptoProvider {
    let WebPkiSupportedAlgorithms { all, mapping } = ring.signature_verification_algorithms;
    let mut all = all.to_vec();
    let mut mapping = mapping.to_vec();
    mapping.push((SignatureScheme::ECDSA_NISTP521_SHA512, &[]));
    for algorithm in &MORE_ECDSA {
        all.push(algorithm);
        // In TLS 1.2, a scheme names only the hash. TLS 1.3 uses only the first algorithm of each.
        if let Some((_, known)) = mapping.iter_mut().find(|(scheme, _)| *scheme == algorithm.hash.scheme) {
            *known = [*known, &[algorithm]].concat().leak();
        }
    }
    // rustls needs static references. The leaks happen once, because `provider` keeps the result.
    let signature_verification_algorithms =
        WebPkiSupportedAlgorithms { all: all.leak(), mapping: mapping.leak() };
    let key_provider = Box::leak(Box::new(P521Fallback(ring.key_provider)));
    CryptoProvider { signature_verification_algorithms, key_provider, ..ring }
}

/// Loads the private keys that another provider refuses, if they are of P-521.
#[derive(Debug)]
struct P521Fallback(&'static dyn KeyProvider);

impl KeyProvider for P521Fallback {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        self.0.load_private_key(key.clone_key()).or_else(|refusal| {
            let secret = SecretKey::from_pkcs8_der(key.secret_der())
                .or_else(|_| SecretKey::from_sec1_der(key.secret_der()));
            Ok(Arc::new(P521Key(secret.map_err(|_| refusal)?.into())) as _)
        })
    }
}

#[derive(Debug, Clone)]
struct P521Key(p521::ecdsa::SigningKey);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(&alg_id::ECDSA_P521, self.0.verifying_key().to_sec1_point(false)))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: Signature =
            self.0.try_sign(message).map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}

#[derive(Debug)]
enum Curve {
    P256,
    P384,
    P521,
}

#[derive(Debug)]
struct Hash {
    scheme: SignatureScheme,
    id: AlgorithmIdentifier,
    algorithm: &'static digest::Algorithm,
}

const SHA256: Hash = Hash {
    scheme: SignatureScheme::ECDSA_NISTP256_SHA256,
    id: alg_id::ECDSA_SHA256,
    algorithm: &digest::SHA256,
};
const SHA384: Hash = Hash {
    scheme: SignatureScheme::ECDSA_NISTP384_SHA384,
    id: alg_id::ECDSA_SHA384,
    algorithm: &digest::SHA384,
};
const SHA512: Hash = Hash {
    scheme: SignatureScheme::ECDSA_NISTP521_SHA512,
    id: alg_id::ECDSA_SHA512,
    algorithm: &digest::SHA512,
};

#[derive(Debug)]
struct Ecdsa {
    curve: Curve,
    hash: Hash,
}

/// P-521 must be the first curve with SHA-512, because TLS 1.3 allows no other for that scheme.
static MORE_ECDSA: [Ecdsa; 5] = [
    Ecdsa { curve: Curve::P521, hash: SHA256 },
    Ecdsa { curve: Curve::P521, hash: SHA384 },
    Ecdsa { curve: Curve::P521, hash: SHA512 },
    Ecdsa { curve: Curve::P384, hash: SHA512 },
    Ecdsa { curve: Curve::P256, hash: SHA512 },
];

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let digest = digest::digest(self.hash.algorithm, message);
        let verify = || match self.curve {
            Curve::P256 => p256::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(digest.as_ref(), &p256::ecdsa::Signature::from_der(signature)?),
            Curve::P384 => p384::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(digest.as_ref(), &p384::ecdsa::Signature::from_der(signature)?),
            Curve::P521 => p521::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(digest.as_ref(), &Signature::from_der(signature)?),
        };
        verify().map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self.curve {
            Curve::P256 => alg_id::ECDSA_P256,
            Curve::P384 => alg_id::ECDSA_P384,
            Curve::P521 => alg_id::ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.hash.id
    }
}
