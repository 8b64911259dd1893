//! Sets of keys: one key, or a range.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::key::Key;

/// From `lower`, inclusive, to `upper`, exclusive. By default all keys.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct KeyBounds {
    pub lower: Vec<u8>,
    pub upper: Option<Vec<u8>>,
}

impl KeyBounds {
    /// All keys that begin with `prefix`.
    pub fn prefix(prefix: &[u8]) -> Self {
        Self { lower: prefix.to_vec(), upper: successor(prefix) }
    }

    pub fn only(key: &[u8]) -> Self {
        Self { lower: key.to_vec(), upper: Some([key, &[0]].concat()) }
    }

    /// Those of the keys that are above `key`.
    pub fn after(&self, key: &Key) -> Self {
        let next = [key.as_bytes(), &[0]].concat();
        Self { lower: next.max(self.lower.clone()), upper: self.upper.clone() }
    }

    /// Returns `None` if no key is in both.
    pub fn intersection(&self, other: &Self) -> Option<Self> {
        let lower = (&self.lower).max(&other.lower).clone();
        let upper = self.upper.iter().chain(&other.upper).min().cloned();
        Some(Self { lower, upper }).filter(|both| !both.is_empty())
    }

    /// Returns the smallest range that has the keys of both.
    pub fn hull(self, other: Self) -> Self {
        Self {
            lower: self.lower.min(other.lower),
            upper: self.upper.zip(other.upper).map(|(own, other)| own.max(other)),
        }
    }

    pub fn is_empty(&self) -> bool {
        !self.contains(&self.lower)
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        *self.lower <= *key && self.upper.as_deref().is_none_or(|upper| key < upper)
    }
}

impl fmt::Display for KeyBounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lower = self.lower.escape_ascii();
        match &self.upper {
            None if self.lower.is_empty() => f.write_str("all keys"),
            None => write!(f, "all keys from \"{lower}\" on"),
            Some(upper) => write!(f, "all keys from \"{lower}\" on and below \"{}\"", upper.escape_ascii()),
        }
    }
}

/// The smallest key above all keys with the prefix, if there is one.
pub(crate) fn successor(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < 0xff)?;
    let mut next = prefix[..=last].to_vec();
    next[last] += 1;
    Some(next)
}

/// What a comparison, a read, a delete or a watch applies to.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum KeySet {
    One(Key),
    Range(KeyBounds),
}

impl KeySet {
    pub fn bounds(&self) -> KeyBounds {
        match self {
            KeySet::One(key) => KeyBounds::only(key.as_bytes()),
            KeySet::Range(bounds) => bounds.clone(),
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            KeySet::One(one) => one.as_bytes() == key,
            KeySet::Range(bounds) => bounds.contains(key),
        }
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        match self {
            KeySet::One(key) => key.as_bytes().len(),
            KeySet::Range(KeyBounds { lower, upper }) => lower.len() + upper.as_ref().map_or(0, Vec::len),
        }
    }
}
