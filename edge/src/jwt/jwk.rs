//! Decodes a JSON Web Key (RFC 7517). Any spelling is accepted that leaves no doubt about the key and about its purpose.

use base64::alphabet::URL_SAFE;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use base64::Engine;
use serde_json::Value;

use super::algorithm::Algorithm;
use super::key::{without_leading_zeros, Curve, Key, UNCOMPRESSED};

const BASE64: GeneralPurpose = GeneralPurpose::new(&URL_SAFE, NO_PAD);
/// A SPIFFE bundle marks its keys for JWTs with the second use.
const SIGNATURE_USES: [&str; 2] = ["sig", "jwt-svid"];

/// Decodes one key. The error says why the key cannot be used.
pub(super) fn decode(jwk: &Value) -> Result<Key, String> {
    check_purpose(jwk)?;
    let mut key = match required(jwk, "kty")? {
        "RSA" => Key::of_rsa(&bytes(jwk, "n")?, &bytes(jwk, "e")?)?,
        "EC" | "OKP" => of_curve(jwk)?,
        "oct" => return Err("it is a shared secret, and not a public key".into()),
        other => return Err(format!("its type {other:?} is not supported")),
    };
    key.id = optional(jwk, "kid")?.map(str::to_owned);
    let Some(name) = optional(jwk, "alg")? else { return Ok(key) };
    let algorithm =
        Algorithm::named(name).ok_or_else(|| format!("its algorithm {name:?} is not supported"))?;
    key.with_algorithm(algorithm)
}

fn check_purpose(jwk: &Value) -> Result<(), String> {
    if let Some(other) = optional(jwk, "use")?.filter(|given| !SIGNATURE_USES.contains(given)) {
        return Err(format!("its use is {other:?}, so it does not sign JWTs"));
    }
    match &jwk["key_ops"] {
        Value::Null => Ok(()),
        // Some libraries write an empty list in the place of none.
        Value::Array(all) if all.is_empty() || all.iter().any(|one| one == "verify") => Ok(()),
        _ => Err("its key_ops is not a list with \"verify\"".into()),
    }
}

fn of_curve(jwk: &Value) -> Result<Key, String> {
    let (curve, coordinate_bytes) = match required(jwk, "crv")? {
        "Ed25519" => return Key::of_point(Curve::Ed25519, &bytes(jwk, "x")?),
        "P-256" => (Curve::P256, 32),
        "P-384" => (Curve::P384, 48),
        "P-521" => (Curve::P521, 66),
        other => return Err(format!("its curve {other:?} is not supported")),
    };
    let mut point = vec![UNCOMPRESSED];
    for field in ["x", "y"] {
        // Some issuers write a coordinate like any number: without its leading zeros, or with a byte for the sign.
        let written = bytes(jwk, field)?;
        let digits = without_leading_zeros(&written);
        if digits.len() > coordinate_bytes {
            return Err(format!("its coordinate {field} has more than {coordinate_bytes} bytes"));
        }
        point.resize(point.len() + coordinate_bytes - digits.len(), 0);
        point.extend_from_slice(digits);
    }
    Key::of_point(curve, &point)
}

/// Decodes a field in base64. Both alphabets are accepted, with or without padding.
fn bytes(jwk: &Value, field: &str) -> Result<Vec<u8>, String> {
    let text = required(jwk, field)?.trim_end_matches('=').replace('+', "-").replace('/', "_");
    BASE64.decode(text).map_err(|_| format!("its field {field} is not base64"))
}

fn required<'a>(jwk: &'a Value, field: &str) -> Result<&'a str, String> {
    optional(jwk, field)?.ok_or_else(|| format!("it has no field {field}"))
}

/// Returns a field that is a string. An empty field counts as missing.
fn optional<'a>(jwk: &'a Value, field: &str) -> Result<Option<&'a str>, String> {
    match &jwk[field] {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text.as_str()).filter(|text| !text.is_empty())),
        _ => Err(format!("its field {field} is not a string")),
    }
}

/// tests/etcd/test_jwt.py shows that the accepted spellings verify tokens.
#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_unusable_key_has_its_own_reason() {
        let number = |byte: u8, count: usize| BASE64.encode(vec![byte; count]);
        let rsa = json!({"kty": "RSA", "n": number(0xff, 256), "e": "AQAB"});
        let curve = json!({"kty": "EC", "crv": "P-256", "x": number(1, 32), "y": number(1, 32)});
        assert!(decode(&rsa).is_ok());
        for (key, field, value, reason) in [
            (&rsa, "use", json!("enc"), "its use is \"enc\""),
            (&rsa, "use", json!("x509-svid"), "its use is \"x509-svid\""),
            (&rsa, "use", json!(["enc"]), "its field use is not a string"),
            (&rsa, "key_ops", json!(["encrypt"]), "key_ops"),
            (&rsa, "key_ops", json!("encrypt"), "key_ops"),
            (&rsa, "alg", json!("RSA-OAEP"), "its algorithm \"RSA-OAEP\""),
            (&rsa, "alg", json!("HS256"), "not a key for HS256"),
            (&rsa, "kty", json!("oct"), "shared secret"),
            (&rsa, "kty", json!("AKP"), "its type \"AKP\""),
            (&rsa, "n", Value::Null, "no field n"),
            (&rsa, "n", json!("a b"), "its field n is not base64"),
            (&rsa, "n", json!(number(0xff, 128)), "it has 1024 bits"),
            (&rsa, "n", json!(number(0xfe, 256)), "modulus"),
            (&rsa, "e", json!("AA"), "exponent"),
            (&rsa, "e", json!("AQ"), "exponent"),
            (&rsa, "e", json!(number(0xff, 9)), "exponent"),
            (&curve, "crv", json!("secp256k1"), "its curve \"secp256k1\""),
            (&curve, "x", json!(number(1, 33)), "its coordinate x has more than 32 bytes"),
            (&curve, "x", json!(number(2, 32)), "not a point of its curve"),
        ] {
            let mut key = key.clone();
            key[field] = value;
            let found = decode(&key).err().unwrap_or_default();
            assert!(found.contains(reason), "{key}: {found}");
        }
    }
}
