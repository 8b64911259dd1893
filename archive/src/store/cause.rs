//! Reduces an error of the store to its cause, in words that stay the same while the cause does.

use std::error::Error;
use std::iter::successors;

const CAUSE_CHARS_MAX: usize = 300;

/// The outer errors have durations and names of objects. An answer of S3 has request ids, and may repeat the signed request
/// with its token.
pub(super) fn cause(error: &(dyn Error + 'static)) -> String {
    let cause =
        summary(&successors(Some(error), |&error| error.source()).last().unwrap_or(error).to_string());
    // As rustls calls them.
    match ["UnknownIssuer", "CaUsedAsEndEntity"].iter().any(|name| cause.contains(name)) {
        true => "its certificate is not from a trusted CA: name the CA's file in AWS_CA_BUNDLE".into(),
        false => cause,
    }
}

/// Of a text that may end with an answer of S3.
pub(super) fn summary(text: &str) -> String {
    let cause = match element(text, "Code") {
        Some(code) => format!("{code}: {}", element(text, "Message").unwrap_or("no message")),
        None => text.split(['<', '\n']).next().unwrap_or_default().to_owned(),
    };
    cause.trim_end_matches([':', ' ']).chars().take(CAUSE_CHARS_MAX).collect()
}

/// The text in the first element of XML with this name.
pub(super) fn element<'x>(xml: &'x str, name: &str) -> Option<&'x str> {
    let rest = xml.split(&format!("<{name}")).skip(1).find(|rest| rest.starts_with(['>', ' ', '/']))?;
    Some(rest.split_once('>')?.1.split_once('<')?.0.trim())
}

/// Whether a delete was refused because the object may not be deleted yet. Stores have no common code for that.
pub(super) fn is_locked(cause: &str) -> bool {
    let cause = cause.to_lowercase();
    ["object lock", "objectlock", "worm protected", "retention policy", "retentionpolicy", "legal hold"]
        .iter()
        .any(|words| cause.contains(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_code_and_the_message_of_an_answer_remain() {
        for (answer, expected) in [
            (
                "403 Forbidden: <?xml?>\n<Error><Code>SignatureDoesNotMatch</Code><Message>Check your key.</Message>\
                 <CanonicalRequest>x-amz-security-token:abc</CanonicalRequest></Error>",
                "SignatureDoesNotMatch: Check your key.",
            ),
            (
                "invalid peer certificate: UnknownIssuer",
                "its certificate is not from a trusted CA: name the CA's file in AWS_CA_BUNDLE",
            ),
            ("502 Bad Gateway: <html>", "502 Bad Gateway"),
        ] {
            assert_eq!(cause(&object_store::Error::Generic { store: "S3", source: answer.into() }), expected);
        }
    }
}
