//! The keys that an input asks for, each with its last value, in the order of their names.

use std::collections::BTreeMap;
use std::path::Path;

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
    nested_files: BTreeMap<Vec<u8>, NestedFiles>,
}

pub struct Wanted {
    pub keys: SortedKeys,
    /// The number of records that were skipped because they have a lease.
    pub leased: u64,
    /// The place and the name of the first key that an error response could have.
    pub error_name: Option<String>,
    /// The files by their folders.
    pub nested_files: BTreeMap<Vec<u8>, NestedFiles>,
}

/// The files of a directory that stand for one folder of keys, such as `db.json` and `db.yaml`.
#[derive(Default)]
pub struct NestedFiles {
    pub paths: Vec<String>,
    pub keys: u64,
    /// See [`Wanted::error_name`].
    pub error_name: Option<String>,
}

impl<'a> Collector<'a> {
    pub fn new(added_prefix: &'a [u8]) -> Self {
        let spool = Spool::new(&KeyBounds::default());
        Self { spool, added_prefix, leased: 0, error_name: None, nested_files: BTreeMap::new() }
    }

    pub fn add(&mut self, record: Record) -> Result<(), Failure> {
        if record.is_leased {
            self.leased += 1;
            return Ok(());
        }
        if self.error_name.is_none() {
            self.error_name = error_name(&record, self.added_prefix);
        }
        let state = Versioned { value: record.value, revision: 0, created: 0, version: 0, lease: None };
        self.spool.set(record.key.as_bytes(), Some(state))
    }

    /// Remembers that these records are one file. The caller also adds each of them.
    pub fn note_nested_file(&mut self, path: &Path, folder: Vec<u8>, records: &[Record]) {
        let error_name = records.iter().find_map(|record| error_name(record, &folder));
        let files = self.nested_files.entry(folder).or_default();
        files.paths.push(path.display().to_string());
        files.keys += records.len() as u64;
        files.error_name = files.error_name.take().or(error_name);
    }

    pub fn finish(self) -> Result<Wanted, Failure> {
        let Self { spool, leased, error_name, nested_files, .. } = self;
        Ok(Wanted { keys: spool.finish(0)?, leased, error_name, nested_files })
    }
}

/// Returns the place and the name of a key within a folder, if an error response could have it.
fn error_name(Record { line, key, .. }: &Record, folder: &[u8]) -> Option<String> {
    let name = &key.as_bytes()[folder.len()..];
    is_error_name(name).then(|| format!("line {line}: with {}", quote(name)))
}
