//! Removes compacted events, their tombstones and the values that they replaced. Each node does this by itself,
//! beside the application of entries. The events of the compaction revision stay, but may lose the values that they replaced.
//!
//! Invariant: no readable event points to a removed one, wherever a crash interrupts this. The next cleanup starts over.

use std::mem::take;
use std::sync::atomic::Ordering;

use vaultdb_kv::{failpoint, Revision};

use super::reader::Reader;
use crate::engine::interface::CleanupStep;
use crate::error::ReadFailure;
use crate::state::record::{Content, Event, Position, Previous, Record};

/// The size of one write to the engine, which other writes wait for.
const STEP_BYTES_MAX: usize = 1 << 20;
const STEP_TOMBSTONES_MAX: usize = 256;
const STEP_VALUES_MAX: usize = 4_096;
/// The compaction revision keeps the values that it has replaced up to this size, because a watch may ask for them. That covers
/// any single value within etcd's default limit.
const REPLACED_BYTES_MAX: u64 = 2 << 20;

/// What a cleanup does with the blobs that the compaction revision has replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplacedValues {
    Keep,
    Remove,
}

/// Removes the history before revision `below`. `bytes` is the size of those events.
pub(crate) fn remove(
    reader: &Reader,
    below: Revision,
    bytes: u64,
    replaced: ReplacedValues,
) -> Result<(), ReadFailure> {
    assert!(below <= reader.span.oldest, "history would be removed before it is compacted");
    copy_targets(reader, below)?;
    // From here on, reads of earlier revisions fail. This must precede the first removal.
    reader.shared.intact_from.fetch_max(below, Ordering::SeqCst);
    remove_leftovers(reader, below)?;
    if replaced == ReplacedValues::Remove {
        remove_replaced(reader, below)?;
    }
    failpoint::reach("history-half-removed");
    Ok(reader.engine()?.clean(CleanupStep::RemoveEvents { below, bytes })?)
}

/// Returns how much removing the events from a revision on would free. It stops counting above `bytes_max`.
pub(crate) fn freed_bytes(reader: &Reader, from: Revision, bytes_max: u64) -> Result<u64, ReadFailure> {
    let mut bytes = 0;
    let mut lookup = reader.lookup()?;
    reader.engine()?.scan_events(Position::first_of(from), reader.may_wait, &mut |event| {
        // The replaced value is in an earlier event, which the same compaction removes.
        if matches!(event.previous, Previous::At(target) if target.revision < from) {
            bytes += lookup.previous(event)?.map_or(0, |replaced| replaced.value.inline_len() as u64);
        }
        bytes += event.inline_bytes() as u64 + replaced_value(event).map_or(0, |(_, bytes)| u64::from(bytes));
        Ok(bytes <= bytes_max)
    })?;
    Ok(bytes)
}

/// Returns whether a revision has replaced too much to keep it after a compaction at that revision.
pub(crate) fn has_replaced_much(reader: &Reader, revision: Revision) -> Result<bool, ReadFailure> {
    let mut bytes = 0;
    scan_replacing(reader, revision, |_, (_, value_bytes)| {
        bytes += u64::from(value_bytes);
        Ok(bytes <= REPLACED_BYTES_MAX)
    })?;
    Ok(bytes > REPLACED_BYTES_MAX)
}

/// Visits the events of a revision that have a [`replaced_value`] from an earlier one. No read at that revision needs these values.
fn scan_replacing(
    reader: &Reader,
    revision: Revision,
    mut visit: impl FnMut(&Event, (Position, u32)) -> Result<bool, ReadFailure>,
) -> Result<(), ReadFailure> {
    reader.engine()?.scan_events(Position::first_of(revision), true, &mut |event| {
        if event.position().revision > revision {
            return Ok(false);
        }
        match replaced_value(event) {
            Some(value @ (position, _)) if position.revision < revision => visit(event, value),
            _ => Ok(true),
        }
    })
}

/// Returns the position and the size of the blob that an event has replaced. That blob is removed with the event.
fn replaced_value(event: &Event) -> Option<(Position, u32)> {
    let Previous::Copy(replaced) = &event.previous else { return None };
    let Record { header, value: Content::Blob { bytes } } = **replaced else { return None };
    Some((header.position, bytes))
}

/// Replaces the pointers to events that are about to be removed with copies. Events after the compaction have no such pointers.
fn copy_targets(reader: &Reader, below: Revision) -> Result<(), ReadFailure> {
    let mut rewritten = Vec::new();
    let mut bytes = 0;
    let mut lookup = reader.lookup()?;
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

/// Removes the values that a revision has replaced. Its events then look as if their keys had not existed, so reads of earlier
/// revisions must fail by now.
fn remove_replaced(reader: &Reader, revision: Revision) -> Result<(), ReadFailure> {
    assert!(revision <= reader.shared.intact_from.load(Ordering::SeqCst), "earlier reads would miss keys");
    let mut events = Vec::new();
    let mut values = Vec::new();
    let mut bytes = 0;
    scan_replacing(reader, revision, |event, value| {
        events.push(Event { previous: Previous::None, ..event.clone() });
        values.push(value);
        bytes += event.inline_bytes();
        if bytes >= STEP_BYTES_MAX || values.len() >= STEP_VALUES_MAX {
            bytes = 0;
            let step = CleanupStep::RemoveReplaced { events: take(&mut events), values: take(&mut values) };
            reader.engine()?.clean(step)?;
            failpoint::reach("replaced-half-removed");
        }
        Ok(true)
    })?;
    Ok(reader.engine()?.clean(CleanupStep::RemoveReplaced { events, values })?)
}

/// Removes the tombstones of the events before `below`, and the values that those events replaced.
fn remove_leftovers(reader: &Reader, below: Revision) -> Result<(), ReadFailure> {
    let mut deleted = Vec::new();
    let mut values = Vec::new();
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
