//! Reads and writes the leases and the names of their keys, see [`key_layout`].

use rocksdb::{WriteBatch, DB};
use vaultdb_kv::{Key, KeyBounds, LeaseId};

use super::{metadata, scan};
use crate::engine::key_layout;
use crate::error::{ReadFailure, StorageError};
use crate::state::leases::{LeaseChanges, LeaseKeyRange, Leases};

/// Removed entries in a row that a thread which must not wait may step over.
const QUICK_SKIPS_MAX: u64 = 1_000;

/// With an empty `key`, that of the lease itself.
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
        match id_and_key.split_first_chunk().map(|(id, key)| (LeaseId::new(i64::from_be_bytes(*id)), key)) {
            Some((Some(_), [])) => leases.insert(key_layout::decode("a lease", stored)?),
            Some((Some(id), key)) => leases.count_key(id, key),
            _ => return Err(StorageError::corrupt("a lease", "it has no id")),
        }
        Ok(())
    })?;
    Ok(leases)
}

pub(crate) fn keys(db: &DB, range: LeaseKeyRange<'_>, may_wait: bool) -> Result<Vec<Key>, ReadFailure> {
    let mut options = scan::read_options(may_wait);
    if !may_wait {
        options.set_max_skippable_internal_keys(QUICK_SKIPS_MAX);
    }
    let (prefix, mut keys) = (engine_key(range.id, &[]), Vec::new());
    let lower = [&prefix[..], range.after.map_or(&[][..], Key::as_bytes), &[0]].concat();
    let upper = KeyBounds::prefix(&prefix).upper.expect("the prefix begins with a zero");
    scan::scan(db, options, (lower, upper), false, |stored, _| {
        keys.push(key_layout::copy_key(&stored[prefix.len()..])?);
        Ok(keys.len() < range.keys_max)
    })?;
    Ok(keys)
}
