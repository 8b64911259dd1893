//! Decides from its text alone what the `+` in a value probably means.
//!
//! Most HTTP libraries send a space as `+` (URL standard, section 5.2). A person who types `?prefix=c++/` means a plus, and so does a
//! library that encodes the value like a segment of a path.

use bytes::Bytes;

use crate::problem::Problem;
use crate::request::key_path::percent_decode;

/// What all `+` of one value stand for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Meaning {
    Plus,
    Space,
}

impl Meaning {
    /// Names with `++` are far more common than names with two spaces in a row.
    pub(crate) fn likely(value: &str) -> Self {
        match may_be_form_encoded(value) && !value.contains("++") {
            true => Self::Space,
            false => Self::Plus,
        }
    }

    pub(crate) fn other(self) -> Self {
        match self {
            Self::Plus => Self::Space,
            Self::Space => Self::Plus,
        }
    }

    /// # Errors
    /// 400 `invalid_parameter` for a malformed escape.
    pub(crate) fn decode(self, name: &'static str, value: &str) -> Result<Bytes, Problem> {
        let decoded = match self {
            Self::Plus => percent_decode(value),
            Self::Space => percent_decode(&value.replace('+', " ")),
        };
        decoded
            .map_err(|at| Problem::parameter(name, format!("has a malformed percent-encoding at byte {at}")))
    }
}

/// An escaped `/` or `+` shows that a library has encoded the value. A library that writes `%20` sends no space as `+`.
pub(crate) fn may_be_form_encoded(value: &str) -> bool {
    let value = value.to_ascii_uppercase();
    (value.contains("%2F") || value.contains("%2B")) && !value.contains("%20")
}
