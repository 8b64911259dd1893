//! Formats JSON by changing only its white space, so that numbers, escapes, order and repeated names stay as they were written.

use std::collections::BTreeSet;

use serde::de::IgnoredAny;

/// Indentation can multiply the size.
const FORMATTED_BYTES_MAX: usize = 16 << 20;

pub(crate) struct Formatted<'a> {
    /// One member or element on each line.
    pub(crate) text: String,
    /// The kinds of white space between the tokens of the original.
    pub(crate) gaps: BTreeSet<&'a str>,
}

/// `None` unless `json` is an object or an array, and the result is within the limit.
pub(crate) fn format(json: &str) -> Option<Formatted<'_>> {
    if !json.trim_start().starts_with(['{', '[']) || serde_json::from_str::<IgnoredAny>(json).is_err() {
        return None;
    }
    let (mut text, mut gaps) = (String::new(), BTreeSet::new());
    let (mut rest, mut depth, mut previous) = (json, 0, "");
    while !rest.is_empty() {
        let token;
        (token, rest) = rest.split_at(token_bytes(rest));
        if token.starts_with(char::is_whitespace) {
            gaps.insert(token);
            continue;
        }
        let (was_opened, closes) = (matches!(previous, "{" | "["), matches!(token, "}" | "]"));
        depth = depth + usize::from(was_opened) - usize::from(closes);
        if previous == "," || was_opened != closes {
            text.push('\n');
            text.extend(std::iter::repeat_n("  ", depth));
        } else if previous == ":" {
            text.push(' ');
        }
        text += token;
        previous = token;
        if text.len() > FORMATTED_BYTES_MAX {
            return None;
        }
    }
    Some(Formatted { text, gaps })
}

/// Of the string, the white space or else the character with which this part of valid JSON begins.
fn token_bytes(json: &str) -> usize {
    if !json.starts_with('"') {
        return (json.len() - json.trim_ascii_start().len()).max(1);
    }
    let mut end = 1;
    while json.as_bytes()[end] != b'"' {
        end += if json.as_bytes()[end] == b'\\' { 2 } else { 1 };
    }
    end + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_white_space_changes() {
        let formatted = format(" {\"b\" :[1.0e3,{ },[],\"é \\\\\\\",{\"],\r\n\"b\":null}").expect("JSON");
        let expected =
            "{\n  \"b\": [\n    1.0e3,\n    {},\n    [],\n    \"é \\\\\\\",{\"\n  ],\n  \"b\": null\n}";
        assert_eq!((&*formatted.text, formatted.gaps), (expected, [" ", "\r\n"].into()));
    }

    #[test]
    fn other_text_and_deep_nesting_are_left_alone() {
        let deep = "[".repeat(100_000) + &"]".repeat(100_000);
        for text in ["", "1", "\"a\"", "{", "[1,]", "[1] x", "[\"a]", "\u{a0}[]", &deep] {
            assert!(format(text).is_none(), "{text:.20}");
        }
    }
}
