//! The keys at some point of a batch of entries: the stored ones, and above them what the batch has changed so far.

use vaultdb_kv::transaction::Compare;
use vaultdb_kv::{Key, KeyBounds, KeySet, Value};

use super::header_table::HeaderTable;
use super::range_table::RangeTable;
use crate::engine::interface::VisitRecord;
use crate::error::{ReadFailure, StorageError};
use crate::history::reader::Reader;
use crate::state::changes::{ChangedKeys, Values};
use crate::state::record::{Content, Header, Record, Stub};

/// A scan for fewer keys would not make up for its start.
const SCANNED_KEYS_MIN: usize = 16;

pub(super) struct WriteOverlay<'s> {
    /// The state before the batch.
    pub(super) stored: &'s Reader,
    /// `None` for a reader beside the application of entries, whose state may be older than the table.
    headers: Option<&'s HeaderTable>,
    /// The stored state of keys that the current transaction compares, in their order.
    compared: Vec<(Key, Option<Stub>)>,
    pub(super) data: ChangedKeys,
    pub(super) values: Values,
}

impl<'s> WriteOverlay<'s> {
    pub(super) fn new(stored: &'s Reader, headers: Option<&'s HeaderTable>) -> Self {
        Self {
            stored,
            headers,
            compared: Vec::new(),
            data: ChangedKeys::default(),
            values: Values::default(),
        }
    }

    /// Reads the compared keys that are not in memory, since a transaction usually writes them as well. Neighbours take one scan.
    /// Only while entries are applied, when the engine has nothing newer than the stored state.
    pub(super) fn read_ahead(&mut self, comparisons: &[Compare]) -> Result<(), ReadFailure> {
        let is_unknown = |key: &[u8]| {
            self.headers.is_some_and(|headers| headers.get(key).is_none()) && self.data.get(key).is_none()
        };
        let single = comparisons.iter().filter_map(|compare| match &compare.keys {
            KeySet::One(key) if is_unknown(key.as_bytes()) => Some(key),
            KeySet::One(_) | KeySet::Range(_) => None,
        });
        let mut keys: Vec<&Key> = single.collect();
        keys.sort_unstable();
        let mut stubs = match keys.len() {
            SCANNED_KEYS_MIN.. => self.stored.engine()?.neighbours(&keys, self.stored.may_wait)?,
            _ => Vec::new(),
        };
        for key in &keys[stubs.len()..] {
            stubs.push(self.record(key)?.as_ref().map(Stub::from));
        }
        self.compared = keys.into_iter().cloned().zip(stubs).collect();
        Ok(())
    }

    /// May be a tombstone.
    pub(super) fn stub(&self, key: &Key) -> Result<Option<Stub>, ReadFailure> {
        if let Some(changed) = self.data.get(key.as_bytes()) {
            return Ok(changed.map(Stub::from));
        }
        if let Ok(index) = self.compared.binary_search_by(|(compared, _)| compared.cmp(key)) {
            return Ok(self.compared[index].1);
        }
        match self.headers.and_then(|headers| headers.get(key.as_bytes())) {
            None => Ok(self.record(key)?.as_ref().map(Stub::from)),
            known => Ok(known),
        }
    }

    /// May be a tombstone.
    pub(super) fn record(&self, key: &Key) -> Result<Option<Record>, ReadFailure> {
        if let Some(changed) = self.data.get(key.as_bytes()) {
            return Ok(changed.cloned());
        }
        match self.stored.engine()?.record(key.as_bytes(), self.stored.may_wait)? {
            Some(Record { header, .. }) if header.position.revision > self.stored.span.current => {
                self.stored.lookup()?.record_at(header.position, self.stored.span.current)
            }
            found => Ok(found),
        }
    }

    pub(super) fn value(&self, header: Header, content: Content<&[u8]>) -> Result<Value, ReadFailure> {
        match self.values.get(header.position).cloned().map_or_else(|| self.stored.value(header, content), Ok)
        {
            // No cleanup can overtake the application of entries, and a refusal would be the result of one.
            Err(ReadFailure::Refused(_)) if self.headers.is_some() => {
                Err(StorageError::missing_value(header.position.revision).into())
            }
            read => read,
        }
    }

    /// The digests of the stored ranges, unless the batch has changed a key of this one.
    pub(super) fn range_table(&self, bounds: &KeyBounds) -> Option<&'s RangeTable> {
        if self.data.0.keys().any(|key| bounds.contains(key.as_bytes())) {
            return None;
        }
        self.headers.map(|headers| &headers.ranges)
    }

    /// Visits the keys of a set that exist, in no particular order. What `visit` returns is ignored.
    pub(super) fn for_each(&self, keys: &KeySet, visit: VisitRecord<'_>) -> Result<(), ReadFailure> {
        let mut offer =
            |key: &Key, record: Option<&Record>| match record.filter(|record| record.header.exists()) {
                Some(Record { header, value }) => visit(key.as_bytes(), *header, value.borrowed()).map(drop),
                None => Ok(()),
            };
        if let KeySet::One(key) = keys {
            return offer(key, self.record(key)?.as_ref());
        }
        let mut changed = self.data.0.iter().filter(|(key, _)| keys.contains(key.as_bytes()));
        changed.try_for_each(|(key, change)| offer(key, change.record.as_ref()))?;
        self.stored.scan_current(keys, &mut |key, header, value| {
            if self.data.get(key).is_none() {
                visit(key, header, value)?;
            }
            Ok(true)
        })
    }
}
