//! Carries out a transaction that is too large for memory, such as a delete of millions of keys. Its events go straight to files.
//!
//! Invariant: they are the same events, in the same order, as [`KeyWrites`] would keep in memory.

use vaultdb_kv::settings::SettingsChange;
use vaultdb_kv::transaction::{Operation, PlannedWrite};
use vaultdb_kv::{Command, KeySet, KeyUnion, Write};

use super::follow_writes;
use super::key_writes::KeyWrites;
use crate::engine::key_layout::copy_key;
use crate::engine::EngineHandle;
use crate::error::ReadFailure;
use crate::state::changes::BulkFiles;
use crate::state::record::{Event, Stub};

/// A transaction that may copy more stored values than this is treated like the delete of a range.
const COPIES_MAX: usize = 8;

/// Such a command must begin a batch: only then can it be written to files.
pub(super) fn may_be_large(command: &Command) -> bool {
    let copies = |operation: &Operation| match operation {
        Operation::Delete { keys: KeySet::Range(_), .. } => COPIES_MAX + 1,
        Operation::Delete { .. } | Operation::Set { value: None, .. } => 1,
        Operation::Set { .. } | Operation::Increment { .. } | Operation::Get(_) | Operation::Txn(_) => 0,
    };
    match command.bare() {
        Command::ConditionalWrite(conditional) => {
            matches!(&conditional.write, Write::Txn(txn) if txn.operations().map(copies).sum::<usize>() > COPIES_MAX)
        }
        other => is_alone(other),
    }
}

/// Such a command also ends its batch.
pub(super) fn is_alone(command: &Command) -> bool {
    match command.bare() {
        Command::Follow(command) => follow_writes::is_alone(&command.step),
        Command::ChangeSettings(change) => matches!(**change, SettingsChange::SetQuota { .. }),
        _ => false,
    }
}

/// Writes [`KeyWrites::postponed`]. `note` gets each event with its value.
pub(super) fn write_postponed(
    keys: &mut KeyWrites<'_>,
    mut note: impl FnMut(&Event, &[u8]),
) -> Result<BulkFiles, ReadFailure> {
    let (stored, writes) = (keys.overlay.stored, std::mem::take(&mut keys.postponed));
    let EngineHandle::Disk(engine) = &stored.engine else { unreachable!("nothing is postponed in memory") };
    let (mut files, mut changed) = (engine.rocks().begin_bulk()?, Vec::new());
    let mut add = |keys: &mut KeyWrites<'_>, event: Event, value: &[u8]| {
        note(&event, value);
        files.take_leased_keys(&mut keys.leases.changes)?;
        let attribution = keys.attribution_of(&event.record);
        files.add(event, value, &attribution)
    };
    let mut earlier = KeyUnion::default();
    for write in &writes {
        match write {
            PlannedWrite::Set { key, value, lease } => {
                let (value, old) =
                    (value.clone().map_or_else(|| keys.current_value(key), Ok)?, keys.overlay.stub(key)?);
                let event = keys.next_event(key, Some(&value), *lease, old, None)?;
                add(keys, event, &value)?;
                changed.push(KeySet::One(key.clone()));
            }
            PlannedWrite::Delete(deleted) => {
                stored.scan_current(deleted, &mut |key, header, value| {
                    if !earlier.contains(key) {
                        let old = Some(Stub::new(header, value));
                        let event = keys.next_event(&copy_key(key)?, None, None, old, Some(value))?;
                        add(keys, event, &[])?;
                    }
                    Ok(true)
                })?;
                earlier.add(deleted);
                changed.push(deleted.clone());
            }
        }
    }
    Ok(files.finish(changed)?)
}
