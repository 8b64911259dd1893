//! The keys at some point of a batch of entries: the stored ones, and above them what the batch has changed so far.

use vaultdb_kv::{Key, KeySet, Value};

use super::header_table::HeaderTable;
use crate::engine::interface::VisitRecord;
use crate::error::{ReadFailure, StorageError};
use crate::history::reader::Reader;
use crate::state::changes::{ChangedKeys, Values};
use crate::state::record::{Content, Header, Record, Stub};

pub(super) struct Draft<'s> {
    /// The state before the batch.
    pub(super) stored: &'s Reader,
    /// `None` for a reader beside the application of entries, whose state may be older than the table.
    headers: Option<&'s HeaderTable>,
    pub(super) data: ChangedKeys,
    pub(super) values: Values,
}

impl<'s> Draft<'s> {
    pub(super) fn new(stored: &'s Reader, headers: Option<&'s HeaderTable>) -> Self {
        Self { stored, headers, data: ChangedKeys::default(), values: Values::default() }
    }

    /// May be a tombstone.
    pub(super) fn stub(&self, key: &Key) -> Result<Option<Stub>, ReadFailure> {
        if let Some(changed) = self.data.get(key.as_bytes()) {
            return Ok(changed.map(Stub::from));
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
        match self.stored.engine.record(key.as_bytes(), self.stored.may_wait)? {
            Some(Record { header, .. }) if header.position.revision > self.stored.span.current => {
                self.stored.lookup().record_at(header.position, self.stored.span.current)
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
        self.stored.scan_records(keys, self.stored.span.current.into(), false, &mut |key, header, value| {
            if self.data.get(key).is_none() {
                visit(key, header, value)?;
            }
            Ok(true)
        })
    }
}
