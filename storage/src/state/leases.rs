//! The leases and the names of their keys. All are in memory, so that ending a lease needs no scan of the engine.
//!
//! Invariant: a key is attached to a lease exactly if its record names that lease.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use vaultdb_kv::limits::{LEASED_KEY_BYTES_MAX, LEASES_MAX};
use vaultdb_kv::{Key, Lease, LeaseId, LeaseStamp, LeaseTerms, Refusal, Ttl};

/// Memory of an attached key besides its name.
const KEY_OVERHEAD_BYTES: usize = 96;

/// Entries that change leases wait for it, so read a few thousand items at most.
pub type LeasesGuard<'s> = parking_lot::RwLockReadGuard<'s, Leases>;
pub(crate) type Attachment = (LeaseId, Key);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Leases {
    by_id: BTreeMap<LeaseId, Lease>,
    stamps: BTreeSet<LeaseStamp>,
    keys: BTreeSet<Attachment>,
    key_bytes: usize,
}

/// The last state of each changed lease, and whether each changed attachment exists.
#[derive(Debug, Default)]
pub(crate) struct LeaseChanges {
    pub(crate) leases: BTreeMap<LeaseId, Option<Lease>>,
    pub(crate) keys: BTreeMap<Attachment, bool>,
}

impl LeaseChanges {
    pub(crate) fn len(&self) -> usize {
        self.leases.len() + self.keys.len()
    }

    pub(crate) fn extend(&mut self, later: &Self) {
        self.leases.extend(later.leases.iter().map(|(id, lease)| (*id, lease.clone())));
        self.keys.extend(later.keys.iter().map(|(key, exists)| (key.clone(), *exists)));
    }
}

/// The memory that a key takes while it has a lease.
pub(crate) fn key_bytes(key: &Key) -> usize {
    key.as_bytes().len() + KEY_OVERHEAD_BYTES
}

fn first_attachment(id: LeaseId) -> Attachment {
    (id, Key::new(&b"\0"[..]).expect("the lowest key"))
}

impl Leases {
    pub fn count(&self) -> usize {
        self.by_id.len()
    }

    pub fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.by_id.get(&id)
    }

    /// In the order of their ids.
    pub fn after(&self, id: Option<LeaseId>) -> impl Iterator<Item = &Lease> {
        self.by_id.range((id.map_or(Unbounded, Excluded), Unbounded)).map(|(_, lease)| lease)
    }

    /// In the order of their stamps.
    pub fn stamped_after(&self, stamp: Option<LeaseStamp>) -> impl Iterator<Item = &Lease> {
        self.stamps.range((stamp.map_or(Unbounded, Excluded), Unbounded)).map(|stamp| &self.by_id[&stamp.id])
    }

    /// In ascending order.
    pub fn keys(&self, id: LeaseId, after: Option<Key>) -> impl Iterator<Item = &Key> {
        let first = after.map_or_else(|| Included(first_attachment(id)), |key| Excluded((id, key)));
        self.keys.range((first, Unbounded)).map_while(move |(lease, key)| (*lease == id).then_some(key))
    }

    pub(crate) fn insert(&mut self, lease: Lease) {
        self.stamps.insert(lease.stamp());
        self.by_id.insert(lease.terms.id, lease);
    }

    pub(crate) fn attach(&mut self, id: LeaseId, key: &Key) {
        // The original may be a slice that keeps a much larger buffer alive.
        let copy = Key::new(key.as_bytes().to_vec()).expect("it was a key before");
        if self.keys.insert((id, copy)) {
            self.key_bytes += key_bytes(key);
        }
    }

    pub(crate) fn replace_leases(&mut self, changes: &LeaseChanges) {
        for (id, lease) in &changes.leases {
            if let Some(old) = self.by_id.remove(id) {
                self.stamps.remove(&old.stamp());
            }
            if let Some(lease) = lease {
                self.insert(lease.clone());
            }
        }
    }

    pub(crate) fn move_keys<'c>(&mut self, keys: impl IntoIterator<Item = (&'c Attachment, &'c bool)>) {
        for (attachment @ (id, key), exists) in keys {
            if *exists {
                self.attach(*id, key);
            } else if self.keys.remove(attachment) {
                self.key_bytes -= key_bytes(key);
            }
        }
    }
}

/// The leases at some point of a batch of entries.
pub(crate) struct LeaseDraft<'s> {
    before: &'s Leases,
    pub(crate) changes: LeaseChanges,
    count: usize,
    key_bytes: usize,
}

impl<'s> LeaseDraft<'s> {
    pub(crate) fn new(before: &'s Leases) -> Self {
        Self { before, changes: LeaseChanges::default(), count: before.count(), key_bytes: before.key_bytes }
    }

    pub(crate) fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.changes.leases.get(&id).map_or_else(|| self.before.get(id), Option::as_ref)
    }

    pub(crate) fn takes_keys(&self, id: LeaseId) -> bool {
        self.get(id).is_some_and(|lease| !lease.is_ending)
    }

    pub(crate) fn has_room_for_keys(&self) -> bool {
        self.key_bytes < LEASED_KEY_BYTES_MAX
    }

    pub(crate) fn has_room_for(&self, key_bytes: u64) -> bool {
        key_bytes == 0 || self.key_bytes as u64 + key_bytes <= LEASED_KEY_BYTES_MAX as u64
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

    /// A key of the source may name a lease that had ended when the source was asked for it.
    pub(crate) fn ensure(&mut self, id: Option<LeaseId>) {
        if let Some(id) = id.filter(|id| self.get(*id).is_none()) {
            self.put(Lease { is_ending: true, ..Lease::new(LeaseTerms::of_source(id, Ttl::MIN), 0, 0) });
        }
    }

    /// No lease has keys.
    pub(crate) fn clear(&mut self) {
        self.changes.leases.values_mut().for_each(|lease| *lease = None);
        self.changes.leases.extend(self.before.by_id.keys().map(|id| (*id, None)));
        self.count = 0;
    }

    pub(crate) fn replace(&mut self, lease: Lease) {
        self.changes.leases.insert(lease.terms.id, Some(lease));
    }

    /// The lease exists and has no keys.
    pub(crate) fn remove(&mut self, id: LeaseId) {
        self.count -= 1;
        self.changes.leases.insert(id, None);
    }

    pub(crate) fn move_key(&mut self, key: &Key, from: Option<LeaseId>, to: Option<LeaseId>) {
        if let Some(id) = from.filter(|_| from != to) {
            self.key_bytes -= key_bytes(key);
            self.changes.keys.insert((id, key.clone()), false);
        }
        if let Some(id) = to.filter(|_| from != to) {
            self.key_bytes += key_bytes(key);
            self.changes.keys.insert((id, key.clone()), true);
        }
    }

    /// The first keys of a lease, in ascending order.
    pub(crate) fn keys(&self, id: LeaseId, keys_max: usize) -> Vec<Key> {
        let changed =
            self.changes.keys.range(first_attachment(id)..).take_while(|((lease, _), _)| *lease == id);
        let added = changed.filter_map(|((_, key), exists)| exists.then_some(key));
        let kept =
            self.before.keys(id, None).filter(|key| !self.changes.keys.contains_key(&(id, (*key).clone())));
        let mut keys: Vec<_> = kept.take(keys_max).chain(added.take(keys_max)).cloned().collect();
        keys.sort();
        keys.truncate(keys_max);
        keys
    }
}

#[cfg(test)]
mod tests {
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
