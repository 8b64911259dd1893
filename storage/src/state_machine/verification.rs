//! Verifies the files of a running store, so that damage is neither served nor passed on. A damaged snapshot is only built again.

use parking_lot::Mutex;

use super::backend::Backend;
use super::store_state::StoreState;
use crate::engine::EngineHandle;
use crate::error::StorageError;
use crate::snapshot::content::Snapshot;
use crate::snapshot::scrub;
use crate::types::Throttle;

pub(super) struct Verification<'a> {
    pub state: &'a StoreState,
    pub backend: &'a Backend,
    /// It is held while a snapshot is built or installed.
    pub snapshot_lock: &'a Mutex<()>,
}

impl Verification<'_> {
    pub(super) fn scrub(&self, throttle: Throttle<'_>) -> Result<bool, StorageError> {
        self.state.check()?;
        if let Some(current) = self.backend.current_snapshot() {
            match scrub::scrub(&current, throttle) {
                Ok(true) => {}
                Err(error) if error.is_damage() => return self.replace_snapshot(&current, &error, throttle),
                stopped => return stopped,
            }
        }
        self.scrub_state(throttle)
    }

    pub(super) fn verify_own(&self, snapshot: &Snapshot) -> Result<(), StorageError> {
        self.state.check()?;
        let verified = self.backend.verify(snapshot);
        if let Some(error) = verified.as_ref().err().filter(|error| error.is_damage()) {
            self.replace_snapshot(snapshot, error, &mut |_| true)?;
        }
        verified
    }

    fn replace_snapshot(
        &self,
        damaged: &Snapshot,
        error: &StorageError,
        throttle: Throttle<'_>,
    ) -> Result<bool, StorageError> {
        // Its tables are hard links, so the state may have the same damage.
        let (Backend::Disk { snapshots, .. }, true) = (self.backend, self.scrub_state(throttle)?) else {
            return Ok(false);
        };
        log::warn!("{error}: building the snapshot again from the state, which is intact");
        let _guard = self.snapshot_lock.lock();
        if snapshots.discard(damaged) {
            self.backend.build_snapshot(&self.state.engine()).map_err(|error| self.state.fail_read(error))?;
            self.state.findings.note_rebuilt_snapshot(error.to_string());
        }
        Ok(true)
    }

    fn scrub_state(&self, throttle: Throttle<'_>) -> Result<bool, StorageError> {
        let Backend::Disk { generations, snapshots, .. } = self.backend else { return Ok(true) };
        let pointer = {
            let _guard = self.snapshot_lock.lock();
            generations.check_pointer()
        };
        let scrubbed = pointer.and_then(|()| match self.state.engine() {
            EngineHandle::Disk(engine) => snapshots.scrub_engine(engine, throttle),
            EngineHandle::Memory(_) | EngineHandle::Vacant(_) => Ok(true),
        });
        scrubbed.inspect_err(|error| self.state.findings.note_verification_error(error))
    }
}
