//! Counts the keys that were set and deleted since the store was opened, for the metrics.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::state::changes::{Changes, Metadata};

#[derive(Default)]
pub(super) struct WriteCounts {
    pub(super) sets: AtomicU64,
    pub(super) deletes: AtomicU64,
}

impl WriteCounts {
    /// The events of a large transaction are only in its files, so it counts by the keys that it adds or removes on balance.
    pub(super) fn add(&self, before: &Metadata, changes: &Changes<'_>) {
        let (sets, deletes) = match (&changes.bulk, before.history, changes.history) {
            (Some(_), Some(old), Some(new)) => {
                (new.keys.saturating_sub(old.keys), old.keys.saturating_sub(new.keys))
            }
            _ => {
                let sets = changes.events.iter().filter(|event| event.record.header.exists()).count();
                (sets as u64, (changes.events.len() - sets) as u64)
            }
        };
        self.sets.fetch_add(sets, Relaxed);
        self.deletes.fetch_add(deletes, Relaxed);
    }
}
