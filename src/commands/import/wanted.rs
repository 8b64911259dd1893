//! The keys that an input asks for, each with its last value, in the order of their names.

use vaultdb_client::Versioned;
use vaultdb_kv::KeyBounds;

use super::error_response::error_sign;
use super::origins::Origins;
use super::record::Record;
use crate::commands::saved::{SortedKeys, Spool};
use crate::failure::Failure;

/// Collects the records of an input.
pub struct Collector<'a> {
    spool: Spool,
    added_prefix: &'a [u8],
    leased: u64,
    error_sign: Option<String>,
}

pub struct Wanted {
    pub keys: SortedKeys,
    /// The number of records that were skipped because they have a lease.
    pub leased: u64,
    /// The first result of [`error_sign`] for its keys.
    pub error_sign: Option<String>,
    /// The files of the input, if it is a directory.
    pub origins: Origins,
}

impl<'a> Collector<'a> {
    pub fn new(added_prefix: &'a [u8]) -> Self {
        let spool = Spool::new(&KeyBounds::default());
        Self { spool, added_prefix, leased: 0, error_sign: None }
    }

    pub fn add(&mut self, record: Record) -> Result<(), Failure> {
        if record.is_leased {
            self.leased += 1;
            return Ok(());
        }
        if self.error_sign.is_none() {
            self.error_sign = error_sign(&record, self.added_prefix);
        }
        let state = Versioned { value: record.value, revision: 0, created: 0, version: 0, lease: None };
        self.spool.set(record.key.as_bytes(), Some(state))
    }

    pub fn finish(self, origins: Origins) -> Result<Wanted, Failure> {
        let Self { spool, leased, error_sign, .. } = self;
        Ok(Wanted { keys: spool.finish(0)?, leased, error_sign, origins })
    }
}
