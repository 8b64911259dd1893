//! Finds a time to live among the fields or columns of a record, so that no key becomes permanent unnoticed.

use super::record::{quote, BadLine};

/// How tools write that a key does not expire. Redis has -1.
const NEVER: [&str; 7] = ["", "0", "-1", "null", "false", "none", "never"];

pub fn is_expiry(name: &str) -> bool {
    let name = name.trim().to_ascii_lowercase();
    let letters = name.replace(|c: char| !c.is_ascii_alphabetic(), "");
    let has_word = name.split(|c: char| !c.is_ascii_alphabetic()).any(|word| matches!(word, "ttl" | "pttl"));
    has_word || letters.starts_with("ttl") || letters.contains("expir") || letters == "timetolive"
}

pub fn is_set(value: &str) -> bool {
    !NEVER.iter().any(|never| value.trim().eq_ignore_ascii_case(never))
}

pub fn refuse_if_set(line: u64, name: &str, value: &str) -> Result<(), BadLine> {
    if !is_set(value) {
        return Ok(());
    }
    let reason = format!(
        "{} is {}, but imported keys never expire: write this key with `vaultdb put --ttl`, or give --ignore-ttl",
        quote(name),
        quote(value)
    );
    Err(BadLine::new(line, reason))
}
