//! Splits a JWT into its parts (RFC 7515, section 7.1). Nothing in them counts until a key has verified the signature.

use base64::alphabet::URL_SAFE;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use base64::Engine;
use serde_json::{json, Map, Value};

use super::algorithm::Algorithm;

pub const JWT_BYTES_MAX: usize = 16 << 10;
/// As in etcd, a part has no padding, and the unused bits of its last character are ignored.
const BASE64: GeneralPurpose = GeneralPurpose::new(&URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));

/// Returns whether a token looks like a JWT: it has three parts, and the first encodes `{` or white space. No token or session of VaultDB
/// begins with these letters.
pub(crate) fn has_jwt_form(token: &str) -> bool {
    token.starts_with(['e', 'C', 'D', 'I']) && token.matches('.').count() == 2
}

pub(super) struct Token<'a> {
    header: Map<String, Value>,
    pub(super) algorithm: Algorithm,
    pub(super) claims: Map<String, Value>,
    /// The signature covers this text.
    pub(super) message: &'a str,
    pub(super) signature: Vec<u8>,
}

impl<'a> Token<'a> {
    /// Splits and decodes a token. In the header, only `alg` must be valid, because etcd reads no other field.
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let (message, signature) = text.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        let header = decode_object(header)?;
        Some(Self {
            algorithm: Algorithm::named(header.get("alg")?.as_str()?)?,
            header,
            claims: decode_object(claims)?,
            message,
            signature: BASE64.decode(signature).ok()?,
        })
    }

    /// Returns whether the header calls its algorithm by a name that etcd does not know.
    pub(super) fn names_algorithm_by_alias(&self) -> bool {
        self.header.get("alg").is_some_and(|name| name == "Ed25519")
    }

    pub(super) fn key_id(&self) -> Option<&str> {
        self.header.get("kid")?.as_str()
    }

    /// Returns whether the header demands more than this code does. The extension `b64` demands nothing if it is true (RFC 7797).
    pub(super) fn needs_extension(&self) -> bool {
        let has_plain_claims = self.header.get("b64").is_some_and(|is_encoded| *is_encoded != true);
        let critical = self.header.get("crit").filter(|names| !names.is_null());
        has_plain_claims || critical.is_some_and(|names| *names != json!(["b64"]))
    }
}

fn decode_object(part: &str) -> Option<Map<String, Value>> {
    serde_json::from_slice(&BASE64.decode(part).ok()?).ok()
}
