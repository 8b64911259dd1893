//! Finds the [`Head`] of a range at a point: it moves a known one, or loads a new one.

use std::sync::Arc;

use vaultdb_kv::limits::KEY_BYTES_MAX;
use vaultdb_kv::transaction::ReadPoint;
use vaultdb_kv::{KeyBounds, KeySet};

use super::heads::{Head, Step};
use super::reader::Reader;
use crate::error::ReadFailure;
use crate::state::record::{Event, Position};

/// A head is moved across at most this many events, of any keys. More would cost as much as a scan.
const EVENTS_MAX: u64 = 512;

/// Returns `None` if the range has to be scanned. `count` counts its keys at the point.
pub(super) fn find(
    reader: &Reader,
    bounds: &KeyBounds,
    point: ReadPoint,
    count: impl FnOnce() -> Result<u64, ReadFailure>,
) -> Result<Option<Arc<Head>>, ReadFailure> {
    let has_small_bounds = bounds.lower.len().max(bounds.upper.as_ref().map_or(0, Vec::len)) <= KEY_BYTES_MAX;
    if !has_small_bounds || !is_recent(reader, point) {
        return Ok(None);
    }
    let mut heads = reader.shared.heads.0.lock();
    if let Some(Some(head)) = heads.get_mut(bounds) {
        if move_head(reader, bounds, head, point).is_some() && !head.is_used_up() {
            return Ok(Some(head.clone()));
        }
        heads.pop(bounds);
    }
    if !reader.may_wait {
        return Ok(None);
    }
    let is_first_scan = !heads.contains(bounds);
    heads.put(bounds.clone(), None);
    drop(heads);
    if is_first_scan {
        return Ok(None);
    }
    let head = Arc::new(load(reader, bounds, point, count)?);
    reader.shared.heads.0.lock().put(bounds.clone(), Some(head.clone()));
    Ok(Some(head))
}

/// Whether few events, and nothing else, lead from the point to the current state. The copy of a standby changes keys without events.
fn is_recent(reader: &Reader, point: ReadPoint) -> bool {
    reader.span.current.abs_diff(point.revision) <= EVENTS_MAX
        && reader.check_events_intact(point.revision).is_ok()
}

fn load(
    reader: &Reader,
    bounds: &KeyBounds,
    point: ReadPoint,
    count: impl FnOnce() -> Result<u64, ReadFailure>,
) -> Result<Head, ReadFailure> {
    let mut head = Head::empty(point);
    let mut has_all_keys = true;
    reader.scan_records(&KeySet::Range(bounds.clone()), point, false, &mut |key, header, value| {
        has_all_keys = head.insert(key, header, value)?;
        Ok(has_all_keys)
    })?;
    head.count = if has_all_keys { head.records().len() as u64 } else { count()? };
    Ok(head)
}

/// Returns `None` after any failure. The scan that follows reports it, if it concerns the read.
fn move_head(reader: &Reader, bounds: &KeyBounds, head: &mut Arc<Head>, to: ReadPoint) -> Option<()> {
    if head.point == to {
        return Some(());
    }
    if !is_recent(reader, head.point) {
        return None;
    }
    // Other readers wait for the lock meanwhile, so this one must not wait for the disk.
    let reader = Reader { may_wait: false, ..reader.clone() };
    let steps = steps_between(&reader, bounds, head.point, to).ok()?;
    let head = Arc::make_mut(head);
    head.point = to;
    steps.into_iter().try_for_each(|step| head.take_step(step))
}

fn steps_between(
    reader: &Reader,
    bounds: &KeyBounds,
    from: ReadPoint,
    to: ReadPoint,
) -> Result<Vec<Step>, ReadFailure> {
    let start = Position::after(from);
    let end = Position::after(to);
    let mut steps = Vec::new();
    if start <= end {
        for Event { key, record, .. } in events_between(reader, bounds, start, end)? {
            let has_existed = record.header.version != 1;
            steps.push(Step { key, has_existed, record: record.header.exists().then_some(record) });
        }
    } else {
        let mut lookup = reader.lookup()?;
        for event in events_between(reader, bounds, end, start)?.into_iter().rev() {
            let record = lookup.previous(&event)?.filter(|previous| previous.header.exists());
            steps.push(Step { has_existed: event.record.header.exists(), key: event.key, record });
        }
    }
    reader.check_events_intact(from.revision.min(to.revision))?;
    Ok(steps)
}

fn events_between(
    reader: &Reader,
    bounds: &KeyBounds,
    start: Position,
    end: Position,
) -> Result<Vec<Event>, ReadFailure> {
    let mut events = Vec::new();
    let mut left = EVENTS_MAX;
    reader.engine()?.scan_events(start, reader.may_wait, &mut |event| {
        if event.position() >= end {
            return Ok(false);
        }
        left = left.checked_sub(1).ok_or(ReadFailure::NeedsDisk)?;
        if bounds.contains(event.key.as_bytes()) {
            events.push(event.clone());
        }
        Ok(true)
    })?;
    Ok(events)
}
