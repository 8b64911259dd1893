//! Reads keys from PEM, or from a JSON Web Key Set (JWKS). The caller adds the name of the file to an error.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use serde::Deserialize;
use serde_json::Value;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use vaultdb_kv::text;
use x509_parser::pem::Pem;

use super::jwk;
use super::key::{Key, MALFORMED};

const FILE_BYTES_MAX: usize = 1 << 20;
/// This limit includes the keys that are skipped, each of which takes a line in the log.
const ENTRIES_MAX: usize = 4_096;
/// The length limit for the reason why a key is skipped. A reason quotes fields of its key, and may appear in the health.
const REASON_CHARS_MAX: usize = 256;

/// Each key is decoded by itself, so that one of an unknown type does not spoil the others (RFC 7517, section 5).
#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Value>,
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
    match text::trim(&decoded) {
        json if json.starts_with('{') => of_jwks(json),
        _ if content.trim_ascii().is_empty() => Err("it is empty".into()),
        _ => of_pem(content),
    }
}

fn of_jwks(json: &str) -> Result<Vec<Result<Key, String>>, String> {
    let KeySet { keys } = serde_json::from_str(json).map_err(|error| format!("it is not a JWKS: {error}"))?;
    check_count(keys.len())?;
    let decode = |key: &Value| {
        let id = key["kid"].as_str().map(|id| format!(" (kid {id:?})")).unwrap_or_default();
        jwk::decode(key).map_err(|reason| (reason + &id).chars().take(REASON_CHARS_MAX).collect())
    };
    Ok(keys.iter().map(decode).collect())
}

fn of_pem(content: &[u8]) -> Result<Vec<Result<Key, String>>, String> {
    let pem = text::pem(content).map_err(|error| error.to_string())?;
    let blocks: Result<Vec<_>, _> = Pem::iter_from_buffer(pem.as_bytes()).collect();
    let blocks = blocks.map_err(|error| format!("it is not valid PEM: {error}"))?;
    if blocks.is_empty() {
        return Err("it has neither a public key in PEM nor a JWKS".into());
    }
    check_count(blocks.len())?;
    let key = |block: &Pem| match block.label.as_str() {
        "PUBLIC KEY" => Key::of_spki(&block.contents),
        "RSA PUBLIC KEY" => Key::of_pkcs1(&block.contents),
        "CERTIFICATE" => Key::of_spki(block.parse_x509().map_err(|_| MALFORMED)?.public_key().raw),
        _ => Err("it is neither a public key nor a certificate".into()),
    };
    Ok(blocks.iter().map(key).collect())
}

fn check_count(entries: usize) -> Result<(), String> {
    if entries > ENTRIES_MAX {
        return Err(format!("it has {entries} entries, but the limit is {ENTRIES_MAX}"));
    }
    Ok(())
}

/// Returns the public half of a private key in PEM.
pub(super) fn public_half(content: &[u8]) -> Result<Key, String> {
    let pem = text::pem(content).map_err(|error| error.to_string())?;
    let private =
        PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| "it has no private key in PEM")?;
    let pair = vaultdb_tls::provider()
        .key_provider
        .load_private_key(private)
        .map_err(|_| "its type or size is not supported")?;
    Key::of_spki(&pair.public_key().ok_or(MALFORMED)?)
}
