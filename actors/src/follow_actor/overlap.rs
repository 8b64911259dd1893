//! Compares the events of the source at the position with the local ones. A restored etcd keeps its cluster id, and may have passed
//! the position again: only its events tell that it has another history.

use std::collections::BTreeMap;

use bytes::Bytes;
use vaultdb_kv::{Key, Revision, Versioned};
use vaultdb_storage::{History, ReadFailure};

use super::failure::{quoted, Failure};
use super::standby::{Standby, ENTRY_BYTES_MAX, ENTRY_CHANGES_MAX};
use crate::source::interface::SourceEvent;

/// The first keys of the revision.
#[derive(Default)]
pub(super) struct Overlap {
    records: BTreeMap<Bytes, Option<Versioned>>,
    bytes: usize,
}

impl Overlap {
    pub fn add(&mut self, SourceEvent { key, after, .. }: SourceEvent) {
        let has_room = self.bytes < ENTRY_BYTES_MAX && self.records.len() < ENTRY_CHANGES_MAX;
        // In etcd a transaction can change a key twice.
        if has_room || self.records.contains_key(&key) {
            self.bytes += key.len() + after.as_ref().map_or(0, |record| record.value.len());
            self.records.insert(key, after);
        }
    }

    /// Called once all events of `position` were added.
    pub async fn check(self, standby: &Standby, position: Revision) -> Result<(), Failure> {
        let has_events = position > standby.replica.store().follow().copied_at;
        match standby.read(move |history| self.find_difference(history, position, has_events)).await? {
            None => Ok(()),
            Some(key) => Err(Failure::restored(&format!(
                "its revision {position} now changes the key {} in another way",
                quoted(&key)
            ))),
        }
    }

    fn find_difference(
        mut self,
        history: &History<'_>,
        position: Revision,
        has_events: bool,
    ) -> Result<Option<Bytes>, ReadFailure> {
        for (key, record) in &self.records {
            let local = Key::new(key.clone()).map_or(Ok(None), |key| history.key_at(&key, position))?;
            if local != *record {
                return Ok(Some(key.clone()));
            }
        }
        if !has_events || self.records.is_empty() {
            return Ok(None);
        }
        history.survey(position, |_, key, _| drop(self.records.remove(key)))?;
        Ok(self.records.into_keys().next())
    }
}
