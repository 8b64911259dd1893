//! Remembers why a store has failed, and what that says about its data.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::OnceLock;

use parking_lot::Mutex;
use vaultdb_kv::unix_ms;

use crate::damage::{Damage, DamageKind};
use crate::error::StorageError;

/// The disk may fail this many reads before the store stops for a verification.
const FAILED_READS_MAX: u32 = 2;

#[derive(Default)]
pub(super) struct Findings {
    failure: OnceLock<String>,
    pub damage: OnceLock<Damage>,
    failed_reads: AtomicU32,
    /// The damage of the last snapshot that was built again, and the Unix time of that in milliseconds.
    pub rebuilt_snapshot: Mutex<Option<(String, u64)>>,
}

impl Findings {
    pub fn check(&self) -> Result<(), StorageError> {
        match self.failure.get() {
            None => Ok(()),
            Some(reason) => Err(StorageError::Poisoned { reason: reason.clone() }),
        }
    }

    /// The store goes on unless data are damaged, because a read may be retried.
    pub fn note_read_error(&self, error: &StorageError) {
        let is_final = match error.is_disk_failure() {
            true => self.failed_reads.fetch_add(1, Ordering::Relaxed) >= FAILED_READS_MAX,
            false => error.is_damage(),
        };
        if is_final {
            self.note_write_error(error);
        }
    }

    /// The store fails, unless the operation was refused.
    pub fn note_write_error(&self, error: &StorageError) {
        match error {
            StorageError::Refused { .. } | StorageError::AwaitingSnapshot => {}
            _ if error.is_disk_failure() => self.note_damage(DamageKind::Files, error.to_string()),
            StorageError::Corrupt { .. } => self.note_damage(DamageKind::State, error.to_string()),
            StorageError::Poisoned { reason } => self.fail(reason.clone()),
            _ => self.fail(error.to_string()),
        }
    }

    pub fn note_verification_error(&self, error: &StorageError) {
        if error.is_damage() {
            self.note_damage(DamageKind::Files, error.to_string());
        }
    }

    /// Only the first damage counts. Later errors may be its consequences.
    pub fn note_damage(&self, kind: DamageKind, reason: String) {
        self.damage.get_or_init(|| Damage { kind, reason: reason.clone() });
        self.fail(reason);
    }

    pub fn note_rebuilt_snapshot(&self, damage: String) {
        *self.rebuilt_snapshot.lock() = Some((damage, unix_ms()));
    }

    fn fail(&self, reason: String) {
        log::error!("the store has failed: {reason}");
        self.failure.get_or_init(|| reason);
    }
}
