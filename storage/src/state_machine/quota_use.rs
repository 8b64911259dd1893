//! Keeps the sizes of the prefixes that have quotas, and finds the writes that would exceed one (ADR 52).
//!
//! A size is measured when a write first needs it, and is then kept up to date. Invariant: it is exact, so all nodes decide alike,
//! whenever they have measured it.

use std::collections::BTreeMap;

use vaultdb_kv::quota::{OverQuota, Quota};
use vaultdb_kv::transaction::PlannedWrite;
use vaultdb_kv::{ApplyResult, Key, KeyBounds, KeySet, KeyUnion, Value};

use super::overlay::WriteOverlay;
use crate::error::ReadFailure;
use crate::history::range;
use crate::state::changes::Metadata;
use crate::state::size::Size;

/// It lasts for one batch, in which the quotas do not change.
#[derive(Default)]
pub(super) struct QuotaUse<'s>(Vec<Prefix<'s>>);

struct Prefix<'s> {
    name: &'s str,
    quota: Quota,
    /// The size before the batch.
    stored: Option<Size>,
    added: Size,
    removed: Size,
}

impl<'s> QuotaUse<'s> {
    pub(super) fn new(before: &'s Metadata) -> Self {
        let prefixes =
            before.settings.quotas.by_prefix.iter().enumerate().map(|(index, (name, quota))| Prefix {
                name,
                quota: *quota,
                stored: before.quota_sizes.get(index).copied().flatten(),
                added: Size::default(),
                removed: Size::default(),
            });
        Self(prefixes.collect())
    }

    pub(super) fn sizes(&self) -> Vec<Option<Size>> {
        self.0.iter().map(|prefix| (prefix.stored? + prefix.added).without(prefix.removed)).collect()
    }

    /// Counts the change of a key from one size of its value to another. `None` means that it does not exist.
    pub(super) fn count(&mut self, key: &Key, old: Option<usize>, new: Option<usize>) {
        for prefix in self.0.iter_mut().filter(|prefix| prefix.covers(key.as_bytes())) {
            prefix.removed += Size::of(key.as_bytes(), old);
            prefix.added += Size::of(key.as_bytes(), new);
        }
    }

    /// Returns the refusal, if these pairs would exceed a quota.
    pub(super) fn check_pairs(
        &mut self,
        overlay: &WriteOverlay<'_>,
        pairs: &[(Key, Value)],
    ) -> Result<Option<ApplyResult>, ReadFailure> {
        self.check(overlay, pairs.iter().map(|(key, value)| (key, value)), &[])
    }

    /// Returns the refusal, if these writes together would exceed a quota.
    pub(super) fn check_txn(
        &mut self,
        overlay: &WriteOverlay<'_>,
        writes: &[PlannedWrite],
    ) -> Result<Option<ApplyResult>, ReadFailure> {
        let pairs = writes.iter().filter_map(|write| match write {
            PlannedWrite::Set { key, value, .. } => Some((key, value.as_ref()?)),
            PlannedWrite::Delete(_) => None,
        });
        self.check(overlay, pairs, writes)
    }

    fn check<'w>(
        &mut self,
        overlay: &WriteOverlay<'_>,
        pairs: impl Iterator<Item = (&'w Key, &'w Value)> + Clone,
        writes: &[PlannedWrite],
    ) -> Result<Option<ApplyResult>, ReadFailure> {
        for prefix in &mut self.0 {
            // Of several pairs with the same key the last one counts.
            let mut own = BTreeMap::new();
            own.extend(pairs.clone().filter(|(key, _)| prefix.covers(key.as_bytes())));
            let (mut added, mut removed) = (Size::default(), Size::default());
            for (key, value) in own {
                let old = overlay.stub(key)?.filter(|old| old.header.exists());
                removed += Size::of(key.as_bytes(), old.map(|old| old.value_bytes as usize));
                added += Size::of(key.as_bytes(), Some(value.len()));
            }
            // The deletes take a scan, so they are counted only if the write needs their room.
            if prefix.is_exceeded(overlay, added, removed)? {
                removed += prefix.deleted_by(overlay, writes)?;
                if prefix.is_exceeded(overlay, added, removed)? {
                    let exceeded = OverQuota { prefix: prefix.name.to_owned(), quota: prefix.quota };
                    return Ok(Some(ApplyResult::OverQuota(exceeded.into())));
                }
            }
        }
        Ok(None)
    }
}

impl Prefix<'_> {
    fn covers(&self, key: &[u8]) -> bool {
        key.starts_with(self.name.as_bytes())
    }

    /// Only a measure that grows can exceed its limit.
    fn is_exceeded(
        &mut self,
        overlay: &WriteOverlay<'_>,
        added: Size,
        removed: Size,
    ) -> Result<bool, ReadFailure> {
        let bytes_max = self.quota.bytes_max.filter(|_| added.bytes > removed.bytes);
        let keys_max = self.quota.keys_max.filter(|_| added.keys > removed.keys);
        if bytes_max.is_none() && keys_max.is_none() {
            return Ok(false);
        }
        let stored = match self.stored {
            Some(known) => known,
            None => {
                *self.stored.insert(range::size(overlay.stored, &KeyBounds::prefix(self.name.as_bytes()))?)
            }
        };
        let after = (stored + self.added + added).without(self.removed + removed).unwrap_or_default();
        Ok(bytes_max.is_some_and(|max| after.bytes > max) || keys_max.is_some_and(|max| after.keys > max))
    }

    fn deleted_by(&self, overlay: &WriteOverlay<'_>, writes: &[PlannedWrite]) -> Result<Size, ReadFailure> {
        let (mut size, mut earlier) = (Size::default(), KeyUnion::default());
        for write in writes {
            let PlannedWrite::Delete(keys) = write else { continue };
            if matches!(keys, KeySet::One(key) if !self.covers(key.as_bytes())) {
                continue;
            }
            overlay.for_each(keys, &mut |key, _, value| {
                if self.covers(key) && !earlier.contains(key) {
                    size += Size::of(key, Some(value.len()));
                }
                Ok(true)
            })?;
            earlier.add(keys);
        }
        Ok(size)
    }
}
