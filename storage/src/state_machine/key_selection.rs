//! Reads the keys that a transaction compares and deletes, in constant memory and within its limits.

use vaultdb_kv::limits::{DELETE_KEYS_MAX, TXN_KEYS_MAX, TXN_KEY_BYTES_MAX};
use vaultdb_kv::transaction::{Compare, KeyState, Operand, Plan, Txn, TxnOutcome};
use vaultdb_kv::{Key, KeyBounds, KeySet, KeyUnion, LeaseId, Refusal, Value, Versioned};

use super::overlay::WriteOverlay;
use super::range_table::RangeDigest;
use crate::error::ReadFailure;
use crate::history::reader::Reader;
use crate::state::leases::LeaseDraft;
use crate::state::record::{Content, Record, Stub};
use crate::state::size::Size;

/// What a transaction may copy on a thread that must not wait.
const QUICK_BYTES_MAX: usize = 256 << 10;
/// Memory of a deleted key besides its bytes: event, record, header.
const DELETE_OVERHEAD_BYTES: usize = 400;

/// Runs the comparisons of a read-only transaction on the reader's current state.
pub(super) fn decide(reader: &Reader, txn: &Txn) -> Result<TxnOutcome, ReadFailure> {
    let overlay = WriteOverlay::new(reader, None);
    let plan = Plan::new(txn, reader.span, &mut KeySelection::new(&overlay, None, true))?;
    reader.check_intact(reader.span.current).map(|()| plan.outcome)
}

pub(super) struct KeySelection<'d, 's> {
    overlay: &'d WriteOverlay<'s>,
    leases: Option<&'d LeaseDraft<'s>>,
    /// Whether deleted keys count against the limits like compared ones.
    limits_deletes: bool,
    /// What counts against the limits.
    counted: Size,
    deleted: u32,
    /// The memory that the values which are compared or kept, and the keys which are deleted, would take together.
    pub(super) copied_bytes: usize,
}

impl<'d, 's> KeySelection<'d, 's> {
    pub(super) fn new(
        overlay: &'d WriteOverlay<'s>,
        leases: Option<&'d LeaseDraft<'s>>,
        limits_deletes: bool,
    ) -> Self {
        Self { overlay, leases, limits_deletes, counted: Size::default(), deleted: 0, copied_bytes: 0 }
    }

    fn existing(&self, key: &Key) -> Result<Option<Stub>, ReadFailure> {
        Ok(self.overlay.stub(key)?.filter(|stub| stub.header.exists()))
    }

    /// Visits the keys of a set that exist. For a single key, this usually reads only the table of headers.
    fn for_each_stub(
        &mut self,
        keys: &KeySet,
        mut visit: impl FnMut(&mut Self, &[u8], Stub) -> Result<(), ReadFailure>,
    ) -> Result<(), ReadFailure> {
        let overlay = self.overlay;
        match keys {
            KeySet::One(key) => self.existing(key)?.map_or(Ok(()), |stub| visit(self, key.as_bytes(), stub)),
            KeySet::Range(_) => overlay.for_each(keys, &mut |key, header, value| {
                visit(self, key, Stub::new(header, value)).map(|()| true)
            }),
        }
    }

    fn count(&mut self, key: &[u8], value_bytes: usize) -> Result<(), Refusal> {
        self.count_all(Size::of(key, Some(value_bytes)))
    }

    fn count_all(&mut self, size: Size) -> Result<(), Refusal> {
        self.counted += size;
        (self.counted.keys <= TXN_KEYS_MAX as u64 && self.counted.bytes <= TXN_KEY_BYTES_MAX as u64)
            .then_some(())
            .ok_or(Refusal::TooManyKeys)
    }

    /// Scans the range, unless it has not changed since the last time.
    fn digest(&mut self, bounds: &KeyBounds) -> Result<RangeDigest, ReadFailure> {
        let table = self.overlay.range_table(bounds);
        if let Some(known) = table.and_then(|table| table.get(bounds)) {
            self.count_all(known.size)?;
            return Ok(known);
        }
        let mut digest = RangeDigest::default();
        self.for_each_stub(&KeySet::Range(bounds.clone()), |selection, key, stub| {
            digest.add(key, stub);
            Ok(selection.count(key, stub.value_bytes as usize)?)
        })?;
        if let Some(table) = table {
            table.insert(bounds, &digest);
        }
        Ok(digest)
    }

    fn copy(&mut self, bytes: usize) -> Result<(), ReadFailure> {
        self.copied_bytes += bytes;
        if self.copied_bytes > QUICK_BYTES_MAX {
            self.overlay.stored.check_may_wait()?;
        }
        Ok(())
    }
}

impl KeyState for KeySelection<'_, '_> {
    type Error = ReadFailure;

    /// Reads all keys even after one has failed, since the limits decide outcomes.
    fn holds(&mut self, compare: &Compare) -> Result<bool, ReadFailure> {
        if let (KeySet::Range(bounds), true) = (&compare.keys, RangeDigest::can_decide(compare)) {
            return Ok(self.digest(bounds)?.holds(compare));
        }
        let (overlay, mut all_hold) = (self.overlay, None);
        if let Operand::Value(_) = compare.operand {
            overlay.for_each(&compare.keys, &mut |key, header, value: Content<&[u8]>| {
                self.count(key, value.len())?;
                if all_hold != Some(false) {
                    self.copy(value.len())?;
                    all_hold = Some(compare.holds(Some(&header.with_value(overlay.value(header, value)?))));
                }
                Ok(true)
            })?;
        } else {
            self.for_each_stub(&compare.keys, |selection, key, Stub { header, value_bytes, .. }| {
                all_hold =
                    Some(all_hold != Some(false) && compare.holds(Some(&header.with_value(Value::new()))));
                Ok(selection.count(key, value_bytes as usize)?)
            })?;
        }
        Ok(all_hold.unwrap_or_else(|| compare.holds(None)))
    }

    fn lease_of(&mut self, key: &Key) -> Result<Option<LeaseId>, ReadFailure> {
        let Stub { header, value_bytes, .. } = self.existing(key)?.ok_or(Refusal::KeyNotFound)?;
        self.count(key.as_bytes(), value_bytes as usize)?;
        self.copy(value_bytes as usize).map(|()| header.lease)
    }

    fn short_value(&mut self, key: &Key, bytes_max: usize) -> Result<Option<Versioned>, ReadFailure> {
        let Some(Record { header, value }) =
            self.overlay.record(key)?.filter(|record| record.header.exists())
        else {
            return Ok(None);
        };
        let value = if value.len() > bytes_max {
            Value::new()
        } else {
            self.overlay.value(header, value.borrowed())?
        };
        Ok(Some(header.with_value(value)))
    }

    fn count_deleted(&mut self, keys: &KeySet, earlier: &KeyUnion) -> Result<u32, ReadFailure> {
        let before = self.deleted;
        self.for_each_stub(keys, |selection, key, Stub { value_bytes, is_blob, .. }| {
            if selection.limits_deletes {
                selection.count(key, value_bytes as usize)?;
            }
            if earlier.contains(key) {
                return Ok(());
            }
            if selection.deleted == DELETE_KEYS_MAX {
                return Err(Refusal::TooManyKeys.into());
            }
            selection.deleted += 1;
            selection.copy(DELETE_OVERHEAD_BYTES + key.len() + if is_blob { 0 } else { value_bytes as usize })
        })?;
        Ok(self.deleted - before)
    }

    fn takes_keys(&self, lease: LeaseId) -> bool {
        self.leases.is_some_and(|leases| leases.takes_keys(lease))
    }
}
