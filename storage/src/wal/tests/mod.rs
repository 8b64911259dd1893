//! Tests of the log on a simulated disk: crashes, damage and failing calls.
#![allow(clippy::unwrap_used)]

#[path = "../../../tests/storage/common/log.rs"]
pub(super) mod common;
mod crash;
mod damage;
mod faults;
mod reading;

use std::io;
use std::sync::{mpsc, Arc};

use self::common::{all, append, entry, id, waiter, Blob};
use super::disk_log::DiskLog;
use super::log_store::{LogStore, OnDurable};
use super::memory_log::MemLog;
use super::options::LogOptions;
use super::recover;
use super::sim_disk::{Image, SimDisk};
use crate::error::StorageError;
use crate::types::{LogId, Vote};

/// The smallest segment.
const SEGMENT_BYTES: usize = 4096;

fn options() -> LogOptions {
    LogOptions { segment_bytes: SEGMENT_BYTES, cache_bytes: 0, ..LogOptions::default() }
}

fn open(disk: &SimDisk) -> Result<DiskLog<Blob>, StorageError> {
    DiskLog::open_simulated(disk.clone(), options())
}

/// The entries of the log in `image`, or `None` if it is corrupt.
fn recovered(image: &Image) -> Option<Vec<(LogId, Blob)>> {
    let disk = SimDisk::with(image);
    let options = LogOptions { cache_bytes: usize::MAX, ..options() };
    match recover::recover::<Blob>(&disk, &options, Default::default()) {
        Ok(found) => {
            let mut entries = Vec::new();
            found.tail.copy(0..u64::MAX, usize::MAX, &mut entries);
            // The repaired log needs no further repair.
            let again = recover::recover::<Blob>(
                &SimDisk::with(&disk.crash(|_, _| false)),
                &options,
                Default::default(),
            );
            let again = again.unwrap_or_else(|error| panic!("opened once, then: {error}"));
            assert_eq!(again.tail.state, found.tail.state);
            assert_eq!((again.next_batch, again.next_sector), (found.next_batch, found.next_sector));
            Some(entries)
        }
        Err(StorageError::Corrupt { .. }) => None,
        Err(other) => panic!("{other:?}"),
    }
}

fn entries(term: u64, indexes: std::ops::RangeInclusive<u64>) -> Vec<(LogId, Blob)> {
    indexes.map(|index| entry(term, index)).collect()
}

fn vote(term: u64) -> Vote {
    Vote { term, node_id: 1, committed: false }
}
