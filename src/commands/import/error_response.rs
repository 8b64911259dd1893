//! Recognizes the keys that an error response gives if it is read as settings, as after `curl` without `--fail`.

use std::ops::RangeInclusive;

use super::record::{quote, Record};

/// In lower case, and without underscores.
const NAMES: &str =
    "error errors errorcode errormessage message msg detail status statuscode code reason exception \
                     fault forbidden unauthorized html doctype";
/// A line such as `404: Not Found` is valid YAML.
const HTTP_STATUSES: RangeInclusive<u16> = 400..=599;

/// If an error response could have this key of a folder, returns the words with which a warning points to it.
pub fn error_sign(Record { line, key, .. }: &Record, folder: &[u8]) -> Option<String> {
    let name = &key.as_bytes()[folder.len()..];
    is_error_name(name).then(|| format!("line {line}: with {}", quote(name)))
}

/// Whether the first word of `key` is one that error responses have.
fn is_error_name(key: &[u8]) -> bool {
    let text = String::from_utf8_lossy(key).replace('_', "").to_lowercase();
    let mut words = text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
    words.next().is_some_and(|word| {
        NAMES.split(' ').any(|name| name == word)
            || word.parse().is_ok_and(|status| HTTP_STATUSES.contains(&status))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_first_word_of_a_key_counts() {
        for key in ["Error", "errors/0", "error_code", "statusCode", "404", "<html>", r#"{"message":"no""#] {
            assert!(is_error_name(key.as_bytes()), "{key}");
        }
        for key in ["ERROR_LOG", "log/error", "statuses", "200", "/"] {
            assert!(!is_error_name(key.as_bytes()), "{key}");
        }
    }
}
