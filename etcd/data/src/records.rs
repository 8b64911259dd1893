//! Finds the current keys and the leases in etcd's history.

use std::collections::BTreeSet;
use std::io;
use std::iter::{from_fn, Peekable};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use vaultdb_kv::backup::{Piece, Record};
use vaultdb_kv::limits::{KEY_BYTES_MAX, LEASES_MAX, VALUE_BYTES_MAX_MAX};
use vaultdb_kv::Sha256;
use vaultdb_kv::{Attribution, Key, KeyBounds, Lease, LeaseId, LeaseTerms, Ttl, Versioned};

use crate::bbolt::BoltFile;
use crate::error::{damaged, quoted, refused, Result};
use crate::schema::{decode, KeyValue, Position, StoredLease, KEYS, LEASES};
use crate::sort::{Entry, Sorted, Sorter};

/// A piece ends with the record that makes it this large.
const PIECE_BYTES: usize = 256 << 10;
/// The size of a record in memory, besides its key and value.
const RECORD_OVERHEAD_BYTES: usize = 128;
const PIECE_LEASES_MAX: usize = 1_000;

pub(crate) fn pieces(
    file: &BoltFile,
    revoked: &BTreeSet<i64>,
    bounds: &KeyBounds,
    scratch_dir: &Path,
) -> Result<impl Iterator<Item = Result<Piece>> + use<>> {
    let (ended, leases): (Vec<_>, Vec<_>) =
        read_leases(file)?.into_iter().partition(|lease| revoked.contains(&lease.id));
    let mut changes = sort_changes(file, bounds, scratch_dir)?.entries()?.peekable();
    let mut sent_leases = 0;
    Ok(from_fn(move || {
        if let Some(next) = leases[sent_leases..].chunks(PIECE_LEASES_MAX).next() {
            sent_leases += next.len();
            return Some(Ok(Piece::Leases(next.iter().filter_map(lease).collect())));
        }
        changes.peek()?;
        Some(next_block(&mut changes, &leases, &ended).map(Piece::Block))
    }))
}

/// Returns the leases in the order of their ids.
fn read_leases(file: &BoltFile) -> Result<Vec<StoredLease>> {
    let mut leases = Vec::new();
    file.scan(LEASES, |key, value| {
        let lease: StoredLease = decode("a lease", value)?;
        if key != lease.id.to_be_bytes() || lease.id == 0 {
            return Err(damaged(format!("the lease {:x} is stored under another id", lease.id)));
        }
        if leases.len() == LEASES_MAX {
            return Err(refused(format!("it has more than the {LEASES_MAX} leases that VaultDB can hold")));
        }
        leases.push(lease);
        Ok(())
    })?;
    leases.sort_unstable_by_key(|lease| lease.id);
    Ok(leases)
}

fn lease(stored: &StoredLease) -> Option<Lease> {
    let ttl = |seconds: i64| Ttl::covering(Duration::from_secs(seconds.max(0).cast_unsigned()));
    let terms = LeaseTerms::of_source(LeaseId::new(stored.id)?, ttl(stored.ttl_s));
    let saved_remaining = (stored.remaining_s > 0).then(|| ttl(stored.remaining_s));
    Some(Lease { saved_remaining, ..Lease::new(terms, 0, 0) })
}

/// Sorts the changes by key, and then by revision. A delete has no value.
fn sort_changes(file: &BoltFile, bounds: &KeyBounds, scratch_dir: &Path) -> Result<Sorted> {
    let mut sorter = Sorter::new(scratch_dir, u64::MAX)?;
    file.scan(KEYS, |position, stored| {
        let Position { revision, is_delete, .. } = Position::decode(position)?;
        // `etcdutl snapshot restore --bump-revision` marks its revision like this.
        if stored.is_empty() {
            return Ok(());
        }
        let change: KeyValue = decode("a key", stored.clone())?;
        let is_first = change.version == 1 && change.created == revision;
        let is_later = change.version > 1 && change.created < revision;
        let is_valid_put = change.revision == revision && (is_first || is_later);
        if change.key.is_empty() || !(is_delete || is_valid_put) {
            return Err(damaged(format!(
                "the key {} at revision {revision} is invalid",
                quoted(&change.key)
            )));
        }
        if !bounds.contains(&change.key) {
            return Ok(());
        }
        // A key that is too long is refused later, unless it was deleted. Until then it must not take more memory than others.
        let shortened =
            change.key.get(..=KEY_BYTES_MAX).map(|start| [start, &Sha256::of(&change.key)].concat());
        Ok(sorter.add(shortened.as_deref().unwrap_or(&change.key), if is_delete { &[] } else { &stored })?)
    })?;
    Ok(sorter.finish()?)
}

fn next_block(
    changes: &mut Peekable<impl Iterator<Item = io::Result<Entry>>>,
    leases: &[StoredLease],
    ended: &[StoredLease],
) -> Result<Vec<Record>> {
    let mut records = Vec::new();
    let mut bytes = 0;
    while let Some((key, stored)) = changes.next_if(|_| bytes < PIECE_BYTES).transpose()? {
        let is_replaced = matches!(changes.peek(), Some(Ok((next, _))) if *next == key);
        if is_replaced || stored.is_empty() {
            continue;
        }
        let stored_bytes = stored.len();
        let current: KeyValue = decode("a key", Bytes::from(stored))?;
        if !has_lease(ended, current.lease) {
            bytes += stored_bytes + RECORD_OVERHEAD_BYTES;
            records.push(record(current, leases)?);
        }
    }
    Ok(records)
}

fn has_lease(sorted: &[StoredLease], id: i64) -> bool {
    sorted.binary_search_by_key(&id, |lease| lease.id).is_ok()
}

fn record(stored: KeyValue, leases: &[StoredLease]) -> Result<Record> {
    let KeyValue { key, created, revision, version, value, lease } = stored;
    // etcd, too, keeps a key whose lease is missing, and it never expires.
    let lease = LeaseId::new(lease).filter(|_| has_lease(leases, lease));
    match Key::new(key.clone()) {
        Ok(key) if value.len() <= VALUE_BYTES_MAX_MAX => {
            Ok((key, Versioned { value, revision, created, version, lease }, Attribution::default()))
        }
        _ => Err(refused(format!(
            "the key {} has {} bytes and its value {}, but the limits are {KEY_BYTES_MAX} and \
             {VALUE_BYTES_MAX_MAX}: delete it in etcd",
            quoted(&key),
            key.len(),
            value.len()
        ))),
    }
}
