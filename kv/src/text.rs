//! Small texts as editors and shells save them: with a byte order mark, in UTF-16, with CRLF and surrounding space.
//!
//! Invariant: no error quotes the text, which may be a secret.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8};
use thiserror::Error;

const BYTE_ORDER_MARK: char = '\u{feff}';
/// Of access tokens, join tokens, credentials, sessions and JWTs.
const TOKEN_PREFIXES: [&str; 5] = ["vdb_", "vdbj_", "vdbn_", "vdbu_", "eyJ"];
/// After its prefix, a token has at least 43. One that was cut off a little is still worth hiding.
const TOKEN_CHARS_MIN: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum BadText {
    #[error("line {line} is not UTF-8: save the text with this encoding")]
    NotUtf8 { line: usize },
    #[error("the text begins like UTF-16, but is cut off or has another encoding: save it as UTF-8")]
    NotUtf16,
    #[error("the token has several lines: give only the line that `vaultdb token create` printed")]
    TokenLines,
    #[error("character {position} of the token is a space, a control character or not ASCII: copy the token again")]
    TokenCharacter { position: usize },
    #[error("it has no token: save the output of `vaultdb token create` in it")]
    NoToken,
}

/// Removes a byte order mark, and converts the UTF-16 that it may announce, which `>` writes in Windows PowerShell. Anything else is neither
/// copied nor checked, so this costs a JSON parser nothing.
///
/// # Errors
/// [`BadText::NotUtf16`].
pub fn to_utf8(bytes: &[u8]) -> Result<Cow<'_, [u8]>, BadText> {
    let (encoding, mark_bytes) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let bytes = &bytes[mark_bytes..];
    if encoding == UTF_8 {
        return Ok(Cow::Borrowed(bytes));
    }
    let text =
        encoding.decode_without_bom_handling_and_without_replacement(bytes).ok_or(BadText::NotUtf16)?;
    Ok(Cow::Owned(text.into_owned().into_bytes()))
}

/// The text of a file, without a byte order mark. Line ends stay as they are.
///
/// # Errors
/// [`BadText::NotUtf8`], also for a NUL, which no text has. [`BadText::NotUtf16`].
pub fn decode(bytes: &[u8]) -> Result<String, BadText> {
    let bytes = to_utf8(bytes)?;
    let valid =
        bytes.utf8_chunks().next().and_then(|chunk| chunk.valid().split('\0').next()).unwrap_or_default();
    match valid.len() == bytes.len() {
        true => Ok(valid.to_owned()),
        false => Err(BadText::NotUtf8 { line: valid.split('\n').count() }),
    }
}

/// Removes surrounding space, line ends and byte order marks, which `$(cat FILE)` passes on.
pub fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c == BYTE_ORDER_MARK || c.is_whitespace())
}

/// A token as it is sent in a header. It may be empty.
///
/// # Errors
/// [`BadText::TokenLines`], [`BadText::TokenCharacter`].
pub fn token(text: &str) -> Result<&str, BadText> {
    let token = trim(text);
    if token.contains(['\r', '\n']) {
        return Err(BadText::TokenLines);
    }
    match token.chars().position(|c| !c.is_ascii_graphic()) {
        Some(index) => Err(BadText::TokenCharacter { position: index + 1 }),
        None => Ok(token),
    }
}

/// The token in the text of a file. Lines that begin with `#` are comments, as in the file of the cluster secret.
///
/// # Errors
/// Returns the errors of [`token`], and [`BadText::NoToken`].
pub fn token_of_file(text: &str) -> Result<String, BadText> {
    let lines: Vec<_> = text.split(['\r', '\n']).filter(|line| !trim(line).starts_with('#')).collect();
    match token(&lines.join("\n"))? {
        "" => Err(BadText::NoToken),
        token => Ok(token.to_owned()),
    }
}

/// For messages that quote what the user gave, which may be a token in the wrong place. Leaves only the prefix of each token.
pub fn without_tokens(message: &str) -> String {
    let is_part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '~');
    let mut shown = String::new();
    let mut rest = message;
    while let Some((start, prefix)) = TOKEN_PREFIXES.iter().filter_map(|p| Some((rest.find(p)?, p))).min() {
        let (before, after) = rest.split_at(start + prefix.len());
        let behind = after.trim_start_matches(is_part);
        let is_token = after.len() - behind.len() >= TOKEN_CHARS_MIN;
        shown.extend([before, if is_token { "…" } else { "" }]);
        rest = if is_token { behind } else { after };
    }
    shown + rest
}

/// Like [`without_tokens`], and also removes the password of each URL.
pub fn without_credentials(message: &str) -> String {
    let hide_password = |part: &str| {
        let authority = part.split(|c: char| c.is_whitespace() || matches!(c, '/' | '"')).next()?;
        let at = authority.rfind('@')?;
        let (user, _) = authority[..at].split_once(':')?;
        Some(format!("{user}:…{}", &part[at..]))
    };
    let message = without_tokens(message);
    let mut parts = message.split("://");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |shown, part| shown + "://" + hide_password(part).as_deref().unwrap_or(part))
}

/// The blocks of a PEM file as a strict parser wants them: no indentation, no mark before a block that was appended, LF.
/// Text between the blocks may have any encoding that extends ASCII. The parser of rustls would silently skip a block that is
/// not at the start of a line, such as a revocation list that was appended to another.
///
/// # Errors
/// [`BadText::NotUtf16`].
pub fn pem(bytes: &[u8]) -> Result<String, BadText> {
    let bytes = to_utf8(bytes)?;
    // Appending to a file without a final line end joins two boundaries.
    let text = String::from_utf8_lossy(&bytes).replace("-----BEGIN ", "\n-----BEGIN ");
    Ok(text
        .split(['\r', '\n'])
        .map(trim)
        .filter(|line| !line.is_empty())
        .flat_map(|line| [line, "\n"])
        .collect())
}

/// Lowercase hexadecimal, as `sha256sum` prints a hash.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::access::token_text;
    use crate::{ClusterSecrets, JoinToken};

    fn encodings(text: &str) -> Vec<Vec<u8>> {
        let marked = format!("{BYTE_ORDER_MARK}{text}");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
        vec![text.into(), marked.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
    }

    #[test]
    fn every_encoding_gives_the_same_text() {
        let text = "id = \"Zoë 🦀\"\r\n";
        for bytes in encodings(text) {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        assert!(matches!(to_utf8(b"\xef\xbb\xbf{}"), Ok(Cow::Borrowed(b"{}"))));
    }

    #[test]
    fn other_encodings_are_named() {
        assert_eq!(decode(b"a\nZo\xeb\n"), Err(BadText::NotUtf8 { line: 2 }));
        for bytes in [&b"\xff\xfea\0b"[..], b"\xff\xfe\0\xd8"] {
            assert_eq!(decode(bytes), Err(BadText::NotUtf16), "{bytes:?}");
        }
        for bytes in [&b"a\0b\0"[..], b"\xff\xfe\0\0a\0\0\0"] {
            assert_eq!(decode(bytes), Err(BadText::NotUtf8 { line: 1 }), "{bytes:?}");
        }
    }

    #[test]
    fn tokens_lose_what_surrounds_them() {
        for text in ["vdb_a", "vdb_a\r\n", "\u{feff}vdb_a\n", " \tvdb_a\u{a0}\n\n"] {
            assert_eq!(token(text), Ok("vdb_a"), "{text:?}");
        }
        assert_eq!(token("vdb_a\nvdb_b"), Err(BadText::TokenLines));
        for text in ["vdb_ a", "vdb_\u{200b}a", "vdb_\0"] {
            assert_eq!(token(text), Err(BadText::TokenCharacter { position: 5 }), "{text:?}");
        }
    }

    #[test]
    fn messages_lose_every_kind_of_token() {
        let token = token_text(&[7; 32]);
        let join = JoinToken { authority_pin: [1; 32], token: token.clone() };
        let admin = ClusterSecrets::parse(&"s".repeat(32)).expect("long enough").admin_credential(1);
        let message = format!("vdb_data/{token}: \"{join}\", {admin}");
        assert_eq!(without_tokens(&message), "vdb_data/vdb_…: \"vdbj_…\", vdbn_…");
        assert_eq!(without_tokens(&format!("vdbu_YQ.stamp~1000.{}/a", "m".repeat(43))), "vdbu_…/a");
    }

    #[test]
    fn messages_lose_the_passwords_of_urls() {
        let message = "\"http://ada:p@ss@a:1/x\", s3://id:key@b";
        assert_eq!(without_credentials(message), "\"http://ada:…@a:1/x\", s3://id:…@b");
        for harmless in ["http://a:1/b@c", "http://a:1 of ada@example.org", "a:b@c", "://"] {
            assert_eq!(without_credentials(harmless), harmless);
        }
    }

    #[test]
    fn pem_blocks_survive_editors_and_concatenation() {
        let block = "-----BEGIN X-----\nAAAA\n-----END X-----\n";
        let indented: String = block.lines().map(|line| format!("  {line} \r\n")).collect();
        for text in [
            block.repeat(2),
            indented.repeat(2),
            block.replace('\n', "\r").repeat(2),
            block.trim().repeat(2),
            format!("{block}{BYTE_ORDER_MARK}{block}"),
        ] {
            for bytes in encodings(&text) {
                assert_eq!(pem(&bytes), Ok(block.repeat(2)), "{text:?}");
            }
        }
        assert!(pem(&[b"Zo\xeb\n", block.as_bytes()].concat()).is_ok_and(|text| text.ends_with(block)));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn no_bytes_make_a_reader_panic(
            start in prop::sample::select(vec![&b""[..], b"\xff\xfe", b"\xfe\xff", b"\xef\xbb\xbf", b"a\0b\0"]),
            rest in prop::collection::vec(any::<u8>(), 0..12),
        ) {
            let bytes = [start, &rest].concat();
            prop_assert_eq!(pem(&bytes).is_ok(), to_utf8(&bytes).is_ok());
            if let Ok(Ok(sent)) = decode(&bytes).as_deref().map(token) {
                prop_assert!(sent.bytes().all(|byte| byte.is_ascii_graphic()));
            }
        }
    }
}
