//! Removes compacted events, their tombstones and the values that they replaced. Each node does this by itself,
//! beside the application of entries.
//!
//! Invariant: no readable event points to a removed one, wherever a crash interrupts this. The next cleanup starts over.

use std::mem::take;
use std::sync::atomic::Ordering;

use vaultdb_kv::{failpoint, Revision};

use super::reader::Reader;
use crate::engine::interface::CleanupStep;
use crate::error::ReadFailure;
use crate::state::record::{Content, Event, Position, Previous, Record};

/// Size of one write to the engine, which other writes wait for.
const STEP_BYTES_MAX: usize = 1 << 20;
const STEP_TOMBSTONES_MAX: usize = 256;
const STEP_VALUES_MAX: usize = 4_096;

/// `bytes` is the size of the events before `below`.
pub(crate) fn remove(reader: &Reader, below: Revision, bytes: u64) -> Result<(), ReadFailure> {
    assert!(below <= reader.span.oldest, "history would be removed before it is compacted");
    copy_targets(reader, below)?;
    reader.shared.intact_from.fetch_max(below, Ordering::SeqCst);
    remove_leftovers(reader, below)?;
    failpoint::reach("history-half-removed");
    Ok(reader.engine()?.clean(CleanupStep::RemoveEvents { below, bytes })?)
}

/// What removing the events from a revision on would free. Counting ends above `bytes_max`.
pub(crate) fn freed_bytes(reader: &Reader, from: Revision, bytes_max: u64) -> Result<u64, ReadFailure> {
    let mut bytes = 0;
    reader.engine()?.scan_events(Position::first_of(from), reader.may_wait, &mut |event| {
        bytes += event.inline_bytes() as u64 + replaced_value(event).map_or(0, |(_, bytes)| u64::from(bytes));
        Ok(bytes <= bytes_max)
    })?;
    Ok(bytes)
}

/// The position and size of a value that is stored apart, and removed with this event.
fn replaced_value(event: &Event) -> Option<(Position, u32)> {
    let Previous::Copy(replaced) = &event.previous else { return None };
    let Record { header, value: Content::Apart { bytes } } = **replaced else { return None };
    Some((header.position, bytes))
}

/// Replaces the pointers to events that are about to go. Events after the compaction have no such pointers.
fn copy_targets(reader: &Reader, below: Revision) -> Result<(), ReadFailure> {
    let (mut rewritten, mut bytes, mut lookup) = (Vec::new(), 0, reader.lookup()?);
    reader.engine()?.scan_events(Position::first_of(below), true, &mut |event| {
        if matches!(event.previous, Previous::At(target) if target.revision < below) {
            let previous =
                lookup.previous(event)?.map_or(Previous::None, |record| Previous::Copy(record.into()));
            let event = Event { previous, ..event.clone() };
            bytes += event.inline_bytes();
            rewritten.push(event);
        }
        if bytes >= STEP_BYTES_MAX {
            bytes = 0;
            reader.engine()?.clean(CleanupStep::Rewrite(take(&mut rewritten)))?;
        }
        Ok(event.position().revision <= reader.span.current)
    })?;
    Ok(reader.engine()?.clean(CleanupStep::Rewrite(rewritten))?)
}

/// Removes the tombstones of the events before `below`, and the values that those events replaced.
fn remove_leftovers(reader: &Reader, below: Revision) -> Result<(), ReadFailure> {
    let (mut deleted, mut values) = (Vec::new(), Vec::new());
    reader.engine()?.scan_events(Position::first_of(0), true, &mut |event| {
        if event.position().revision >= below {
            return Ok(false);
        }
        if !event.record.header.exists() {
            deleted.push((event.key.clone(), event.position()));
        }
        if deleted.len() >= STEP_TOMBSTONES_MAX {
            reader.engine()?.clean(CleanupStep::RemoveTombstones(take(&mut deleted)))?;
        }
        values.extend(replaced_value(event));
        if values.len() >= STEP_VALUES_MAX {
            reader.engine()?.clean(CleanupStep::RemoveValues(take(&mut values)))?;
        }
        Ok(true)
    })?;
    reader.engine()?.clean(CleanupStep::RemoveValues(values))?;
    Ok(reader.engine()?.clean(CleanupStep::RemoveTombstones(deleted))?)
}
