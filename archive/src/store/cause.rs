//! Reduces an error of the store to its cause, in words that stay the same while the cause does.

use std::error::Error;
use std::iter::successors;

const CAUSE_CHARS_MAX: usize = 300;

/// The outer errors have durations and names of objects. An answer of S3 has request ids, and may repeat the signed request
/// with its token.
pub(super) fn cause(error: &(dyn Error + 'static)) -> String {
    let text = successors(Some(error), |&error| error.source()).last().unwrap_or(error).to_string();
    let element = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0)
    };
    let cause = match element("Code") {
        Some(code) => format!("{code}: {}", element("Message").unwrap_or("no message")),
        None => text.split(['<', '\n']).next().unwrap_or_default().to_owned(),
    };
    cause.trim_end_matches([':', ' ']).chars().take(CAUSE_CHARS_MAX).collect()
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
            ("502 Bad Gateway: <html>", "502 Bad Gateway"),
        ] {
            assert_eq!(cause(&object_store::Error::Generic { store: "S3", source: answer.into() }), expected);
        }
    }
}
