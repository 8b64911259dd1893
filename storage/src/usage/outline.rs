//! The keys within some bounds as ranges of known size, of which a reader scans those that it needs.

use vaultdb_kv::{KeyBounds, Revision};

use crate::engine::memory::MemoryEngine;
use crate::engine::rocksdb::view::RocksView;
use crate::engine::summaries::{SummedRange, RECORD_COST_BYTES};
use crate::engine::EngineHandle;
use crate::error::{ReadFailure, StorageError};
use crate::state::size::Size;

/// Passing a record in memory takes about as long as reading this many bytes from RocksDB.
const MEMORY_COST_BYTES: u64 = 48;

pub(crate) struct Outline<'e> {
    /// In order, and without gaps.
    pub(crate) ranges: Vec<SummedRange>,
    /// Of the sizes and of all scans. In memory, a scan may also see later writes.
    pub(crate) revision: Revision,
    source: Source<'e>,
}

enum Source<'e> {
    Disk(RocksView<'e>),
    Memory(&'e MemoryEngine),
}

impl<'e> Outline<'e> {
    /// May wait for the disk.
    pub(crate) fn new(engine: &'e EngineHandle, bounds: &KeyBounds) -> Result<Self, ReadFailure> {
        Ok(match engine {
            EngineHandle::Disk(engine) => {
                let (view, ranges) = engine.summed_view(|summaries| summaries.outline(bounds))?;
                Self { ranges, revision: view.revision, source: Source::Disk(view) }
            }
            EngineHandle::AwaitingSnapshot(_) => return Err(StorageError::AwaitingSnapshot.into()),
            EngineHandle::Memory(engine) => Self {
                ranges: vec![SummedRange { bounds: bounds.clone(), size: None, scan_bytes: 0 }],
                revision: engine.revision(),
                source: Source::Memory(engine),
            },
        })
    }

    /// Visits each record with its size and its cost in bytes, until `visit` returns `false`. Returns what it returned last.
    pub(crate) fn scan(
        &self,
        bounds: &KeyBounds,
        mut visit: impl FnMut(&[u8], Size, u64) -> Result<bool, ReadFailure>,
    ) -> Result<bool, ReadFailure> {
        match &self.source {
            Source::Disk(view) => view.scan_records(bounds, false, &mut |key, header, value, _| {
                let cost_bytes = RECORD_COST_BYTES + (key.len() + value.inline_len()) as u64;
                visit(key, Size::of(key, header.exists().then(|| value.len())), cost_bytes)
            }),
            Source::Memory(engine) => engine
                .scan_sizes(bounds, |key, size| visit(key, size, MEMORY_COST_BYTES + key.len() as u64 / 4)),
        }
    }
}
