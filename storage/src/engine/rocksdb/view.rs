//! The database as of one moment.

use rocksdb::{ReadOptions, Snapshot, DB};
use vaultdb_kv::{KeyBounds, Revision, Value};

use super::{metadata, scan};
use crate::engine::interface::VisitRecord;
use crate::engine::key_layout;
use crate::error::{ReadFailure, StorageError};
use crate::state::record::Position;
use crate::types::LogId;

pub(crate) struct RocksView<'e> {
    db: &'e DB,
    snapshot: Snapshot<'e>,
    pub(crate) log_id: Option<LogId>,
    pub(crate) revision: Revision,
}

impl<'e> RocksView<'e> {
    pub(super) fn new(db: &'e DB) -> Result<Self, StorageError> {
        let snapshot = db.snapshot();
        // Stored in the same batch as the data, so this is exactly what the snapshot holds.
        let (log_id, revision) = match snapshot.get_pinned(key_layout::APPLIED)? {
            Some(stored) => metadata::decode_applied(&stored)?,
            None => (None, 0),
        };
        Ok(Self { db, snapshot, log_id, revision })
    }

    pub(crate) fn value(&self, position: Position) -> Result<Option<Value>, ReadFailure> {
        Ok(self
            .snapshot
            .get_pinned(key_layout::value_key(position))?
            .map(|value| Value::copy_from_slice(&value)))
    }

    /// Returns `false` if `visit` has ended the scan. No iterator is kept between two calls: it would pin memtables and files.
    pub(crate) fn scan_records(
        &self,
        bounds: &KeyBounds,
        reverse: bool,
        visit: VisitRecord<'_>,
    ) -> Result<bool, ReadFailure> {
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        scan::records(self.db, options, bounds, reverse, visit)
    }
}
