//! The keys that an input asks for, each with its last value, in the order of their names.

use vaultdb_client::Versioned;
use vaultdb_kv::KeyBounds;

use super::error_response::is_error_name;
use super::record::{quote, Record};
use crate::commands::saved::{SortedKeys, Spool};
use crate::failure::Failure;

/// Collects the records of an input.
pub struct Collector<'a> {
    spool: Spool,
    added_prefix: &'a [u8],
    leased: u64,
    error_name: Option<String>,
}

pub struct Wanted {
    pub keys: SortedKeys,
    /// The number of records that were skipped because they have a lease.
    pub leased: u64,
    /// The place and the name of the first key that an error response could have.
    pub error_name: Option<String>,
}

impl<'a> Collector<'a> {
    pub fn new(added_prefix: &'a [u8]) -> Self {
        Self { spool: Spool::new(&KeyBounds::default()), added_prefix, leased: 0, error_name: None }
    }

    pub fn add(&mut self, Record { line, key, value, is_leased }: Record) -> Result<(), Failure> {
        if is_leased {
            self.leased += 1;
            return Ok(());
        }
        let name = &key.as_bytes()[self.added_prefix.len()..];
        if self.error_name.is_none() && is_error_name(name) {
            self.error_name = Some(format!("line {line}: with {}", quote(name)));
        }
        self.spool
            .set(key.as_bytes(), Some(Versioned { value, revision: 0, created: 0, version: 0, lease: None }))
    }

    pub fn finish(self) -> Result<Wanted, Failure> {
        Ok(Wanted { keys: self.spool.finish(0)?, leased: self.leased, error_name: self.error_name })
    }
}
