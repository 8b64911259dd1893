//! Builds, receives and installs the snapshots of a store, within the space on its disk (ADR 38).

use super::backend::Backend;
use super::StateMachine;
use crate::disk_space::retry_while_full;
use crate::error::StorageError;
use crate::snapshot::content::Snapshot;
use crate::snapshot::description::SnapshotMeta;
use crate::snapshot::receiver::SnapshotReceiver;

impl StateMachine {
    /// Builds a snapshot of the applied state and makes it the current one. Entries may be applied meanwhile.
    ///
    /// The state is then durable twice, in the snapshot and in the engine, so the log may be purged up to the
    /// snapshot's applied id.
    pub fn build_snapshot(&self) -> Result<Snapshot, StorageError> {
        self.state.check()?;
        let _guard = self.snapshot_lock.lock();
        if let Some(current) = self.current_snapshot() {
            if current.has_files() && current.meta().applied == self.applied() {
                return Ok(current);
            }
        }
        let build = || self.backend.build_snapshot(&self.state.engine());
        retry_while_full(&self.state.disk, build).map_err(|error| self.state.fail(error))
    }

    /// The last snapshot that was built or installed.
    pub fn current_snapshot(&self) -> Option<Snapshot> {
        self.backend.current_snapshot()
    }

    /// Like [`StateMachine::build_snapshot`], but it has no files if the disk lacks the room to keep them. A snapshot shares
    /// the files of the store at first, but becomes a second copy as those are rewritten.
    pub fn renew_snapshot(&self) -> Result<Snapshot, StorageError> {
        match &self.backend {
            Backend::Disk { snapshots, .. } if !self.state.disk.has_room_for_copy() => {
                let _guard = self.snapshot_lock.lock();
                let applied = self.applied();
                self.flush()?;
                Ok(snapshots.keep_only(applied))
            }
            _ => self.build_snapshot(),
        }
    }

    /// Removes the files of the current snapshot, unless another one is being built or installed.
    pub fn release_snapshot(&self) {
        let Backend::Disk { snapshots, .. } = &self.backend else { return };
        let Some(_guard) = self.snapshot_lock.try_lock() else { return };
        if let Some(current) = snapshots.current().filter(Snapshot::has_files) {
            snapshots.keep_only(current.meta().applied.clone());
        }
    }

    /// The space on the disk as of now; `None` for a store in memory.
    pub fn free_bytes(&self) -> Result<Option<u64>, StorageError> {
        match &self.backend {
            Backend::Disk { snapshots, .. } => snapshots.free_bytes().map(Some),
            Backend::Memory { .. } => Ok(None),
        }
    }

    /// Removes the keys and their history to make room for a snapshot up to this log index. Reads fail with
    /// [`StorageError::Vacant`] until one is installed. After a crash before that, the store is corrupt.
    pub fn vacate(&self, awaited_index: u64) {
        let _guard = self.snapshot_lock.lock();
        self.state.vacate(awaited_index);
    }

    /// Starts to receive a snapshot from another node, or resumes an interrupted transfer: see
    /// [`SnapshotReceiver::received`]. Only one transfer can be resumed. May read everything received so far.
    pub fn receive_snapshot(&self, meta: SnapshotMeta) -> Result<SnapshotReceiver, StorageError> {
        self.state.check()?;
        StorageError::check_cluster_version(meta.applied.version, self.state.versions)?;
        self.backend.receive_snapshot(meta)
    }

    /// Replaces the whole state by that of a snapshot, which becomes the current one. A crash leaves the old state or
    /// the new one. A snapshot that is older than the applied state is refused.
    pub fn install_snapshot(&self, snapshot: &Snapshot) -> Result<(), StorageError> {
        self.state.check()?;
        let _guard = self.snapshot_lock.lock();
        let mut metadata = self.state.metadata();
        let target = snapshot.meta();
        if target.applied.log_id < metadata.applied.log_id {
            return Err(StorageError::refused(format!(
                "snapshot {} is at {:?}, but {:?} is already applied",
                target.id, target.applied.log_id, metadata.applied.log_id
            )));
        }
        let engine = retry_while_full(&self.state.disk, || self.backend.install(snapshot));
        let engine = engine.map_err(|error| self.state.fail(error))?;
        self.state.replace(&mut metadata, engine)?;
        self.backend.make_current(snapshot).map_err(|error| self.state.fail(error))
    }
}
