//! Replaces the content of log entries, one segment at a time.
//!
//! Nothing refers to a position in another segment, and each batch keeps its number. So a log of which only some segments are
//! converted is as valid as before, and the conversion needs room for one segment.

use std::path::Path;
use std::{fs, io};

use vaultdb_kv::failpoint;

use crate::durable_fs;
use crate::error::StorageError;
use crate::types::LogId;
use crate::wal::disk_log::DiskLog;
use crate::wal::log_store::Payload;
use crate::wal::options::LogOptions;
use crate::wal::record::{self, Record};
use crate::wal::sector::{self, Sector, SECTOR_BYTES};
use crate::wal::segment;

/// Returns the new content of an entry, or `None` if it stays.
type Convert = fn(&[u8]) -> Option<Vec<u8>>;

/// An entry whose content is not read.
#[derive(Debug, Clone)]
struct Skipped;

impl Payload for Skipped {
    fn encode(&self, _: &mut Vec<u8>) {
        unreachable!("nothing is appended");
    }

    fn decode(_: &[u8]) -> io::Result<Self> {
        Ok(Skipped)
    }

    fn weight(&self) -> usize {
        size_of::<(LogId, Self)>()
    }
}

/// The log in `dir` must not be open. A missing log stays missing.
pub fn convert_log(dir: &Path, options: LogOptions, convert: Convert) -> Result<(), StorageError> {
    if !dir.is_dir() || segments(dir)?.is_empty() {
        return Ok(());
    }
    // Finds damage, and removes a write that a crash interrupted: only complete batches and zeros are left.
    drop(DiskLog::<Skipped>::open(dir, options)?);
    for (number, name) in segments(dir)? {
        let path = dir.join(&name);
        let old = fs::read(&path).map_err(StorageError::cannot("read", &path))?;
        let new = convert_segment(number, &old, convert)
            .map_err(|reason| StorageError::corrupt(path.display(), reason))?;
        if new != old {
            durable_fs::write_atomic(dir, &name, &new)?;
            failpoint::reach("migration-step");
        }
    }
    Ok(())
}

fn segments(dir: &Path) -> Result<Vec<(u64, String)>, StorageError> {
    let numbered = |name: String| Some((segment::parse_name(&name)?, name));
    Ok(durable_fs::names(dir)?.into_iter().filter_map(numbered).collect())
}

/// A full segment grows if its entries do.
fn convert_segment(number: u64, old: &[u8], convert: Convert) -> Result<Vec<u8>, String> {
    let (mut new, mut batch, mut framed) = (Vec::with_capacity(old.len()), Vec::new(), Vec::new());
    for (at, bytes) in (0..).zip(old.as_chunks::<SECTOR_BYTES>().0) {
        let valid = match sector::parse(bytes, number, at) {
            Sector::Valid(valid) => valid,
            Sector::Empty if batch.is_empty() => continue,
            Sector::Empty | Sector::Unfinished | Sector::Damaged => {
                return Err(format!("sector {at} is damaged"))
            }
        };
        batch.extend_from_slice(valid.payload);
        if valid.last {
            let begin = (new.len() / SECTOR_BYTES) as u64;
            sector::frame(&mut framed, number, begin, valid.batch, &convert_batch(&batch, convert)?);
            new.extend_from_slice(&framed);
            batch.clear();
        }
    }
    new.resize(new.len().max(old.len()), 0);
    Ok(new)
}

fn convert_batch(mut old: &[u8], convert: Convert) -> Result<Vec<u8>, String> {
    let mut new = Vec::with_capacity(old.len());
    while !old.is_empty() {
        let (found, bytes) = record::decode(old)?;
        match found {
            Record::Entry(id, content) => {
                record::put(&mut new, &Record::Entry(id, convert(content).as_deref().unwrap_or(content)));
            }
            other => record::put(&mut new, &other),
        }
        old = &old[bytes..];
    }
    Ok(new)
}
