//! The cryptography of TLS.

use std::sync::{Arc, LazyLock};

use p521::ecdsa::signature::Verifier;
use p521::ecdsa::{Signature, VerifyingKey};
use rustls::crypto::{ring, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{alg_id, AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm};
use rustls::SignatureScheme;

/// What all TLS of VaultDB uses. `ring` builds in a fraction of the time of the alternatives.
#[expect(deprecated, reason = "only for its lack of algorithms against quantum computers")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// The signatures that servers may use: those of `ring`, and P-521, which `etcd --auto-tls` chooses.
pub(super) static OF_SERVERS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    const P521: &[&dyn SignatureVerificationAlgorithm] = &[&EcdsaP521];
    let WebPkiSupportedAlgorithms { all, mapping } = provider().signature_verification_algorithms;
    WebPkiSupportedAlgorithms {
        all: [all, P521].concat().leak(),
        mapping: [mapping, &[(SignatureScheme::ECDSA_NISTP521_SHA512, P521)]].concat().leak(),
    }
});

#[derive(Debug)]
struct EcdsaP521;

impl SignatureVerificationAlgorithm for EcdsaP521 {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let verify = || VerifyingKey::from_sec1_bytes(key)?.verify(message, &Signature::from_der(signature)?);
        verify().map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_SHA512
    }
}
