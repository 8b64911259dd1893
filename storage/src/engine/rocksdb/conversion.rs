//! Moves large values out of the records in which earlier releases have stored them, in one pass over all keys (ADR 26).
//!
//! Invariant: each step is one write that includes the progress, so a restart or a snapshot continues where its records do.

use rocksdb::WriteBatch;
use serde::{Deserialize, Serialize};
use vaultdb_kv::{Attribution, KeyBounds, Revision};

use super::budgeted::BudgetedDb;
use super::{metadata, scan};
use crate::engine::key_layout;
use crate::engine::summaries::RECORD_COST_BYTES;
use crate::error::StorageError;
use crate::state::record::{Content, Header, Position, Record, Stub};

/// What one step scans. Entries may wait for it.
const STEP_BYTES_MAX: u64 = 1 << 20;
/// Until their range is compacted, replaced records take disk space, and scans read them.
const REPLACED_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The last key that was scanned.
    last_key: Vec<u8>,
    is_scanned: bool,
    /// How many positions were given out.
    numbered: u32,
    /// The records that were replaced since the last compaction: the first key, and their size.
    first_replaced: Vec<u8>,
    replaced_bytes: u64,
}

impl Progress {
    pub(crate) fn needs_compaction(&self) -> bool {
        self.replaced_bytes >= REPLACED_BYTES_MAX || (self.is_scanned && self.replaced_bytes > 0)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.is_scanned && self.replaced_bytes == 0
    }

    /// `None` if no position is left. The value then stays in its record.
    fn position_for(&mut self, old: Position, events_from: Revision) -> Option<Position> {
        // Readers find the event of a record by its position, which is unique then.
        if old.revision >= events_from {
            return Some(old);
        }
        Position::converted(old.revision, self.numbered).inspect(|_| self.numbered += 1)
    }
}

pub(crate) struct Step {
    /// It is valid until one of its keys is written.
    pub(crate) batch: WriteBatch,
    /// The keys with their new records.
    pub(crate) converted: Vec<(Vec<u8>, Stub)>,
}

pub(crate) fn progress(db: &BudgetedDb) -> Result<Progress, StorageError> {
    Ok(metadata::get(db, key_layout::CONVERSION, "the state of conversion")?.unwrap_or_default())
}

/// Changes nothing. No reader needs an event before revision `events_from`.
pub(crate) fn plan(
    db: &BudgetedDb,
    mut progress: Progress,
    blob_bytes_min: usize,
    events_from: Revision,
) -> Result<Step, StorageError> {
    let mut step = Step { batch: WriteBatch::default(), converted: Vec::new() };
    let (mut scanned_bytes, mut encoded) = (0, Vec::new());
    let rest = KeyBounds { lower: [&progress.last_key[..], &[0]].concat(), upper: None };
    let is_scanned = scan::records(db, scan::long(true), &rest, false, &mut |key, header, value| {
        key.clone_into(&mut progress.last_key);
        scanned_bytes += RECORD_COST_BYTES + (key.len() + value.inline_len()) as u64;
        let goes_on = scanned_bytes < STEP_BYTES_MAX;
        let value = match value {
            Content::Inline(value) if value.len() >= blob_bytes_min => value,
            Content::Inline(_) | Content::Blob { .. } => return Ok(goes_on),
        };
        let Some(position) = progress.position_for(header.position, events_from) else {
            return Ok(goes_on);
        };
        let bytes = value.len() as u32;
        let record = Record { header: Header { position, ..header }, value: Content::Blob { bytes } };
        // The releases that stored large values in their records kept no attribution.
        key_layout::encode_record(&record, &Attribution::default(), &mut encoded);
        key_layout::with_data_key(key, |key| step.batch.put(key, &encoded));
        step.batch.put(key_layout::value_key(position), value);
        step.converted.push((key.to_vec(), Stub::from(&record)));
        if progress.replaced_bytes == 0 {
            key.clone_into(&mut progress.first_replaced);
        }
        progress.replaced_bytes += u64::from(bytes);
        Ok(goes_on)
    })?;
    step.batch.put(key_layout::CONVERSION, key_layout::encode(&Progress { is_scanned, ..progress }));
    Ok(step)
}

/// Frees the space of the replaced records. An idle database would keep it. Writes go on meanwhile.
pub(crate) fn compact(db: &BudgetedDb, progress: Progress) -> Result<(), StorageError> {
    let [first, last] = [&progress.first_replaced, &progress.last_key]
        .map(|key| key_layout::with_data_key(key, <[u8]>::to_vec));
    if !db.compact(Some(&first), Some(&last))? {
        return Err(StorageError::refused("the replaced records could not be compacted"));
    }
    log::info!("converted {} bytes of values that an earlier release had stored", progress.replaced_bytes);
    let mut batch = WriteBatch::default();
    batch.put(key_layout::CONVERSION, key_layout::encode(&Progress { replaced_bytes: 0, ..progress }));
    db.write_batch(&batch)
}
