//! The database as of one moment.

use rocksdb::{ReadOptions, Snapshot, DB};
use vaultdb_kv::{KeyBounds, Revision};

use super::{metadata, scan};
use crate::engine::interface::VisitRecord;
use crate::engine::key_layout;
use crate::error::{ReadFailure, StorageError};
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

    /// No iterator is kept between two calls: it would pin memtables and files.
    pub(crate) fn scan_records(
        &self,
        bounds: &KeyBounds,
        reverse: bool,
        visit: VisitRecord<'_>,
    ) -> Result<(), ReadFailure> {
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        scan::records(self.db, options, bounds, reverse, visit)
    }
}
