//! Finds the keys that differ between two revisions: in their values, or in whether they have a lease.
//!
//! A scan of the keys soon fills a page if many have changed, and the events between the revisions tell all if they are few. The two
//! take turns, and each goes on where it stopped. So a page costs about what the shorter one does, and all pages about one scan.

use std::collections::BTreeMap;

use vaultdb_kv::limits::LIST_BYTES_MAX;
use vaultdb_kv::{Difference, Key, KeyBounds, KeySet, Revision, Versioned};

use super::reader::{EventLookup, Reader};
use crate::engine::key_layout::copy_key;
use crate::error::ReadFailure;
use crate::state::record::{Position, Record};

/// Events or keys of the first turn. Each later one is twice as long.
const FIRST_TURN_STEPS: u64 = 256;
/// Memory for the changed keys. With more of them, only the scan goes on.
const CHANGED_BYTES_MAX: usize = 2 << 20;
const CHANGED_OVERHEAD_BYTES: usize = 100;

/// One page of the keys that differ, in ascending order, and whether there are more.
pub(crate) fn diff(
    reader: &Reader,
    keys: &KeySet,
    [from, to]: [Revision; 2],
    items_max: usize,
) -> Result<(Vec<Difference>, bool), ReadFailure> {
    let (low, high) = (from.min(to), from.max(to));
    let page = DiffPage { differences: Vec::new(), bytes: 0, more: false, items_max, is_backward: from > to };
    let mut search = Search {
        reader,
        lookup: reader.lookup()?,
        low,
        high,
        page,
        changed: BTreeMap::new(),
        changed_bytes: 0,
        next_event: Position::first_of(low + 1),
    };
    let (mut unscanned, mut steps) = (Some(keys.clone()), FIRST_TURN_STEPS);
    while let Some(keys) = unscanned.take() {
        match &keys {
            KeySet::Range(bounds) if search.read_events(bounds, steps)? => search.offer_changed(bounds)?,
            KeySet::Range(_) | KeySet::One(_) => unscanned = search.scan_keys(&keys, steps)?,
        }
        steps *= 2;
    }
    reader.check_intact(low).map(|()| (search.page.differences, search.page.more))
}

struct Search<'r> {
    reader: &'r Reader,
    lookup: EventLookup<'r>,
    low: Revision,
    high: Revision,
    page: DiffPage,
    /// The first and the last change of each key, after `low` and before `next_event`.
    changed: BTreeMap<Key, [Position; 2]>,
    changed_bytes: usize,
    next_event: Position,
}

impl Search<'_> {
    /// Reads up to `steps` more events. Returns whether all up to `high` are read.
    fn read_events(&mut self, bounds: &KeyBounds, mut steps: u64) -> Result<bool, ReadFailure> {
        let reader = self.reader;
        reader.check_may_wait()?;
        // Nearly every revision has an event, so this turn would not reach the end.
        if self.high.saturating_sub(self.next_event.revision) > steps {
            return Ok(false);
        }
        let mut is_complete = true;
        reader.engine()?.scan_events(self.next_event, true, &mut |event| {
            reader.advance()?;
            let position = event.position();
            self.next_event = position;
            if position.revision > self.high || steps == 0 || self.changed_bytes > CHANGED_BYTES_MAX {
                is_complete = position.revision > self.high;
                return Ok(false);
            }
            steps -= 1;
            if bounds.contains(event.key.as_bytes()) {
                self.changed.entry(event.key.clone()).or_insert_with(|| {
                    self.changed_bytes += event.key.as_bytes().len() + CHANGED_OVERHEAD_BYTES;
                    [position; 2]
                })[1] = position;
            }
            Ok(true)
        })?;
        Ok(is_complete)
    }

    /// Completes the page from the events.
    fn offer_changed(&mut self, unscanned: &KeyBounds) -> Result<(), ReadFailure> {
        for (key, &[first, last]) in self.changed.iter().filter(|(key, _)| unscanned.contains(key.as_bytes()))
        {
            let (first, last) = (self.lookup.event(first)?, self.lookup.event(last)?);
            let (old, new) = (self.lookup.load_previous(&first)?, self.reader.load(last.record)?);
            if !self.page.offer(key.as_bytes(), old, new)? {
                break;
            }
        }
        Ok(())
    }

    /// Offers up to `steps` keys to the page. Returns the rest, unless the page is complete.
    fn scan_keys(&mut self, keys: &KeySet, mut steps: u64) -> Result<Option<KeySet>, ReadFailure> {
        let (reader, low, high, mut rest) = (self.reader, self.low, self.high, None);
        reader.scan_latest(keys, false, low..=high, &mut |key, header, value| {
            if let (0, KeySet::Range(KeyBounds { upper, .. })) = (steps, keys) {
                rest = Some(KeySet::Range(KeyBounds { lower: key.to_vec(), upper: upper.clone() }));
                return Ok(false);
            }
            steps -= 1;
            if header.position.revision <= low {
                return Ok(true);
            }
            let mut at = |revision: Revision| match header.position.revision <= revision {
                true => Ok(Some(Record { header, value: value.copied() })),
                false => self.lookup.record_at(header.position, revision),
            };
            let (old, new) = (at(low)?, at(high)?);
            let load = |record: Option<Record>| record.map_or(Ok(None), |record| reader.load(record));
            Ok(old == new || self.page.offer(key, load(old)?, load(new)?)?)
        })?;
        Ok(rest)
    }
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
        let has_lease =
            [&before, &after].map(|found| found.as_ref().is_some_and(|found| found.lease.is_some()));
        if values[0] != values[1] || has_lease[0] != has_lease[1] {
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
