//! Limits on the keys with a prefix (ADR 52).

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::units::show_size;

/// Each written key is compared with all prefixes, and all of them fit into the header of a backup.
pub const QUOTAS_MAX: usize = 128;
pub const QUOTA_PREFIX_BYTES_MAX: usize = 256;

/// `None` is no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Quota {
    /// Counts the current keys and their values, uncompressed.
    pub bytes_max: Option<u64>,
    pub keys_max: Option<u64>,
}

impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = self.keys_max.map(|keys| format!("{keys} {}", if keys == 1 { "key" } else { "keys" }));
        f.write_str(&Vec::from_iter(self.bytes_max.map(show_size).into_iter().chain(keys)).join(" and "))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
#[error("the write would exceed the quota of {quota} for the prefix {prefix:?}: delete keys there, or raise it with `vaultdb quota set`")]
pub struct OverQuota {
    pub prefix: String,
    pub quota: Quota,
}

/// Part of the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Quotas {
    pub by_prefix: BTreeMap<String, Quota>,
    /// The Unix time of the last change, or 0. It tells whether the archive has them.
    pub changed_ms: u64,
}

impl Quotas {
    pub fn covers(&self, key: &[u8]) -> bool {
        self.by_prefix.keys().any(|prefix| key.starts_with(prefix.as_bytes()))
    }

    pub fn has_room_for(&self, prefix: &str) -> bool {
        prefix.len() <= QUOTA_PREFIX_BYTES_MAX
            && (self.by_prefix.len() < QUOTAS_MAX || self.by_prefix.contains_key(prefix))
    }

    pub(crate) fn set(&mut self, prefix: &str, quota: Option<Quota>, now_ms: u64) {
        let before = match quota {
            Some(quota) => self.by_prefix.insert(prefix.to_owned(), quota),
            None => self.by_prefix.remove(prefix),
        };
        if before != quota {
            self.changed_ms = now_ms;
        }
    }
}
