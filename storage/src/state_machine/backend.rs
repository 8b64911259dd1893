//! Where the state and its snapshots are kept: in the data directory, or in memory.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::durable_fs;
use crate::engine::generations::{Generations, ENGINE_DIR};
use crate::engine::memory::MemoryEngine;
use crate::engine::rocksdb::{metadata, settings};
use crate::engine::write_behind::{WriteBehindEngine, STATISTICS_BYTES_MAX};
use crate::engine::EngineHandle;
use crate::error::StorageError;
use crate::options::StoreOptions;
use crate::snapshot::content::{Snapshot, Source};
use crate::snapshot::description::{SnapshotFile, SnapshotMeta};
use crate::snapshot::directory::{self, SnapshotDir, SNAPSHOTS_DIR};
use crate::snapshot::receiver::SnapshotReceiver;
use crate::snapshot::scrub;
use crate::state::changes::Metadata;

/// The only file of a snapshot of an in-memory node.
const MEMORY_FILE: &str = "memory-snapshot";

pub(super) enum Backend {
    Disk { generations: Generations, snapshots: SnapshotDir, options: Box<StoreOptions> },
    Memory { snapshot: Mutex<Option<Snapshot>> },
}

impl Backend {
    pub(super) fn open(
        data_dir: &Path,
        options: &StoreOptions,
    ) -> Result<(Self, EngineHandle, Metadata), StorageError> {
        durable_fs::create_dir(data_dir)?;
        let engine_options = Arc::new(settings::options(options));
        let (generations, engine) = Generations::open(data_dir.join(ENGINE_DIR), engine_options.clone())?;
        let metadata = metadata::load(&engine.db)?;
        StorageError::check_cluster_version(metadata.applied.version, options.versions)?;
        let snapshots =
            SnapshotDir::open(data_dir.join(SNAPSHOTS_DIR), engine_options, metadata.applied.log_id)?;
        let engine = WriteBehindEngine::new(engine, options)?;
        // A small store then has cheap counts from its first read on.
        engine.collect_statistics(STATISTICS_BYTES_MAX)?;
        let engine = EngineHandle::Disk(Arc::new(engine));
        Ok((Self::Disk { generations, snapshots, options: options.clone().into() }, engine, metadata))
    }

    pub(super) fn current_snapshot(&self) -> Option<Snapshot> {
        match self {
            Backend::Disk { snapshots, .. } => snapshots.current(),
            Backend::Memory { snapshot } => snapshot.lock().clone(),
        }
    }

    /// Builds a snapshot of the engine's state and makes it the current one.
    pub(super) fn build_snapshot(&self, engine: &EngineHandle) -> Result<Snapshot, StorageError> {
        match (self, engine) {
            (Backend::Disk { snapshots, .. }, EngineHandle::Disk(engine)) => snapshots.build(engine),
            (Backend::Memory { .. }, EngineHandle::Memory(engine)) => {
                let (applied, dump) = engine.dump();
                let bytes = dump.len() as u64;
                let crc32 = crc32fast::hash(&dump);
                let file = SnapshotFile { name: MEMORY_FILE.into(), bytes, crc32 };
                let meta = SnapshotMeta { id: directory::new_id(&applied), applied, files: vec![file] };
                let snapshot = Snapshot::new(meta, Source::Memory(dump));
                self.make_current(&snapshot)?;
                Ok(snapshot)
            }
            (_, EngineHandle::AwaitingSnapshot(_)) => Err(StorageError::AwaitingSnapshot),
            (Backend::Disk { .. }, EngineHandle::Memory(_))
            | (Backend::Memory { .. }, EngineHandle::Disk(_)) => {
                unreachable!("backend and engine are created together")
            }
        }
    }

    pub(super) fn receive_snapshot(&self, meta: SnapshotMeta) -> Result<SnapshotReceiver, StorageError> {
        directory::check_names(&meta)?;
        let is_from_memory = meta.files.len() == 1 && meta.files[0].name == MEMORY_FILE;
        match self {
            Backend::Disk { snapshots, .. } if !is_from_memory => snapshots.receive(meta),
            Backend::Memory { .. } if is_from_memory => Ok(SnapshotReceiver::into_memory(meta)),
            Backend::Disk { .. } | Backend::Memory { .. } => Err(StorageError::refused(format!(
                "snapshot {} cannot be used here: nodes with and without -inmem do not mix",
                meta.id
            ))),
        }
    }

    /// Creates an engine with the state of a snapshot. On disk it replaces the data of the current engine.
    pub(super) fn install(&self, snapshot: &Snapshot) -> Result<EngineHandle, StorageError> {
        match (self, &*snapshot.source) {
            (Backend::Disk { generations, options, .. }, Source::Directory(dir)) => {
                let meta = snapshot.meta();
                let engine = generations.install(&dir.path(), &meta.names(), &meta.applied)?;
                Ok(EngineHandle::Disk(Arc::new(WriteBehindEngine::new(engine, options)?)))
            }
            (Backend::Memory { .. }, Source::Memory(dump)) => {
                Ok(EngineHandle::Memory(Arc::new(MemoryEngine::from_dump(dump)?)))
            }
            _ => Err(StorageError::refused("the snapshot is of another kind of store")),
        }
    }

    pub(super) fn make_current(&self, snapshot: &Snapshot) -> Result<(), StorageError> {
        match self {
            Backend::Disk { snapshots, .. } => snapshots.make_current(snapshot),
            Backend::Memory { snapshot: current } => {
                *current.lock() = Some(snapshot.clone());
                Ok(())
            }
        }
    }

    pub(super) fn verify(&self, snapshot: &Snapshot) -> Result<(), StorageError> {
        match self {
            Backend::Disk { snapshots, .. } => scrub::verify(snapshot, &snapshots.options),
            Backend::Memory { .. } => Ok(()),
        }
    }
}
