//! Reads keys from PEM, or from a JSON Web Key Set (JWKS). The caller adds the name of the file to an error.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use serde::Deserialize;
use tokio_rustls::rustls::crypto::ring::sign::any_supported_type;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use vaultdb_kv::text;
use x509_parser::pem::Pem;

use super::key::{Key, MALFORMED};

const FILE_BYTES_MAX: usize = 1 << 20;
/// A token without a key ID may be tried with every key.
const KEYS_MAX: usize = 32;

/// Each key is decoded by itself, so that one of an unknown type does not spoil the others (RFC 7517, section 5).
#[derive(Deserialize)]
struct KeySet {
    keys: Vec<serde_json::Value>,
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)) {
        Ok(..=FILE_BYTES_MAX) => Ok(bytes),
        Ok(_) => Err(format!("it has more than {FILE_BYTES_MAX} bytes")),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns each key, or the reason why it cannot be used. Only a JWKS may have no key at all.
pub(super) fn public_keys(content: &[u8]) -> Result<Vec<Result<Key, String>>, String> {
    let decoded = text::decode(content).unwrap_or_default();
    let keys = match text::trim(&decoded) {
        json if json.starts_with('{') => of_jwks(json)?,
        _ => of_pem(content)?,
    };
    if keys.len() > KEYS_MAX {
        return Err(format!("it has {} keys, but the limit is {KEYS_MAX}", keys.len()));
    }
    Ok(keys)
}

fn of_jwks(json: &str) -> Result<Vec<Result<Key, String>>, String> {
    let KeySet { keys } = serde_json::from_str(json).map_err(|error| format!("it is not a JWKS: {error}"))?;
    Ok(keys
        .into_iter()
        .map(|key| Key::of_jwk(&serde_json::from_value(key).map_err(|_| MALFORMED)?))
        .collect())
}

fn of_pem(content: &[u8]) -> Result<Vec<Result<Key, String>>, String> {
    let pem = text::pem(content).map_err(|error| error.to_string())?;
    let blocks: Result<Vec<_>, _> = Pem::iter_from_buffer(pem.as_bytes()).collect();
    let blocks = blocks.map_err(|error| format!("it is not valid PEM: {error}"))?;
    if blocks.is_empty() {
        return Err("it has neither a public key in PEM nor a JWKS".into());
    }
    let key = |block: &Pem| match block.label.as_str() {
        "PUBLIC KEY" => Key::of_spki(&block.contents),
        "RSA PUBLIC KEY" => Key::of_pkcs1(&block.contents),
        "CERTIFICATE" => Key::of_spki(block.parse_x509().map_err(|_| MALFORMED)?.public_key().raw),
        _ => Err("it is neither a public key nor a certificate".into()),
    };
    Ok(blocks.iter().map(key).collect())
}

/// Returns the public half of a private key in PEM.
pub(super) fn public_half(content: &[u8]) -> Result<Key, String> {
    let pem = text::pem(content).map_err(|error| error.to_string())?;
    let private =
        PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| "it has no private key in PEM")?;
    let pair = any_supported_type(&private).map_err(|_| "its type or size is not supported")?;
    Key::of_spki(&pair.public_key().ok_or(MALFORMED)?)
}
