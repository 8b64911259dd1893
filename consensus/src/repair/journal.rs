//! Passes damage from the process that found it to the next one, and remembers the repairs: `<data-dir>/repair.json`.
//!
//! Invariant: losing the file loses no data. Damage that it has named is found again.

use std::path::Path;

use serde::{Deserialize, Serialize};
use vaultdb_kv::{failpoint, unix_ms};
use vaultdb_storage::{Damage, DamageKind, StorageError, VersionedFile};

use super::quarantine::{self, Reason};
use crate::api::Repair;

const FILE: VersionedFile = VersionedFile { name: "repair.json", format: 1 };
/// The node gives up after this many repairs within an hour: its disk or memory must be faulty.
pub const REPAIRS_MAX: usize = 10;
const HOUR_MS: u64 = 3_600_000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    /// No node starts on the data before they are examined.
    pub damage: Option<Damage>,
    /// The member whose snapshot was fetched for that damage, and is not installed yet.
    pub fetched_from: Option<String>,
    /// The latest ones, oldest first.
    pub repairs: Vec<Repair>,
}

impl Journal {
    pub fn load(data_dir: &Path) -> Result<Self, StorageError> {
        match FILE.load(data_dir) {
            Err(error) if error.is_damage() => {
                let damage = Damage { kind: DamageKind::Files, reason: error.to_string() };
                Ok(Self { damage: Some(damage), ..Self::default() })
            }
            loaded => Ok(loaded?.unwrap_or_default()),
        }
    }

    /// Durably keeps the next process from using the data as they are.
    pub fn note_damage(data_dir: &Path, damage: Damage) -> Result<(), StorageError> {
        failpoint::delay("damage-noting");
        match damage.kind {
            DamageKind::Member => quarantine::mark(data_dir, Reason::Damaged(damage.reason)),
            DamageKind::Diverged => quarantine::mark(data_dir, Reason::Diverged(damage.reason)),
            _ => Self::update(data_dir, |journal| journal.damage = Some(damage)),
        }
    }

    pub fn note_fetched(data_dir: &Path, reason: String, member: String) -> Result<(), StorageError> {
        Self::update(data_dir, |journal| {
            journal.damage = Some(Damage { kind: DamageKind::State, reason });
            journal.fetched_from = Some(member);
        })
    }

    /// Notes that the damage is gone, by this repair or in another way.
    pub fn settle(data_dir: &Path, repair: Option<Repair>) -> Result<(), StorageError> {
        Self::update(data_dir, |journal| {
            (journal.damage, journal.fetched_from) = (None, None);
            journal.repairs.extend(repair);
            journal.repairs.drain(..journal.repairs.len().saturating_sub(REPAIRS_MAX));
        })
    }

    pub fn has_reached_limit(&self) -> bool {
        self.repairs.iter().filter(|repair| unix_ms().abs_diff(repair.at_ms) < HOUR_MS).count() >= REPAIRS_MAX
    }

    fn update(data_dir: &Path, change: impl FnOnce(&mut Self)) -> Result<(), StorageError> {
        // A node that stops may note its damage on two threads.
        static LOCK: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
        let _lock = LOCK.lock();
        let before = Self::load(data_dir)?;
        let mut after = before.clone();
        change(&mut after);
        if after != before {
            FILE.save(data_dir, &after)?;
        }
        Ok(())
    }
}
