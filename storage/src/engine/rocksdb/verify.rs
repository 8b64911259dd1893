//! Reads a whole database. RocksDB verifies the checksum of each block. The counts of keys show a table that is missing as a whole.

use rocksdb::{ReadOptions, DB};

use super::survey;
use crate::engine::key_layout;
use crate::error::StorageError;
use crate::state::size::Size;
use crate::types::{Throttle, SCRUB_CHUNK_BYTES};

pub(super) fn verify(db: &DB, throttle: Throttle<'_>) -> Result<bool, StorageError> {
    let ranges = survey::load(db)?.unwrap_or_default();
    // The first size is that of the keys before all stored ranges.
    let (mut sizes, mut passed) = (vec![Size::default(); ranges.len() + 1], 0);
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_verify_checksums(true);
    options.set_readahead_size(SCRUB_CHUNK_BYTES);
    let mut items = db.raw_iterator_opt(options);
    items.seek_to_first();
    let mut read = 0;
    while let Some((key, stored)) = items.item() {
        if let Some((&key_layout::DATA, key)) = key.split_first() {
            let (header, value) = key_layout::split_record(stored)?;
            passed += ranges[passed..].iter().take_while(|(start, _)| start <= key).count();
            sizes[passed] += Size::of(key, header.exists().then(|| value.len()));
        }
        read += key.len() + stored.len();
        if read >= SCRUB_CHUNK_BYTES && !throttle(std::mem::take(&mut read) as u64) {
            return Ok(false);
        }
        items.next();
    }
    items.status()?;
    for ((_, summary), found) in ranges.iter().zip(&sizes[1..]) {
        summary.check(*found)?;
    }
    Ok(throttle(read as u64))
}
