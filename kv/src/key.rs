//! Keys and values: raw bytes.

use std::borrow::Borrow;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::bad_input::BadInput;
use crate::lease::LeaseId;
use crate::limits::KEY_BYTES_MAX;

/// Grows with every applied write, and is the same on all nodes. An empty store is at 1, as in etcd.
pub type Revision = u64;

/// 1 to [`KEY_BYTES_MAX`] bytes. Clones share the bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "Bytes")]
pub struct Key(Bytes);

impl Key {
    /// # Errors
    /// [`BadInput::EmptyKey`], [`BadInput::KeyTooLarge`].
    pub fn new(bytes: impl Into<Bytes>) -> Result<Self, BadInput> {
        let bytes = bytes.into();
        if bytes.is_empty() {
            return Err(BadInput::EmptyKey);
        }
        if bytes.len() > KEY_BYTES_MAX {
            return Err(BadInput::KeyTooLarge { bytes: bytes.len() });
        }
        Ok(Self(bytes))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl TryFrom<Bytes> for Key {
    type Error = BadInput;

    fn try_from(bytes: Bytes) -> Result<Self, BadInput> {
        Self::new(bytes)
    }
}

impl From<Key> for Bytes {
    fn from(key: Key) -> Self {
        key.0
    }
}

/// Allows lookups in maps by `&[u8]`. Hash, equality and order are those of the bytes.
impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key(\"{}\")", self.0.escape_ascii())
    }
}

pub type Value = Bytes;

/// A value with the revision of the write that set it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Versioned {
    pub value: Value,
    pub revision: Revision,
    /// The revision that created the key. It starts anew after a delete, like `version`.
    pub created: Revision,
    /// How often the key was set.
    pub version: u64,
    pub lease: Option<LeaseId>,
}

impl Versioned {
    /// The first version of a key.
    pub fn new(value: Value, revision: Revision) -> Self {
        Self { value, revision, created: revision, version: 1, lease: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_length_of_keys_is_limited() {
        assert_eq!(Key::new(Bytes::new()), Err(BadInput::EmptyKey));
        assert!(Key::new(vec![0xff]).is_ok());
        assert!(Key::new(vec![b'k'; KEY_BYTES_MAX]).is_ok());
        assert_eq!(
            Key::new(vec![b'k'; KEY_BYTES_MAX + 1]),
            Err(BadInput::KeyTooLarge { bytes: KEY_BYTES_MAX + 1 })
        );
    }
}
