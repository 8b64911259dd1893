//! Reads and writes the leases and the names of their keys, see [`key_layout`].

use rocksdb::{ReadOptions, WriteBatch, DB};
use vaultdb_kv::{Key, KeyBounds, Lease, LeaseId};

use super::{metadata, scan};
use crate::engine::key_layout;
use crate::error::{ReadFailure, StorageError};
use crate::state::leases::{LeaseChanges, LeaseKeyRange, Leases};

/// A thread that must not wait may step over this many removed entries in a row.
const QUICK_SKIPS_MAX: u64 = 1_000;

/// Returns the engine's key that attaches `key` to a lease. An empty `key` gives that of the lease itself.
pub(super) fn engine_key(id: LeaseId, key: &[u8]) -> Vec<u8> {
    [key_layout::LEASE, &id.get().to_be_bytes(), key].concat()
}

pub(super) fn put(batch: &mut WriteBatch, changes: &LeaseChanges) {
    let mut put = |key, value: Option<Vec<u8>>| match value {
        Some(value) => batch.put(key, value),
        None => batch.delete(key),
    };
    for (id, lease) in &changes.leases {
        put(engine_key(*id, &[]), lease.as_ref().map(key_layout::encode));
    }
    for ((id, key), exists) in &changes.keys {
        put(engine_key(*id, key.as_bytes()), exists.then(Vec::new));
    }
}

pub(crate) fn load(db: &DB) -> Result<Leases, StorageError> {
    let mut leases = Leases::default();
    metadata::for_each_under(db, key_layout::LEASE, |id_and_key, stored| {
        match split(id_and_key)? {
            (_, []) => leases.insert(key_layout::decode("a lease", stored)?),
            (id, key) => leases.count_key(id, key),
        }
        Ok(())
    })?;
    Ok(leases)
}

/// Returns the next leases in the order of their engine keys, without those that are ending.
pub(super) fn page(
    db: &DB,
    mut options: ReadOptions,
    after: Option<LeaseId>,
    leases_max: usize,
) -> Result<Vec<Lease>, StorageError> {
    options.set_iterate_upper_bound(end_of(key_layout::LEASE));
    let mut cursor = db.raw_iterator_opt(options);
    cursor.seek(after.map_or_else(|| key_layout::LEASE.to_vec(), |id| end_of(&engine_key(id, &[]))));
    let mut leases = Vec::new();
    while let Some((key, stored)) = cursor.item().filter(|_| leases.len() < leases_max) {
        let (id, attached) = split(&key[key_layout::LEASE.len()..])?;
        if attached.is_empty() {
            let lease: Lease = key_layout::decode("a lease", stored)?;
            if !lease.is_ending() {
                leases.push(lease);
            }
            cursor.next();
        } else {
            // A lease may have millions of keys.
            cursor.seek(end_of(&engine_key(id, &[])));
        }
    }
    cursor.status()?;
    Ok(leases)
}

/// Returns the id of a lease, and the name of its key. The name is empty in the entry of the lease itself.
fn split(id_and_key: &[u8]) -> Result<(LeaseId, &[u8]), StorageError> {
    let parts = id_and_key.split_first_chunk();
    let parts = parts.and_then(|(id, key)| Some((LeaseId::new(i64::from_be_bytes(*id))?, key)));
    parts.ok_or_else(|| StorageError::corrupt("a lease", "it has no id"))
}

/// Returns the lowest engine key above all that have this prefix.
fn end_of(prefix: &[u8]) -> Vec<u8> {
    KeyBounds::prefix(prefix).upper.expect("the prefix begins with a zero")
}

pub(crate) fn keys(db: &DB, range: LeaseKeyRange<'_>, may_wait: bool) -> Result<Vec<Key>, ReadFailure> {
    let mut options = scan::read_options(may_wait);
    if !may_wait {
        options.set_max_skippable_internal_keys(QUICK_SKIPS_MAX);
    }
    let prefix = engine_key(range.id, &[]);
    let mut keys = Vec::new();
    let lower = [&prefix[..], range.after.map_or(&[][..], Key::as_bytes), &[0]].concat();
    scan::scan(db, options, (lower, end_of(&prefix)), false, |stored, _| {
        keys.push(key_layout::copy_key(&stored[prefix.len()..])?);
        Ok(keys.len() < range.keys_max)
    })?;
    Ok(keys)
}
