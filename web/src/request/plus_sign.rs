//! Decides what a `+` means in a parameter that names keys.
//!
//! Most HTTP libraries send a space as `+` (URL standard, section 5.2). A person who types `?prefix=c++/` means a plus, and so does a
//! library that encodes the value like a segment of a path.
//!
//! Invariant: the meaning depends only on the text of the value, so a request names the same keys whenever it is sent.

use bytes::Bytes;

use crate::problem::Problem;
use crate::request::key_path::percent_decode;

/// The bytes that an encoded value can stand for.
pub(crate) struct Readings {
    pub(crate) chosen: Bytes,
    /// Only a value with a `+` has another reading.
    pub(crate) other: Option<Bytes>,
}

impl Readings {
    /// # Errors
    /// 400 `invalid_parameter` for a malformed escape.
    pub(crate) fn parse(name: &'static str, value: &str) -> Result<Self, Problem> {
        let malformed =
            |at| Problem::parameter(name, format!("has a malformed percent-encoding at byte {at}"));
        let with_plus = percent_decode(value).map_err(malformed)?;
        if !value.contains('+') {
            return Ok(Self { chosen: with_plus, other: None });
        }
        let with_space = percent_decode(&value.replace('+', " ")).map_err(malformed)?;
        Ok(match plus_means_space(value) {
            true => Self { chosen: with_space, other: Some(with_plus) },
            false => Self { chosen: with_plus, other: Some(with_space) },
        })
    }
}

pub(crate) fn plus_means_space(value: &str) -> bool {
    let value = value.to_ascii_uppercase();
    let is_from_library = value.contains("%2F") || value.contains("%2B");
    // A library that writes `%20` sends no space as `+`. Names with `++` are far more common than names with two spaces in a row.
    is_from_library && !value.contains("%20") && !value.contains("++")
}
