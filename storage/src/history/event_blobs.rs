//! Reads the blobs of consecutive events together.
//!
//! The previous values of a watch are scattered over the disk. If they were read one after the other, the latency of the disk would limit
//! the rate of events.

use vaultdb_kv::{KeyEvent, Value, Versioned};

use super::reader::{Reader, Side};
use crate::error::ReadFailure;
use crate::state::record::{Content, Position, Record};

/// The blobs that some events still lack.
#[derive(Default)]
pub(super) struct EventBlobs {
    wanted: Vec<Wanted>,
    /// The size of all blobs that were ever deferred.
    pub(super) bytes: usize,
}

struct Wanted {
    /// The index of the event that gets the blob.
    event: usize,
    side: Side,
    position: Position,
}

impl EventBlobs {
    /// Like [`Reader::load`], but leaves a blob empty until [`EventBlobs::fill`]. A reader that must not wait gets it at once, so that it
    /// gives up at the first blob that needs the disk.
    pub(super) fn defer(
        &mut self,
        reader: &Reader,
        event: usize,
        side: Side,
        record: Record,
    ) -> Result<Option<Versioned>, ReadFailure> {
        let bytes = match record.value {
            Content::Blob { bytes } if reader.may_wait => bytes,
            _ => return reader.load(record),
        };
        self.bytes += bytes as usize;
        self.wanted.push(Wanted { event, side, position: record.header.position });
        Ok(Some(record.header.with_value(Value::new())))
    }

    /// Gives the events their blobs. The caller may have dropped the last events.
    pub(super) fn fill(mut self, reader: &Reader, events: &mut [KeyEvent]) -> Result<(), ReadFailure> {
        self.wanted.retain(|wanted| wanted.event < events.len());
        if self.wanted.is_empty() {
            return Ok(());
        }
        let positions = Vec::from_iter(self.wanted.iter().map(|wanted| wanted.position));
        let values = reader.engine()?.values(&positions)?;
        assert_eq!(values.len(), positions.len(), "the blobs would go to the wrong events");
        for (Wanted { event, side, .. }, value) in self.wanted.into_iter().zip(values) {
            let event = &mut events[event];
            let version = match side {
                Side::Before => &mut event.before,
                Side::After => &mut event.after,
            };
            match value {
                Some(value) => version.as_mut().expect("a deferred blob has its record").value = value,
                None if side == Side::Before && reader.may_lack_previous(event.revision) => *version = None,
                None => return Err(reader.compacted()),
            }
        }
        Ok(())
    }
}
