//! Storage engines for the state machine: RocksDB, or a map in memory, behind one trait.

pub(crate) mod generations;
pub(crate) mod interface;
pub(crate) mod key_layout;
pub(crate) mod memory;
mod pending_writes;
mod recent_values;
pub(crate) mod rocksdb;
pub(crate) mod summaries;
pub(crate) mod write_behind;

use std::sync::Arc;

use self::interface::Engine;
use self::memory::MemoryEngine;
use self::write_behind::WriteBehindEngine;
use crate::error::StorageError;

#[derive(Clone)]
pub(crate) enum EngineHandle {
    Disk(Arc<WriteBehindEngine>),
    Memory(Arc<MemoryEngine>),
    /// The engine was removed to make room for a snapshot, which ends at this log index.
    AwaitingSnapshot(u64),
}

impl EngineHandle {
    pub(crate) fn get(&self) -> Result<&dyn Engine, StorageError> {
        match self {
            EngineHandle::Disk(engine) => Ok(engine.as_ref()),
            EngineHandle::Memory(engine) => Ok(engine.as_ref()),
            EngineHandle::AwaitingSnapshot(_) => Err(StorageError::AwaitingSnapshot),
        }
    }
}
