//! What tests/fuzz needs to write the files of a log itself, and to recover them without a thread.

use super::log_store::Payload;
use super::options::LogOptions;
pub use super::record::{put as put_record, LogState, Record};
use super::recover::{self, Known};
pub use super::rules::check_vote;
pub use super::sector::{frame, sectors_for, SECTOR_BYTES};
use super::sim_disk::SimDisk;
use crate::error::StorageError;
use crate::types::LogId;

/// The state of a log, and all its entries.
pub type Content<P> = (LogState, Vec<(LogId, P)>);

pub fn recover<P: Payload>(disk: &SimDisk, segment_bytes: usize) -> Result<Content<P>, StorageError> {
    let options = LogOptions { segment_bytes, cache_bytes: usize::MAX, ..LogOptions::default() };
    let tail = recover::recover::<P>(disk, &options, Known::default())?.tail;
    let mut entries = Vec::new();
    tail.copy(0..u64::MAX, usize::MAX, &mut entries);
    Ok((tail.state, entries))
}
