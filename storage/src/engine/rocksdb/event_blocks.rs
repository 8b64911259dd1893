//! Stores consecutive events together in blocks, because RocksDB's work per entry exceeds that for the bytes of a small event.
//!
//! Invariant: a block's key is the position of its last event, so a seek to any position finds the block that has it.

use rocksdb::{ReadOptions, WriteBatch, DB};

use super::scan::{long, scan};
use crate::engine::interface::VisitEvent;
use crate::engine::key_layout;
use crate::error::ReadFailure;
use crate::state::record::{Event, Position};

/// A larger event has a block of its own. Looking up one event passes those before it in its block.
const BLOCK_BYTES_MAX: usize = 4 << 10;

pub(super) fn put<'e>(batch: &mut WriteBatch, events: impl IntoIterator<Item = &'e Event>) {
    for_each_block(events, |key, block| batch.put(key, block));
}

/// Calls `f` with the key and the content of each block.
pub(super) fn for_each_block<'e>(
    events: impl IntoIterator<Item = &'e Event>,
    mut f: impl FnMut(&[u8], &[u8]),
) {
    let mut events = events.into_iter().peekable();
    let (mut block, mut bytes, mut encoded) = (Vec::new(), 0, Vec::new());
    while let Some(event) = events.next() {
        block.push(event);
        bytes += event.inline_bytes();
        if events.peek().is_none_or(|next| bytes + next.inline_bytes() > BLOCK_BYTES_MAX) {
            key_layout::encode_into(&block, &mut encoded);
            f(&key_layout::event_key(event.position()), &encoded);
            block.clear();
            bytes = 0;
        }
    }
}

/// The block with the first event at or after a position; empty if there is none.
fn find(db: &DB, position: Position) -> Result<Vec<Event>, ReadFailure> {
    let mut block = Vec::new();
    scan(db, ReadOptions::default(), key_layout::event_bounds(position), false, |_, stored| {
        block = decode(stored)?;
        Ok(false)
    })?;
    Ok(block)
}

pub(crate) fn visit_from(
    db: &DB,
    from: Position,
    may_wait: bool,
    visit: VisitEvent<'_>,
) -> Result<(), ReadFailure> {
    scan(db, long(may_wait), key_layout::event_bounds(from), false, |_, stored| {
        for event in decode(stored)?.iter().filter(|event| event.position() >= from) {
            if !visit(event)? {
                return Ok(false);
            }
        }
        Ok(true)
    })
    .map(drop)
}

/// Replaces the stored events at the same positions. `events` are in order.
pub(super) fn rewrite(db: &DB, batch: &mut WriteBatch, events: &[Event]) -> Result<(), ReadFailure> {
    let latest = |old| {
        events
            .binary_search_by_key(&Event::position(&old), Event::position)
            .map_or(old, |new| events[new].clone())
    };
    let mut done = None;
    for position in events.iter().map(Event::position) {
        if Some(position) > done {
            let block: Vec<_> = find(db, position)?.into_iter().map(latest).collect();
            put(batch, &block);
            done = block.last().map(Event::position);
        }
    }
    Ok(())
}

pub(super) fn remove_before(db: &DB, batch: &mut WriteBatch, end: Position) -> Result<(), ReadFailure> {
    batch.delete_range(key_layout::event_key(Position::first_of(0)), key_layout::event_key(end));
    put(batch, find(db, end)?.iter().filter(|event| event.position() >= end));
    Ok(())
}

fn decode(stored: &[u8]) -> Result<Vec<Event>, ReadFailure> {
    Ok(key_layout::decode("a block of events", stored)?)
}
