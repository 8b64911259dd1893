//! When a key was written, by whom, and with which note (ADR 53).
//!
//! Invariant: a note is one line of text, wherever it was decoded from.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::author::AuthorName;
use crate::bad_input::BadInput;
use crate::limits::NOTE_BYTES_MAX;

/// The request header that carries the note of a write, in UTF-8.
pub const NOTE_HEADER: &str = "vault-note";

/// A text that the author has attached to a write, such as a commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Note(Arc<str>);

impl Note {
    /// Removes the spaces around the text, as HTTP does with the value of a header.
    ///
    /// # Errors
    /// Fails if the text is empty or too long, or has a control character.
    pub fn new(text: &str) -> Result<Self, BadInput> {
        let text = text.trim();
        let reason = match text.len() {
            0 => "it is empty: for no note, leave it out".to_owned(),
            bytes if bytes > NOTE_BYTES_MAX => format!("it has {bytes} bytes, the limit is {NOTE_BYTES_MAX}"),
            _ if text.contains(char::is_control) => "it must be one line, without control characters".into(),
            _ => return Ok(Self(text.into())),
        };
        Err(BadInput::Parameter { name: "note", reason })
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Note {
    type Error = BadInput;

    fn try_from(text: String) -> Result<Self, BadInput> {
        Self::new(&text)
    }
}

/// What is known about the write of a revision. The default is that nothing is known.
///
/// Stores and backups have this in a positional encoding, so its fields must never change.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Attribution {
    /// The Unix time by the leader's clock, or 0 if it is unknown.
    pub time_ms: u64,
    pub author: Option<AuthorName>,
    pub note: Option<Note>,
}

impl Attribution {
    pub fn is_unknown(&self) -> bool {
        self.time_ms == 0 && self.author.is_none() && self.note.is_none()
    }

    /// Returns the size of the author's name and the note.
    pub fn text_bytes(&self) -> usize {
        self.author.as_ref().map_or(0, |author| author.as_str().len())
            + self.note.as_ref().map_or(0, |note| note.as_str().len())
    }

    /// Appends the encoding, which is empty if nothing is known.
    pub fn encode(&self, out: &mut Vec<u8>) {
        if !self.is_unknown() {
            postcard::serialize_with_flavor(self, out).expect("writing to a vector cannot fail");
        }
    }

    /// Returns `None` if the bytes are not an encoding.
    pub fn decode(encoded: &[u8]) -> Option<Self> {
        match encoded {
            [] => Some(Self::default()),
            _ => postcard::from_bytes(encoded).ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_is_one_line_of_limited_size() {
        assert_eq!(Note::new(" café <b> ").expect("valid").as_str(), "café <b>");
        assert!(Note::new(&"é".repeat(NOTE_BYTES_MAX / 2)).is_ok());
        for bad in ["", " ", "a\nb", "a\x1b[2J", "a\u{9b}b", &"x".repeat(NOTE_BYTES_MAX + 1)] {
            assert!(Note::new(bad).is_err(), "{bad:?}");
        }
    }

    /// A change of these bytes would make existing data unreadable.
    #[test]
    fn the_encoding_is_pinned() {
        let pinned = [130, 2, 1, 1, b'a', 1, 1, b'n'];
        let known = Attribution::decode(&pinned).expect("valid");
        assert_eq!((known.time_ms, known.note.as_ref().map(Note::as_str)), (258, Some("n")));
        let mut encoded = Vec::new();
        Attribution::default().encode(&mut encoded);
        known.encode(&mut encoded);
        assert_eq!(encoded, pinned);
        assert_eq!(Attribution::decode(&[1, 0, 1, 1, b'\x1b']), None);
    }
}
