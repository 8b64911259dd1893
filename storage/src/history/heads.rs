//! Remembers the first keys of ranges whose first key is read again and again, such as queues and locks. Their keys are short-lived, so
//! a scan passes far more dead versions than keys.
//!
//! Writes do no work here. A reader moves a head to its own revision by the events in between.
//!
//! Invariant: a head has the first keys of its range at its point, without a gap, and the exact number of all keys.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;
use vaultdb_kv::transaction::ReadPoint;
use vaultdb_kv::{Key, KeyBounds};

use crate::engine::key_layout::copy_key;
use crate::error::StorageError;
use crate::state::record::{Content, Header, Record};

const HEADS_MAX: NonZeroUsize = NonZeroUsize::new(32).expect("not zero");
const HEAD_BYTES_MAX: usize = 48 << 10;
/// The head of a longer range is loaded again once it has shrunk to this size.
const HEAD_BYTES_MIN: usize = HEAD_BYTES_MAX / 8;
/// A record takes this much memory besides its key and its value.
const RECORD_OVERHEAD_BYTES: usize = 160;

/// A range has `None` after its first scan. Most ranges are read only once, and a head would not pay for them.
pub(crate) struct Heads(pub(super) Mutex<LruCache<KeyBounds, Option<Arc<Head>>>>);

impl Default for Heads {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(HEADS_MAX)))
    }
}

#[derive(Clone)]
pub(super) struct Head {
    pub(super) point: ReadPoint,
    /// This counts the keys of the whole range.
    pub(super) count: u64,
    records: BTreeMap<Key, Record>,
    bytes: usize,
}

/// One step of a key, forwards or backwards in its history.
pub(super) struct Step {
    pub(super) key: Key,
    pub(super) has_existed: bool,
    /// `None` if the key does not exist afterwards.
    pub(super) record: Option<Record>,
}

impl Head {
    pub(super) fn empty(point: ReadPoint) -> Self {
        Self { point, count: 0, records: BTreeMap::new(), bytes: 0 }
    }

    pub(super) fn records(&self) -> &BTreeMap<Key, Record> {
        &self.records
    }

    pub(super) fn has_all_keys(&self) -> bool {
        self.records.len() as u64 == self.count
    }

    pub(super) fn is_used_up(&self) -> bool {
        !self.has_all_keys() && self.bytes < HEAD_BYTES_MIN
    }

    /// Adds a key that it lacks, and drops later ones to make room. Returns `false` if that was not enough.
    pub(super) fn insert(
        &mut self,
        key: &[u8],
        header: Header,
        value: Content<&[u8]>,
    ) -> Result<bool, StorageError> {
        let bytes = record_bytes(key, value.inline_len());
        while self.bytes + bytes > HEAD_BYTES_MAX {
            let later = self.records.last_entry().filter(|last| last.key().as_bytes() > key);
            let Some((key, record)) = later.map(|later| later.remove_entry()) else { return Ok(false) };
            self.bytes -= record_bytes(key.as_bytes(), record.value.inline_len());
        }
        // The originals may be slices that keep much larger buffers alive.
        self.records.insert(copy_key(key)?, Record { header, value: value.copied() });
        self.bytes += bytes;
        Ok(true)
    }

    /// Returns `None` if the step does not fit the head, which must not be used then.
    pub(super) fn take_step(&mut self, Step { key, has_existed, record }: Step) -> Option<()> {
        let is_covered =
            self.has_all_keys() || self.records.last_key_value().is_some_and(|(last, _)| key <= *last);
        self.count = self.count.checked_sub(has_existed.into())? + u64::from(record.is_some());
        if !is_covered {
            return Some(());
        }
        let replaced = self.records.remove(&key);
        if let Some(replaced) = &replaced {
            self.bytes -= record_bytes(key.as_bytes(), replaced.value.inline_len());
        }
        if let Some(Record { header, value }) = record {
            // If the key does not fit, all later ones are gone too. So the head has no gap.
            self.insert(key.as_bytes(), header, value.borrowed()).ok()?;
        }
        (replaced.is_some() == has_existed).then_some(())
    }
}

fn record_bytes(key: &[u8], inline_bytes: usize) -> usize {
    RECORD_OVERHEAD_BYTES + key.len() + inline_bytes
}
