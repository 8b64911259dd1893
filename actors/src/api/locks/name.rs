//! The keys that belong to the name of a lock.

use vaultdb_kv::transaction::{Get, SortBy};
use vaultdb_kv::{BadInput, Key, KeyBounds, KeySet, LeaseId};

/// The keys of all contenders of a lock.
#[derive(Debug, Clone)]
pub struct Lock(pub KeyBounds);

impl Lock {
    pub fn named(name: &[u8]) -> Self {
        Self(KeyBounds::prefix(&[name, b"/"].concat()))
    }

    pub fn key(&self, lease: LeaseId) -> Result<Key, BadInput> {
        Key::new([&self.0.lower, lease.to_string().as_bytes()].concat())
    }

    /// Reads the key that holds the lock, and counts all contenders.
    pub fn holder(&self) -> Get {
        Get { limit: Some(1), sort_by: SortBy::Created, ..Get::new(KeySet::Range(self.0.clone())) }
    }
}
