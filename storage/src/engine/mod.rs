//! Storage engines for the state machine: RocksDB, or a map in memory, behind one trait.

pub(crate) mod generations;
pub(crate) mod interface;
pub(crate) mod key_layout;
pub(crate) mod memory;
mod pending_writes;
mod recent_values;
pub(crate) mod rocksdb;
pub(crate) mod summaries;
pub(crate) mod vacant;
pub(crate) mod write_behind;

use std::sync::Arc;

use self::interface::Engine;
use self::memory::MemoryEngine;
use self::vacant::VacantEngine;
use self::write_behind::WriteBehindEngine;

#[derive(Clone)]
pub(crate) enum EngineHandle {
    Disk(Arc<WriteBehindEngine>),
    Memory(Arc<MemoryEngine>),
    Vacant(VacantEngine),
}

impl std::ops::Deref for EngineHandle {
    type Target = dyn Engine;

    fn deref(&self) -> &Self::Target {
        match self {
            EngineHandle::Disk(engine) => engine.as_ref(),
            EngineHandle::Memory(engine) => engine.as_ref(),
            EngineHandle::Vacant(engine) => engine,
        }
    }
}
