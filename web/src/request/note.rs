//! The header `Vault-Note`, which attaches a note to a write.

use actix_web::http::header::{HeaderMap, HeaderName};
use vaultdb_kv::{Note, NOTE_HEADER};

use crate::problem::Problem;

pub(crate) const NOTE: HeaderName = HeaderName::from_static(NOTE_HEADER);

/// # Errors
/// Fails with 400 `invalid_parameter` unless there is exactly one valid note.
pub(crate) fn parse_note(headers: &HeaderMap) -> Result<Note, Problem> {
    let mut values = headers.get_all(NOTE);
    let (Some(value), None) = (values.next(), values.next()) else {
        return Err(Problem::parameter("note", "a write can have only one header Vault-Note"));
    };
    let text =
        str::from_utf8(value.as_bytes()).map_err(|_| Problem::parameter("note", "it must be UTF-8"))?;
    Ok(Note::new(text)?)
}
