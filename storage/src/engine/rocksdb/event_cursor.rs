//! Looks up events by their positions. A read of an earlier state needs two or more for each key, so a lookup opens no iterator,
//! seeks only if the block is not among the last ones, and decodes only the event that it returns.
//!
//! Invariant: it finds every event that was stored before the lookup. After a miss, it returns nothing older than that miss.

use rocksdb::{DBRawIterator, DB};

use super::scan::read_options;
use crate::engine::key_layout;
use crate::error::{ReadFailure, StorageError};
use crate::state::record::{Event, Position};

/// Each change that a key is followed back takes one.
const KEPT_BLOCKS_MAX: usize = 8;
/// A larger block has only one event.
const KEPT_BLOCK_BYTES_MAX: usize = 16 << 10;
const BLOCK: &str = "a block of events";

/// Keeps RocksDB's memtables and files from being removed, like any iterator.
pub(crate) struct EventCursor<'d> {
    db: &'d DB,
    may_wait: bool,
    /// Opened by the first lookup.
    items: Option<DBRawIterator<'d>>,
    /// The one that was used last is at the end.
    blocks: Vec<Block>,
}

impl<'d> EventCursor<'d> {
    pub(crate) fn new(db: &'d DB, may_wait: bool) -> Self {
        Self { db, may_wait, items: None, blocks: Vec::new() }
    }

    pub(crate) fn find(&mut self, position: Position) -> Result<Option<Event>, ReadFailure> {
        if self.items.is_some() {
            if let Some(event) = self.find_in_iterator(position)? {
                return Ok(Some(event));
            }
            // An iterator does not see what was written after it was opened.
            *self = Self::new(self.db, self.may_wait);
        }
        self.find_in_iterator(position)
    }

    fn find_in_iterator(&mut self, position: Position) -> Result<Option<Event>, ReadFailure> {
        let key = key_layout::event_key(position);
        let kept = self.blocks.iter().rposition(|block| block.first <= position && key[..] <= block.key[..]);
        let block = match kept {
            Some(index) => Some(self.blocks.remove(index)),
            None => self.seek(&key)?,
        };
        let Some(mut block) = block else { return Ok(None) };
        let event = block.find(position)?;
        if block.events.len() <= KEPT_BLOCK_BYTES_MAX {
            if self.blocks.len() == KEPT_BLOCKS_MAX {
                self.blocks.remove(0);
            }
            self.blocks.push(block);
        }
        Ok(event)
    }

    fn seek(&mut self, key: &[u8]) -> Result<Option<Block>, ReadFailure> {
        let items = self.items.get_or_insert_with(|| {
            let (lower, upper) = key_layout::event_bounds(Position::first_of(0));
            let mut options = read_options(self.may_wait);
            options.set_iterate_range(lower..upper);
            self.db.raw_iterator_opt(options)
        });
        items.seek(key);
        items.status()?;
        Ok(items.item().map(|(key, stored)| Block::new(key, stored)).transpose()?)
    }
}

struct Block {
    key: Vec<u8>,
    first: Position,
    /// Encoded, one after the other.
    events: Vec<u8>,
    /// The position and the offset of the event that was found last. The next one is often wanted next.
    found: (Position, usize),
}

impl Block {
    fn new(key: &[u8], stored: &[u8]) -> Result<Self, StorageError> {
        let (_count, events) = key_layout::decode_first::<usize>(BLOCK, stored)?;
        let (first, _) = Event::skim(events).map_err(unreadable)?;
        Ok(Self { key: key.to_vec(), first, events: events.to_vec(), found: (first, 0) })
    }

    fn find(&mut self, wanted: Position) -> Result<Option<Event>, StorageError> {
        let mut rest = &self.events[if self.found.0 <= wanted { self.found.1 } else { 0 }..];
        while !rest.is_empty() {
            let (position, later) = Event::skim(rest).map_err(unreadable)?;
            if position == wanted {
                self.found = (position, self.events.len() - rest.len());
                return postcard::from_bytes(rest).map(Some).map_err(unreadable);
            }
            rest = later;
        }
        Ok(None)
    }
}

fn unreadable(error: impl std::fmt::Display) -> StorageError {
    StorageError::unknown_format(BLOCK, error)
}
