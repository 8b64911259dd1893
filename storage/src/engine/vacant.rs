//! Stands in for an engine that was removed to make room for a snapshot. It serves nothing.

use std::ops::RangeInclusive;

use bytes::Bytes;
use vaultdb_kv::{Key, KeyBounds, Revision, Value};

use super::interface::{CleanupStep, Engine, EngineStats, VisitEvent, VisitRecord};
use crate::error::{ReadFailure, StorageError};
use crate::state::changes::{Changes, Metadata};
use crate::state::leases::{LeaseKeyRange, Leases};
use crate::state::record::{Event, Position, Record};
use crate::state::size::Size;

#[derive(Clone)]
pub(crate) struct VacantEngine {
    /// The last log index of that snapshot.
    pub(crate) awaited_index: u64,
}

fn vacant<T, E: From<StorageError>>() -> Result<T, E> {
    Err(StorageError::Vacant.into())
}

impl Engine for VacantEngine {
    fn record(&self, _: &[u8], _: bool) -> Result<Option<Record>, ReadFailure> {
        vacant()
    }

    fn event(&self, _: Position, _: bool) -> Result<Option<Event>, ReadFailure> {
        vacant()
    }

    fn value(&self, _: Position, _: bool) -> Result<Option<Value>, ReadFailure> {
        vacant()
    }

    fn lease_keys(&self, _: LeaseKeyRange<'_>, _: bool) -> Result<Vec<Key>, ReadFailure> {
        vacant()
    }

    fn staged(&self, _: &[u8]) -> Result<Option<Bytes>, StorageError> {
        vacant()
    }

    fn scan_records(
        &self,
        _: &KeyBounds,
        _: bool,
        _: RangeInclusive<Revision>,
        _: VisitRecord<'_>,
    ) -> Result<(), ReadFailure> {
        vacant()
    }

    fn measure(&self, _: &KeyBounds) -> Result<Option<(Size, Revision)>, ReadFailure> {
        vacant()
    }

    fn scan_events(&self, _: Position, _: bool, _: VisitEvent<'_>) -> Result<(), ReadFailure> {
        vacant()
    }

    fn write(&self, _: &Metadata, _: &Changes<'_>, _: bool) -> Result<bool, StorageError> {
        vacant()
    }

    fn clean(&self, _: CleanupStep) -> Result<(), StorageError> {
        vacant()
    }

    fn load_metadata(&self) -> Result<Metadata, StorageError> {
        vacant()
    }

    fn load_leases(&self) -> Result<Leases, StorageError> {
        vacant()
    }

    fn flush(&self) -> Result<(), StorageError> {
        vacant()
    }

    fn stats(&self) -> Result<EngineStats, StorageError> {
        Ok(EngineStats::default())
    }
}
