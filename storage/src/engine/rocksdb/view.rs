//! The database as of one moment.

use rocksdb::{DBPinnableSlice, Snapshot, DB};
use vaultdb_kv::{KeyBounds, Lease, LeaseId, Revision};

use super::{leases, parallel_reads, scan};
use crate::engine::interface::VisitAttributed;
use crate::engine::key_layout;
use crate::engine::summaries::Edge;
use crate::error::{ReadFailure, StorageError};
use crate::state::record::Position;
use crate::state::size::Size;
use crate::types::LogId;

/// A range has up to some thousand records, so little is lost if its keys outside of an edge turn out to be more than these.
const OUTSIDE_RECORDS_MAX: usize = 128;

pub(crate) struct RocksView<'e> {
    db: &'e DB,
    snapshot: Snapshot<'e>,
    pub(crate) log_id: Option<LogId>,
    pub(crate) revision: Revision,
}

impl<'e> RocksView<'e> {
    pub(crate) fn new(db: &'e DB) -> Result<Self, StorageError> {
        let snapshot = db.snapshot();
        // The applied id is stored in the same batch as the data, so it says exactly what the snapshot holds.
        let (log_id, revision) = match snapshot.get_pinned(key_layout::APPLIED)? {
            Some(stored) => key_layout::decode("the applied log id", &stored)?,
            None => (None, 0),
        };
        Ok(Self { db, snapshot, log_id, revision })
    }

    /// Reads blobs, in the order of their positions in the list. A missing blob is damage.
    pub(crate) fn values(&self, positions: &[Position]) -> Result<Vec<DBPinnableSlice<'_>>, ReadFailure> {
        let found =
            parallel_reads::read_blobs(positions, |key, options| self.snapshot.get_pinned_opt(key, options));
        let require = |(found, position): (Result<Option<_>, rocksdb::Error>, &Position)| {
            Ok(found?.ok_or_else(|| StorageError::missing_value(position.revision))?)
        };
        found.into_iter().zip(positions).map(require).collect()
    }

    /// See [`View::leases`](crate::View::leases).
    pub(crate) fn leases(
        &self,
        after: Option<LeaseId>,
        leases_max: usize,
    ) -> Result<Vec<Lease>, StorageError> {
        let mut options = scan::long(true);
        options.set_snapshot(&self.snapshot);
        leases::page(self.db, options, after, leases_max)
    }

    /// Measures the keys at the edge of a range. The summaries of the edge must be those of this view. A folder often fills its last range,
    /// so the few other keys are counted instead of its own.
    pub(crate) fn measure(&self, edge: &Edge) -> Result<Size, ReadFailure> {
        if let Some(range_size) = edge.range_size {
            let outside = self.size_of(edge.outside(), OUTSIDE_RECORDS_MAX)?;
            if let Some(size) = outside.and_then(|outside| range_size.without(outside)) {
                return Ok(size);
            }
        }
        Ok(self.size_of([edge.part.clone()], usize::MAX)?.expect("there are fewer records"))
    }

    /// Returns the size of the keys in these ranges, or `None` if they have more than `records_max` records.
    fn size_of(
        &self,
        ranges: impl IntoIterator<Item = KeyBounds>,
        records_max: usize,
    ) -> Result<Option<Size>, ReadFailure> {
        let mut size = Size::default();
        let mut records = 0;
        for bounds in ranges {
            let is_complete = self.scan_records(&bounds, false, &mut |key, header, value, _| {
                size += Size::of(key, header.exists().then(|| value.len()));
                records += 1;
                Ok(records <= records_max)
            })?;
            if !is_complete {
                return Ok(None);
            }
        }
        Ok(Some(size))
    }

    /// Returns `false` if `visit` has ended the scan. No iterator is kept between two calls: it would pin memtables and files.
    pub(crate) fn scan_records(
        &self,
        bounds: &KeyBounds,
        reverse: bool,
        visit: VisitAttributed<'_>,
    ) -> Result<bool, ReadFailure> {
        let mut options = scan::long(true);
        options.set_snapshot(&self.snapshot);
        scan::scan(self.db, options, key_layout::data_bounds(bounds), reverse, |key, stored| {
            let (attribution, record) = key_layout::split_attribution(stored)?;
            let (header, value) = key_layout::split_record(record)?;
            visit(key_layout::user_key(key)?, header, value, attribution)
        })
    }
}
