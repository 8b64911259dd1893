//! Notices records whose values are probably in Base64, although no field says so.
//!
//! A word such as `blue` is valid Base64, too. So all values must be valid, and one must be padded or decode to text.

use std::str::from_utf8;

use base64::engine::general_purpose::STANDARD;
use base64::Engine;

use crate::commands::import::record::BadLine;

#[derive(Default)]
pub struct Base64Signs {
    is_ruled_out: bool,
    /// The first line whose value is unlikely to be valid by chance.
    likely_line: Option<u64>,
}

impl Base64Signs {
    /// `value` is `None` if the record shows how it is to be read.
    pub fn add(&mut self, line: u64, value: Option<&str>) {
        if self.is_ruled_out {
            return;
        }
        match value.map(|text| (text, STANDARD.decode(text))) {
            Some((text, Ok(bytes))) if text.ends_with('=') || is_text(&bytes) => {
                self.likely_line.get_or_insert(line);
            }
            Some((_, Ok(_))) => {}
            _ => self.is_ruled_out = true,
        }
    }

    /// For the end of the input.
    pub fn check(&self) -> Result<(), BadLine> {
        let Some(line) = self.likely_line.filter(|_| !self.is_ruled_out) else { return Ok(()) };
        let reason = "this value and all others could be Base64: give --format consul to decode the values, \
                      --format etcd to decode the keys too, or --format ndjson to store them as they are";
        Err(BadLine::new(line, reason))
    }
}

fn is_text(bytes: &[u8]) -> bool {
    let is_unprintable = |c: char| c.is_control() && !c.is_ascii_whitespace();
    from_utf8(bytes).is_ok_and(|text| !text.is_empty() && !text.contains(is_unprintable))
}
