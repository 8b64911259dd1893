//! Reads ranges of entries.

use rocksdb::{ReadOptions, ReadTier, DB};
use vaultdb_kv::{Key, KeyBounds};

use crate::engine::interface::VisitRecord;
use crate::engine::key_layout;
use crate::error::ReadFailure;
use crate::state::record::Stub;

/// A lookup costs more than passing this many records.
const PASSED_PER_KEY_MAX: usize = 4;
/// Removed and replaced entries in a row, at which a scan for some keys gives up.
const SKIPS_MAX: u64 = 64;

pub(super) fn read_options(may_wait: bool) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_read_tier(if may_wait { ReadTier::All } else { ReadTier::BlockCache });
    options
}

/// A long scan must not evict the blocks that point reads use.
pub(crate) fn long(may_wait: bool) -> ReadOptions {
    let mut options = read_options(may_wait);
    options.fill_cache(false);
    options
}

/// The blocks of a short scan stay in the cache, like those of single keys.
pub(crate) fn short(may_wait: bool) -> ReadOptions {
    let mut options = read_options(may_wait);
    if !may_wait {
        options.set_max_skippable_internal_keys(SKIPS_MAX);
    }
    options
}

/// Returns `false` if `visit` has ended the scan.
pub(crate) fn records(
    db: &DB,
    options: ReadOptions,
    bounds: &KeyBounds,
    reverse: bool,
    visit: VisitRecord<'_>,
) -> Result<bool, ReadFailure> {
    scan(db, options, key_layout::data_bounds(bounds), reverse, |key, stored| {
        let (header, value) = key_layout::split_record(stored)?;
        visit(key_layout::user_key(key)?, header, value)
    })
}

/// See [`Engine::neighbours`](crate::engine::interface::Engine::neighbours).
pub(crate) fn neighbours(db: &DB, keys: &[&Key], may_wait: bool) -> Result<Vec<Option<Stub>>, ReadFailure> {
    let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return Ok(Vec::new()) };
    let bounds =
        KeyBounds { lower: first.as_bytes().to_vec(), upper: Some([last.as_bytes(), &[0]].concat()) };
    let (mut found, mut passed, mut options) = (Vec::with_capacity(keys.len()), 0, long(may_wait));
    options.set_max_skippable_internal_keys(SKIPS_MAX);
    let scanned = records(db, options, &bounds, false, &mut |key, header, value| {
        while let Some(wanted) = keys.get(found.len()).filter(|wanted| wanted.as_bytes() <= key) {
            found.push((wanted.as_bytes() == key).then(|| Stub::new(header, value)));
        }
        passed += 1;
        Ok(found.len() < keys.len() && passed <= found.len() * PASSED_PER_KEY_MAX)
    });
    match scanned {
        Ok(true) => found.resize(keys.len(), None),
        // A lookup of the next key tells whether the disk is needed.
        Ok(false) | Err(ReadFailure::NeedsDisk) => {}
        Err(failure) => return Err(failure),
    }
    Ok(found)
}

/// Visits the entries within the bounds until `visit` returns `false`, and returns what it returned last.
pub(super) fn scan(
    db: &DB,
    mut options: ReadOptions,
    (lower, upper): (Vec<u8>, Vec<u8>),
    reverse: bool,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, ReadFailure>,
) -> Result<bool, ReadFailure> {
    if lower >= upper {
        return Ok(true);
    }
    // RocksDB then skips everything outside, deleted entries included.
    options.set_iterate_lower_bound(lower);
    options.set_iterate_upper_bound(upper);
    let mut items = db.raw_iterator_opt(options);
    if reverse {
        items.seek_to_last();
    } else {
        items.seek_to_first();
    }
    while let Some((key, stored)) = items.item() {
        if !visit(key, stored)? {
            return Ok(false);
        }
        if reverse {
            items.prev();
        } else {
            items.next();
        }
    }
    // The iterator also ends at an error.
    items.status()?;
    Ok(true)
}
