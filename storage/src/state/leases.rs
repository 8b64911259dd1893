//! Keeps the leases in memory. It only counts their keys, whose names are in the engine.
//!
//! Invariant: a key is attached to a lease exactly if its record names that lease.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::RangeBounds;

use parking_lot::RwLockWriteGuard;
use vaultdb_kv::limits::{LEASED_KEY_BYTES_MAX, LEASES_MAX};
use vaultdb_kv::{failpoint, Key, Lease, LeaseId, LeaseStamp, LeaseState, Refusal};

/// What a key counts against [`LEASED_KEY_BYTES_MAX`] besides its name.
const KEY_OVERHEAD_BYTES: usize = 96;
/// The end of a lease writes each name this often: to detach it, in its event, in its tombstone, and to remove the tombstone. The overhead
/// counts as often, which covers the headers and the event's copy of an inline value.
const WRITES_PER_ENDED_KEY: u64 = 4;
/// Only a compaction frees that space, and it may write all of it again first.
const COPIES_DURING_COMPACTION: u64 = 2;
/// Keepalives wait for the lock of the leases while this many are removed, or their keys counted.
const CHANGES_PER_LOCK: usize = 1_000;

/// A read lock on the leases. Entries that change leases wait for it, so read a few thousand items at most.
pub type LeasesGuard<'s> = parking_lot::RwLockReadGuard<'s, Leases>;
pub(crate) type Attachment = (LeaseId, Key);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Leases {
    /// The leases are boxed, since up to half of the slots of a tree are empty.
    by_id: BTreeMap<LeaseId, Box<Lease>>,
    stamps: BTreeSet<LeaseStamp>,
    /// The number of keys of each lease that has any.
    key_counts: BTreeMap<LeaseId, usize>,
    key_bytes: usize,
    /// The last deleted key of each lease that ends in several batches. Without it, each batch would step over the remains of all earlier
    /// ones. No result depends on it, so it is not stored.
    deleted_until: BTreeMap<LeaseId, Key>,
}

#[derive(Debug, Default)]
pub(crate) struct LeaseChanges {
    /// The last state of each changed lease.
    pub(crate) leases: BTreeMap<LeaseId, Option<Lease>>,
    /// Whether each changed attachment exists. Those that were written to files are left out.
    pub(crate) keys: BTreeMap<Attachment, bool>,
    /// This and the next two fields are added to the fields of the same names in [`Leases`].
    pub(crate) key_counts: BTreeMap<LeaseId, isize>,
    key_bytes: isize,
    deleted_until: BTreeMap<LeaseId, Key>,
}

impl LeaseChanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.leases.is_empty() && self.key_counts.is_empty()
    }

    /// Returns the number of writes to the engine.
    pub(crate) fn len(&self) -> usize {
        self.leases.len() + self.keys.len()
    }

    /// Adds later changes, as far as the engine stores them.
    pub(crate) fn extend(&mut self, later: &Self) {
        self.leases.extend(later.leases.iter().map(|(id, lease)| (*id, lease.clone())));
        self.keys.extend(later.keys.iter().map(|(key, exists)| (key.clone(), *exists)));
    }

    fn record_move(&mut self, key: &Key, from: Option<LeaseId>, to: Option<LeaseId>) {
        for (id, added) in from.map(|id| (id, -1)).into_iter().chain(to.map(|id| (id, 1))) {
            *self.key_counts.entry(id).or_default() += added;
            self.key_bytes += added * key_bytes(key.as_bytes()).cast_signed();
            self.keys.insert((id, key.clone()), added > 0);
        }
    }

    /// Returns the changed keys of a range, and whether each is attached.
    pub(crate) fn within(&self, range: LeaseKeyRange<'_>) -> Vec<(Key, bool)> {
        let of_lease = self.keys.range(range.onwards()).take_while(|((id, _), _)| *id == range.id);
        of_lease.map(|((_, key), exists)| (key.clone(), *exists)).collect()
    }
}

/// The first keys of a lease after a key, in ascending order.
#[derive(Clone, Copy)]
pub(crate) struct LeaseKeyRange<'k> {
    pub(crate) id: LeaseId,
    pub(crate) after: Option<&'k Key>,
    /// The limit is at least 1.
    pub(crate) keys_max: usize,
}

impl LeaseKeyRange<'_> {
    /// Returns the attachments from the start of the range on, including those of later leases.
    pub(crate) fn onwards(self) -> impl RangeBounds<Attachment> + use<> {
        let lowest = || Included((self.id, Key::new(&b"\0"[..]).expect("the lowest key")));
        (self.after.map_or_else(lowest, |key| Excluded((self.id, key.clone()))), Unbounded)
    }

    /// Returns the keys that `read` finds, with the later changes applied. `changed` has the oldest change first.
    pub(crate) fn overlay<E>(
        self,
        changed: Vec<(Key, bool)>,
        read: impl FnOnce(Self) -> Result<Vec<Key>, E>,
    ) -> Result<Vec<Key>, E> {
        let removed = changed.iter().filter(|(_, exists)| !exists).count();
        let stored = read(Self { keys_max: self.keys_max.saturating_add(removed), ..self })?;
        let mut keys: BTreeMap<_, _> = stored.into_iter().map(|key| (key, true)).collect();
        keys.extend(changed);
        Ok(keys.into_iter().filter_map(|(key, exists)| exists.then_some(key)).take(self.keys_max).collect())
    }
}

/// Returns what a key counts against [`LEASED_KEY_BYTES_MAX`] while it has a lease.
pub(crate) fn key_bytes(key: &[u8]) -> usize {
    key.len() + KEY_OVERHEAD_BYTES
}

impl Leases {
    pub fn count(&self) -> usize {
        self.by_id.len()
    }

    pub fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.by_id.get(&id).map(Box::as_ref)
    }

    /// Returns the leases after an id, in the order of their ids.
    pub fn after(&self, id: Option<LeaseId>) -> impl Iterator<Item = &Lease> {
        self.by_id.range((id.map_or(Unbounded, Excluded), Unbounded)).map(|(_, lease)| &**lease)
    }

    /// Returns the leases after a stamp, in the order of their stamps.
    pub fn stamped_after(&self, stamp: Option<LeaseStamp>) -> impl Iterator<Item = &Lease> {
        self.stamps.range((stamp.map_or(Unbounded, Excluded), Unbounded)).map(|stamp| &*self.by_id[&stamp.id])
    }

    pub fn key_count(&self, id: LeaseId) -> usize {
        self.key_counts.get(&id).copied().unwrap_or(0)
    }

    /// Returns what all leased keys count against [`LEASED_KEY_BYTES_MAX`].
    pub fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    /// Returns the most disk space that the end of all leases takes before it frees any.
    pub(crate) fn ending_bytes(&self) -> u64 {
        self.key_bytes as u64 * WRITES_PER_ENDED_KEY * COPIES_DURING_COMPACTION
    }

    pub(crate) fn insert(&mut self, lease: Lease) {
        self.stamps.insert(lease.stamp());
        self.by_id.insert(lease.terms.id, lease.into());
    }

    /// Counts an attached key while the leases are loaded.
    pub(crate) fn count_key(&mut self, id: LeaseId, key: &[u8]) {
        self.add_to_count(id, 1);
        self.key_bytes += key_bytes(key);
    }

    /// Applies the changes of a batch. One delete can end all leases, so this lets readers in from time to time.
    pub(crate) fn apply(leases: &mut RwLockWriteGuard<'_, Self>, changes: &LeaseChanges) {
        // The leader finds new leases in the order of their stamps, so they must all appear at once.
        for lease in changes.leases.values().flatten() {
            leases.remove(lease.terms.id);
            leases.insert(lease.clone());
        }
        leases.deleted_until.extend(changes.deleted_until.clone());
        leases.key_bytes = leases.key_bytes.saturating_add_signed(changes.key_bytes);
        let mut steps = 0_usize;
        let mut admit_readers = |leases: &mut RwLockWriteGuard<'_, Self>| {
            steps += 1;
            if steps.is_multiple_of(CHANGES_PER_LOCK) {
                RwLockWriteGuard::bump(leases);
            }
        };
        for (id, _) in changes.leases.iter().filter(|(_, lease)| lease.is_none()) {
            leases.remove(*id);
            admit_readers(leases);
        }
        for (id, added) in &changes.key_counts {
            leases.add_to_count(*id, *added);
            admit_readers(leases);
        }
    }

    fn remove(&mut self, id: LeaseId) {
        if let Some(old) = self.by_id.remove(&id) {
            self.stamps.remove(&old.stamp());
            self.deleted_until.remove(&id);
        }
    }

    fn add_to_count(&mut self, id: LeaseId, added: isize) {
        match self.key_count(id).saturating_add_signed(added) {
            0 => self.key_counts.remove(&id),
            count => self.key_counts.insert(id, count),
        };
    }
}

/// The leases at some point of a batch of entries.
pub(crate) struct LeaseDraft<'s> {
    before: &'s Leases,
    pub(crate) changes: LeaseChanges,
    count: usize,
    /// The implicit leases that have lost their last key in the current entry.
    abandoned: Vec<LeaseId>,
}

impl<'s> LeaseDraft<'s> {
    pub(crate) fn new(before: &'s Leases) -> Self {
        Self { before, changes: LeaseChanges::default(), count: before.count(), abandoned: Vec::new() }
    }

    pub(crate) fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.changes.leases.get(&id).map_or_else(|| self.before.get(id), Option::as_ref)
    }

    pub(crate) fn takes_keys(&self, id: LeaseId) -> bool {
        self.get(id).is_some_and(|lease| !lease.is_ending())
    }

    pub(crate) fn key_count(&self, id: LeaseId) -> usize {
        self.before
            .key_count(id)
            .saturating_add_signed(self.changes.key_counts.get(&id).copied().unwrap_or(0))
    }

    /// Detaches a key from one lease and attaches it to another. If it is the first key of an implicit lease, returns that lease.
    pub(crate) fn move_key(
        &mut self,
        key: &Key,
        from: Option<LeaseId>,
        to: Option<LeaseId>,
    ) -> Option<&Lease> {
        if from == to {
            return None;
        }
        self.changes.record_move(key, from, to);
        self.abandoned.extend(from.filter(|id| self.is_abandoned(*id)));
        let first = to.filter(|id| self.key_count(*id) == 1)?;
        self.get(first).filter(|lease| lease.is_implicit())
    }

    /// Ends the implicit leases that the current entry has left without a key.
    pub(crate) fn end_abandoned(&mut self) {
        while let Some(id) = self.abandoned.pop() {
            if self.is_abandoned(id) {
                self.remove(id);
            }
        }
    }

    fn is_abandoned(&self, id: LeaseId) -> bool {
        let is_empty = self.key_count(id) == 0 || failpoint::is_on("lease-ends-with-any-key");
        is_empty && self.get(id).is_some_and(Lease::is_implicit)
    }

    fn key_bytes(&self) -> usize {
        self.before.key_bytes.saturating_add_signed(self.changes.key_bytes)
    }

    pub(crate) fn has_room_for_keys(&self) -> bool {
        self.key_bytes() < LEASED_KEY_BYTES_MAX
    }

    pub(crate) fn has_room_for(&self, key_bytes: u64) -> bool {
        key_bytes == 0 || self.key_bytes() as u64 + key_bytes <= LEASED_KEY_BYTES_MAX as u64
    }

    pub(crate) fn has_room_for_leases(&self, count: usize) -> bool {
        count == 0 || self.count + count <= LEASES_MAX
    }

    pub(crate) fn grant(&mut self, lease: Lease) -> Result<(), Refusal> {
        if self.get(lease.terms.id).is_some() {
            return Err(Refusal::LeaseExists);
        }
        if !self.has_room_for_leases(1) {
            return Err(Refusal::TooManyLeases);
        }
        self.put(lease);
        Ok(())
    }

    /// Adds or replaces a lease, whatever the limit.
    pub(crate) fn put(&mut self, lease: Lease) {
        self.count += usize::from(self.get(lease.terms.id).is_none());
        self.replace(lease);
    }

    /// Returns the leases that are ending.
    pub(crate) fn ending(&self) -> Vec<Lease> {
        let unchanged =
            self.before.after(None).filter(|lease| !self.changes.leases.contains_key(&lease.terms.id));
        unchanged
            .chain(self.changes.leases.values().flatten())
            .filter(|lease| lease.is_ending())
            .cloned()
            .collect()
    }

    /// Removes all leases. None of them may have keys.
    pub(crate) fn clear(&mut self) {
        self.changes.leases.values_mut().for_each(|lease| *lease = None);
        self.changes.leases.extend(self.before.by_id.keys().map(|id| (*id, None)));
        self.count = 0;
    }

    pub(crate) fn replace(&mut self, lease: Lease) {
        self.changes.leases.insert(lease.terms.id, Some(lease));
    }

    /// Removes a lease, which must exist and have no keys.
    pub(crate) fn remove(&mut self, id: LeaseId) {
        assert!(self.get(id).is_some(), "the count of the leases would be wrong");
        self.count -= 1;
        self.changes.leases.insert(id, None);
        self.changes.deleted_until.remove(&id);
    }

    /// Notes that the keys of a lease are deleted up to `last`. The lease takes no new keys from now on.
    pub(crate) fn end_partly(&mut self, lease: Lease, last: Key) {
        self.changes.deleted_until.insert(lease.terms.id, last);
        self.replace(Lease { state: LeaseState::Ending, ..lease });
    }

    /// Returns the first keys of a lease in ascending order. `read` finds the keys that it had before the batch.
    pub(crate) fn keys<E>(
        &self,
        id: LeaseId,
        after: Option<&Key>,
        keys_max: usize,
        read: impl FnOnce(LeaseKeyRange<'_>) -> Result<Vec<Key>, E>,
    ) -> Result<Vec<Key>, E> {
        let mut range = LeaseKeyRange { id, after, keys_max: keys_max.min(self.key_count(id)) };
        if range.keys_max == 0 {
            return Ok(Vec::new());
        }
        // Only an ending lease skips its deleted keys. For another one, the mark may be that of an earlier lease with the same id.
        if !self.takes_keys(id) {
            range.after =
                self.changes.deleted_until.get(&id).or_else(|| self.before.deleted_until.get(&id)).max(after);
        }
        range.overlay(self.changes.within(range), read)
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::{LeaseTerms, Ttl};

    use super::*;

    #[test]
    fn the_number_of_leases_is_limited() {
        let (leases, ids) = (Leases::default(), [LeaseId::random(), LeaseId::random()]);
        let [first, second] = ids.map(|id| Lease::new(LeaseTerms { id, ttl: Ttl::MIN, owner: None }, 0, 0));
        let mut draft = LeaseDraft { count: LEASES_MAX - 1, ..LeaseDraft::new(&leases) };
        assert_eq!([draft.grant(first), draft.grant(second.clone())], [Ok(()), Err(Refusal::TooManyLeases)]);
        draft.remove(ids[0]);
        assert_eq!(draft.grant(second), Ok(()));
    }
}
