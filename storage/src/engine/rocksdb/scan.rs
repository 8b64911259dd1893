//! Reads ranges of records and events.

use rocksdb::{ReadOptions, DB};
use vaultdb_kv::KeyBounds;

use crate::engine::interface::{VisitEvent, VisitRecord};
use crate::engine::key_layout;
use crate::error::ReadFailure;
use crate::state::record::Position;

pub(super) fn records(
    db: &DB,
    options: ReadOptions,
    bounds: &KeyBounds,
    reverse: bool,
    visit: VisitRecord<'_>,
) -> Result<(), ReadFailure> {
    scan(db, options, key_layout::data_bounds(bounds), reverse, |key, stored| {
        let (header, value) = key_layout::split_record(stored)?;
        visit(key_layout::user_key(key)?, header, value)
    })
}

pub(super) fn events(
    db: &DB,
    options: ReadOptions,
    from: Position,
    visit: VisitEvent<'_>,
) -> Result<(), ReadFailure> {
    scan(db, options, key_layout::event_bounds(from), false, |_, stored| {
        visit(&key_layout::decode("an event", stored)?)
    })
}

fn scan(
    db: &DB,
    mut options: ReadOptions,
    (lower, upper): (Vec<u8>, Vec<u8>),
    reverse: bool,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, ReadFailure>,
) -> Result<(), ReadFailure> {
    if lower >= upper {
        return Ok(());
    }
    // RocksDB then skips everything outside, deleted entries included.
    options.set_iterate_lower_bound(lower);
    options.set_iterate_upper_bound(upper);
    // A long scan must not evict the blocks that point reads use.
    options.fill_cache(false);
    let mut items = db.raw_iterator_opt(options);
    if reverse {
        items.seek_to_last();
    } else {
        items.seek_to_first();
    }
    while let Some((key, stored)) = items.item() {
        if !visit(key, stored)? {
            return Ok(());
        }
        if reverse {
            items.prev();
        } else {
            items.next();
        }
    }
    // The iterator also ends at an error.
    Ok(items.status()?)
}
