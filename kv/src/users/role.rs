//! A role: permissions on keys and on ranges of keys.

use serde::{Deserialize, Serialize};

use crate::key_set::KeyBounds;

/// Writing does not include reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rights {
    Read,
    Write,
    ReadWrite,
}

impl Rights {
    pub fn include(self, wanted: Rights) -> bool {
        self == wanted || self == Rights::ReadWrite
    }
}

/// Keeps etcd's notation, because clients list and revoke a permission by the bytes with which they granted it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permission {
    pub key: Vec<u8>,
    /// Exclusive. Empty for `key` alone, and a single zero byte for all keys from `key` on.
    pub end: Vec<u8>,
    pub rights: Rights,
}

impl Permission {
    /// Whether it has a key, and its range is not empty.
    pub fn is_valid(&self) -> bool {
        !self.key.is_empty() && self.contains(&self.key)
    }

    pub(super) fn bytes(&self) -> usize {
        self.key.len() + self.end.len()
    }

    pub(super) fn bounds(&self) -> KeyBounds {
        match self.end[..] {
            [] => KeyBounds::only(&self.key),
            [0] => KeyBounds { lower: self.key.clone(), upper: None },
            _ => KeyBounds { lower: self.key.clone(), upper: Some(self.end.clone()) },
        }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        match self.end[..] {
            [] => key == self.key,
            [0] => *key >= *self.key,
            _ => *key >= *self.key && *key < *self.end,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    pub name: String,
    /// In the order of their keys.
    pub permissions: Vec<Permission>,
    /// Whether it has the grant [`monitor`](crate::Grants::monitor), which etcd's API does not show. This is stored separately.
    #[serde(skip)]
    pub monitor: bool,
    /// The revision of the users at which it last lost a right.
    pub(super) narrowed_at: u64,
}

/// Whether each key within the bounds is in one of the permissions.
pub(super) fn cover(mut permissions: Vec<&Permission>, bounds: &KeyBounds) -> bool {
    permissions.sort_by_key(|permission| &permission.key);
    // No key is empty, so the first one is a zero byte.
    let mut uncovered = if bounds.lower.is_empty() { vec![0] } else { bounds.lower.clone() };
    // As in etcd, an empty range needs the permission for its start.
    for permission in permissions {
        if !permission.contains(&uncovered) {
            continue;
        }
        match permission.end[..] {
            [] => uncovered.push(0),
            [0] => return true,
            _ => uncovered.clone_from(&permission.end),
        }
        if bounds.upper.as_ref().is_some_and(|upper| *upper <= uncovered) {
            return true;
        }
    }
    false
}
