//! Finds the keys whose values differ between two revisions: from the events between them if those are few, or else from all keys.

use std::collections::BTreeMap;

use vaultdb_kv::limits::LIST_BYTES_MAX;
use vaultdb_kv::{Difference, Key, KeySet, Revision, Versioned};

use super::range::CHEAP_EVENTS;
use super::reader::Reader;
use crate::engine::key_layout::copy_key;
use crate::error::ReadFailure;
use crate::state::record::{Position, Record};

/// Memory for the changed keys. With more of them, a scan soon fills a page.
const CHANGED_BYTES_MAX: usize = 2 << 20;
const CHANGED_OVERHEAD_BYTES: usize = 100;

/// One page of the keys whose values differ, in ascending order, and whether there are more.
pub(crate) fn diff(
    reader: &Reader,
    keys: &KeySet,
    [from, to]: [Revision; 2],
    items_max: usize,
) -> Result<(Vec<Difference>, bool), ReadFailure> {
    let (low, high) = (from.min(to), from.max(to));
    let mut page =
        DiffPage { differences: Vec::new(), bytes: 0, more: false, items_max, is_backward: from > to };
    if let Some(changed) = changed_keys(reader, keys, low, high)? {
        for (key, [first, last]) in changed {
            let (old, new) =
                (reader.load_previous(&reader.event(first)?)?, reader.load(reader.event(last)?.record)?);
            if !page.offer(key.as_bytes(), old, new)? {
                break;
            }
        }
    } else {
        reader.scan_latest(keys, false, low..=high, &mut |key, header, value| {
            if header.position.revision <= low {
                return Ok(true);
            }
            let at = |revision: Revision| match header.position.revision <= revision {
                true => Ok(Some(Record { header, value: value.copied() })),
                false => reader.record_at(header.position, revision),
            };
            let (old, new) = (at(low)?, at(high)?);
            let load = |record: Option<Record>| record.map_or(Ok(None), |record| reader.load(record));
            Ok(old == new || page.offer(key, load(old)?, load(new)?)?)
        })?;
    }
    reader.check_intact(low).map(|()| (page.differences, page.more))
}

/// The first and the last change of each key after `low` and up to `high`. `None` if a scan of the keys would be shorter.
fn changed_keys(
    reader: &Reader,
    keys: &KeySet,
    low: Revision,
    high: Revision,
) -> Result<Option<BTreeMap<Key, [Position; 2]>>, ReadFailure> {
    let KeySet::Range(bounds) = keys else { return Ok(None) };
    reader.check_may_wait()?;
    let mut events_left = CHEAP_EVENTS + reader.engine.measure(bounds)?.map_or(0, |(size, _)| size.keys);
    if high - low > events_left {
        return Ok(None);
    }
    let (mut changed, mut bytes, mut is_complete) = (BTreeMap::new(), 0, true);
    reader.engine.scan_events(Position::first_of(low + 1), true, &mut |event| {
        reader.advance()?;
        let position = event.position();
        if position.revision > high {
            return Ok(false);
        }
        if bounds.contains(event.key.as_bytes()) {
            changed.entry(event.key.clone()).or_insert_with(|| {
                bytes += event.key.as_bytes().len() + CHANGED_OVERHEAD_BYTES;
                [position; 2]
            })[1] = position;
        }
        events_left -= 1;
        is_complete = events_left > 0 && bytes <= CHANGED_BYTES_MAX;
        Ok(is_complete)
    })?;
    Ok(is_complete.then_some(changed))
}

struct DiffPage {
    differences: Vec<Difference>,
    bytes: usize,
    more: bool,
    items_max: usize,
    /// From the later revision to the earlier one.
    is_backward: bool,
}

impl DiffPage {
    /// Takes the states of the next key at the earlier and the later revision. Returns `false` if the page is full.
    fn offer(
        &mut self,
        key: &[u8],
        old: Option<Versioned>,
        new: Option<Versioned>,
    ) -> Result<bool, ReadFailure> {
        let (before, after) = if self.is_backward { (new, old) } else { (old, new) };
        let values = [&before, &after].map(|found| found.as_ref().map(|found| &found.value));
        if values[0] != values[1] {
            self.bytes += key.len() + values.into_iter().flatten().map(|value| value.len()).sum::<usize>();
            let is_full = self.differences.len() >= self.items_max || self.bytes > LIST_BYTES_MAX;
            self.more = is_full && !self.differences.is_empty();
            if !self.more {
                self.differences.push(Difference { key: copy_key(key)?, before, after });
            }
        }
        Ok(!self.more)
    }
}
