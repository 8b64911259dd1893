//! Keys in paths: percent-encoded bytes, decoded exactly once.
//!
//! Works on the path as it was sent. actix-web decodes parts of a path and replaces invalid UTF-8, which would
//! merge different keys.

use std::borrow::Cow;

use bytes::Bytes;
use percent_encoding::percent_decode_str;
use vaultdb_kv::Key;

use crate::problem::{Code, Problem};

/// Bytes of a client's input that an error message repeats.
const ECHO_BYTES_MAX: usize = 128;

/// # Errors
/// 400 `invalid_key` for an empty key or a malformed escape, 413 `key_too_large`.
pub(crate) fn key_from_path(raw: &str) -> Result<Key, Problem> {
    let key = percent_decode(raw).map_err(|at| {
        let escape: String = raw[at..].chars().take(3).collect();
        let escape = escape.escape_debug();
        let detail =
            format!("\"{escape}\" at byte {at} of the encoded key is not a valid escape: write % as %25");
        Problem::new(Code::InvalidKey, detail)
    })?;
    Ok(Key::new(key)?)
}

/// For routes whose answer names the key in JSON.
///
/// # Errors
/// As [`key_from_path`], and 400 `invalid_key` if the key is not UTF-8.
pub(crate) fn text_key_from_path(raw: &str) -> Result<Key, Problem> {
    let key = key_from_path(raw)?;
    if let Err(error) = std::str::from_utf8(key.as_bytes()) {
        let at = error.valid_up_to();
        let detail = format!("the key is not UTF-8 at byte {at}: use /v1/kv/{{key}}");
        return Err(Problem::new(Code::InvalidKey, detail));
    }
    Ok(key)
}

/// Decodes `%XX`. Every other byte, `+` included, stands for itself.
///
/// # Errors
/// The position of a `%` without two hexadecimal digits.
pub(crate) fn percent_decode(raw: &str) -> Result<Bytes, usize> {
    // The library would keep a malformed escape as it is.
    let is_escape = |at: usize| {
        raw.as_bytes().get(at + 1..at + 3).is_some_and(|hex| hex.iter().all(u8::is_ascii_hexdigit))
    };
    match raw.match_indices('%').find(|(at, _)| !is_escape(*at)) {
        Some((at, _)) => Err(at),
        None => Ok(Bytes::copy_from_slice(&Cow::from(percent_decode_str(raw)))),
    }
}

/// Quotes a client's input for an error message: printable and of limited length.
pub(crate) fn echo(bytes: &[u8]) -> String {
    let ellipsis = if bytes.len() > ECHO_BYTES_MAX { "…" } else { "" };
    format!("\"{}{ellipsis}\"", bytes[..bytes.len().min(ECHO_BYTES_MAX)].escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn echo_is_bounded() {
        assert_eq!(echo(b"a\n\xff"), r#""a\n\xff""#);
        assert!(echo(&[b'k'; 4096]).len() < ECHO_BYTES_MAX + 8);
    }
}
