//! Checks the record types in RocksDB's MANIFEST before RocksDB reads it.
//!
//! RocksDB's reader loops forever over a record whose type says that it belongs to a recycled log, which one flipped
//! bit makes of any record. All other damage is left to RocksDB, which finds it by its checksums.

use std::fs;
use std::path::{Path, PathBuf};

use crate::durable_fs;
use crate::error::StorageError;

const BLOCK_BYTES: usize = 32 << 10;
/// Checksum (4 bytes), length (2 bytes), type (1 byte).
const HEADER_BYTES: usize = 7;
const LENGTH_OFFSET: usize = 4;
const TYPE_OFFSET: usize = 6;
/// Types are full, first, middle and last; 0 marks space that was never written.
const TYPE_MAX: u8 = 4;

fn read(path: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    durable_fs::if_exists(path, fs::read(path))
}

/// The manifest that the file CURRENT names.
fn current(dir: &Path) -> Result<Option<PathBuf>, StorageError> {
    let text = read(&dir.join("CURRENT"))?.and_then(|text| String::from_utf8(text).ok()).unwrap_or_default();
    let name =
        text.strip_suffix('\n').filter(|name| name.starts_with("MANIFEST-") && !name.contains(['/', '\0']));
    Ok(name.map(|name| dir.join(name)))
}

pub(super) fn check_current(dir: &Path) -> Result<(), StorageError> {
    match current(dir)?.is_some_and(|manifest| manifest.exists()) {
        true => Ok(()),
        false => {
            Err(StorageError::corrupt(dir.join("CURRENT").display(), "it names no manifest that exists"))
        }
    }
}

pub(super) fn check(dir: &Path) -> Result<(), StorageError> {
    // RocksDB itself reports a CURRENT that is missing or invalid.
    let Some(path) = current(dir)? else { return Ok(()) };
    let Some(content) = read(&path)? else { return Ok(()) };
    let invalid = records(&content).find(|at| content[at + TYPE_OFFSET] > TYPE_MAX);
    match invalid {
        None => Ok(()),
        Some(at) => {
            let reason = format!("the record at byte {at} has the type {}", content[at + TYPE_OFFSET]);
            Err(StorageError::corrupt(path.display(), reason))
        }
    }
}

/// Offsets of the records, up to the first incomplete one.
fn records(content: &[u8]) -> impl Iterator<Item = usize> + '_ {
    let mut at = 0;
    std::iter::from_fn(move || {
        // The end of a block is padded if it is too short for a header.
        let rest = BLOCK_BYTES - at % BLOCK_BYTES;
        if rest < HEADER_BYTES {
            at += rest;
        }
        let header = content.get(at..at + HEADER_BYTES)?;
        let length = usize::from(u16::from_le_bytes([header[LENGTH_OFFSET], header[LENGTH_OFFSET + 1]]));
        let begin = at;
        at += HEADER_BYTES + length;
        let is_written = header[TYPE_OFFSET] > 0 || length > 0;
        let is_in_block = begin / BLOCK_BYTES == (at - 1) / BLOCK_BYTES;
        (is_written && (is_in_block || header[TYPE_OFFSET] > TYPE_MAX)).then_some(begin)
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn record(kind: u8, length: usize) -> Vec<u8> {
        let mut record = vec![0xab; HEADER_BYTES + length];
        record[LENGTH_OFFSET..TYPE_OFFSET].copy_from_slice(&u16::try_from(length).unwrap().to_le_bytes());
        record[TYPE_OFFSET] = kind;
        record
    }

    /// Whichever bit of a record type is flipped, a scrub ends and reports it.
    #[test]
    fn flipped_record_types_are_found() {
        use super::super::database::RocksEngine;
        use super::super::settings;
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("db");
        let options = settings::options(&crate::options::StoreOptions::default());
        drop(RocksEngine::create(&options, &dir).unwrap());
        check(&dir).unwrap();
        let name = fs::read_to_string(dir.join("CURRENT")).unwrap();
        let path = dir.join(name.trim_end());
        let content = fs::read(&path).unwrap();
        let all: Vec<usize> = records(&content).collect();
        assert!(all.len() > 3, "{all:?}");
        for (at, bit) in all.into_iter().flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut flipped = content.clone();
            flipped[at + TYPE_OFFSET] ^= 1 << bit;
            fs::write(&path, flipped).unwrap();
            let copy = parent.path().join(format!("copy-{at}-{bit}"));
            fs::create_dir(&copy).unwrap();
            for entry in fs::read_dir(&dir).unwrap().map(Result::unwrap) {
                fs::copy(entry.path(), copy.join(entry.file_name())).unwrap();
            }
            let opened = RocksEngine::scrub(&options, &copy, &mut |_| true);
            assert!(matches!(opened, Err(StorageError::Corrupt { .. })), "byte {at}, bit {bit}: {opened:?}");
        }
    }

    #[test]
    fn records_are_found() {
        let found = |content: &[u8]| records(content).collect::<Vec<_>>();
        assert!(found(&[]).is_empty());
        let two = [record(1, 10), record(1, 0)].concat();
        assert_eq!(found(&two), [0, 17]);
        assert_eq!(found(&two[..20]), [0]);
        assert_eq!(found(&[two, vec![0; 100]].concat()), [0, 17]);
        let full = [record(2, BLOCK_BYTES - HEADER_BYTES - 6), vec![0; 6], record(4, 3)].concat();
        assert_eq!(found(&full), [0, BLOCK_BYTES]);
        let too_long = [record(1, 5), record(1, BLOCK_BYTES)].concat();
        assert_eq!(found(&too_long), [0]);
    }
}
