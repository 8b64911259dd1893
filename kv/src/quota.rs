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

/// The order in which a series of writes stays within the quotas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOrder {
    Any,
    /// Those that delete or shorten a value come first.
    ShrinkFirst,
}

/// Adds up what a series of writes would do to some quotas. Each key is written once.
#[derive(Debug, Clone, Default)]
pub struct Forecast(Vec<Course>);

/// The measures are bytes and keys.
#[derive(Debug, Clone)]
struct Course {
    exceeded: OverQuota,
    used: [u64; 2],
    grown: [u64; 2],
    shrunk: [u64; 2],
}

impl Forecast {
    pub fn add_quota(&mut self, prefix: String, quota: Quota, bytes: u64, keys: u64) {
        let exceeded = OverQuota { prefix, quota };
        self.0.push(Course { exceeded, used: [bytes, keys], grown: [0; 2], shrunk: [0; 2] });
    }

    pub fn covers(&self, key: &[u8]) -> bool {
        self.0.iter().any(|course| key.starts_with(course.exceeded.prefix.as_bytes()))
    }

    /// Takes the old and the new size of the value. `None` means that the key does not exist.
    pub fn add_write(&mut self, key: &[u8], old: Option<usize>, new: Option<usize>) {
        let [old, new] =
            [old, new].map(|value| value.map_or([0; 2], |bytes| [(key.len() + bytes) as u64, 1]));
        for course in self.0.iter_mut().filter(|course| key.starts_with(course.exceeded.prefix.as_bytes())) {
            for measure in 0..2 {
                course.grown[measure] += new[measure].saturating_sub(old[measure]);
                course.shrunk[measure] += old[measure].saturating_sub(new[measure]);
            }
        }
    }

    /// # Errors
    /// A quota that the writes exceed in every order.
    pub fn order(&self) -> Result<WriteOrder, OverQuota> {
        let mut order = WriteOrder::Any;
        for Course { exceeded, used, grown, shrunk } in &self.0 {
            for (measure, max) in [exceeded.quota.bytes_max, exceeded.quota.keys_max].into_iter().enumerate()
            {
                let Some(max) = max.filter(|_| grown[measure] > 0) else { continue };
                let peak = used[measure] + grown[measure];
                if peak.saturating_sub(shrunk[measure]) > max {
                    return Err(exceeded.clone());
                } else if peak > max {
                    order = WriteOrder::ShrinkFirst;
                }
            }
        }
        Ok(order)
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forecast_tells_what_fits_only_in_the_end_from_what_never_fits() {
        let order = |quota, created: usize| {
            let mut forecast = Forecast::default();
            forecast.add_quota("a/".into(), quota, 20, 2);
            forecast.add_write(b"a/old", Some(5), None);
            forecast.add_write(b"other", None, Some(100));
            (0..created).for_each(|_| forecast.add_write(b"a/new", None, Some(5)));
            forecast.order().ok()
        };
        for quota in
            [Quota { bytes_max: Some(30), keys_max: None }, Quota { bytes_max: None, keys_max: Some(3) }]
        {
            let orders = [1, 2, 3].map(|created| order(quota, created));
            assert_eq!(orders, [Some(WriteOrder::Any), Some(WriteOrder::ShrinkFirst), None]);
        }
        assert_eq!(order(Quota { bytes_max: Some(0), keys_max: Some(0) }, 0), Some(WriteOrder::Any));
    }
}
