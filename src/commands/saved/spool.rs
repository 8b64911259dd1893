//! Keeps chosen keys in order, so that any number of them can be compared and read again in constant memory. Many keys go to a
//! temporary file.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::io;
use std::iter::from_fn;
use std::rc::Rc;

use bytes::{Buf, BufMut, Bytes};
use vaultdb_client::{Cluster, Item, KeyDiff, Keys, Listing, Operation, Txn, Versioned};
use vaultdb_etcd_data::{Sorted, Sorter};
use vaultdb_kv::{KeyBounds, LeaseId, Revision};

use crate::commands::progress;
use crate::failure::Failure;

/// Up to this size, a key that changes again replaces its earlier state in memory, and takes no further room on the disk.
const RECENT_BYTES_MAX: usize = 8 << 20;
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// Takes states of keys in any order. The last one of each key counts.
pub struct Spool {
    bounds: KeyBounds,
    recent: BTreeMap<Vec<u8>, Vec<u8>>,
    recent_bytes: usize,
    /// This is `None` while all keys fit into memory, so that a small input needs no writable directory.
    sorter: Option<Sorter>,
}

impl Spool {
    pub fn new(bounds: &KeyBounds) -> Self {
        Self { bounds: bounds.clone(), recent: BTreeMap::new(), recent_bytes: 0, sorter: None }
    }

    /// Ignores a key outside the bounds. `None` deletes the key.
    pub fn set(&mut self, key: &[u8], state: Option<Versioned>) -> Result<(), Failure> {
        if !self.bounds.contains(key) {
            return Ok(());
        }
        let encoded = state.map(encode).unwrap_or_default();
        self.recent_bytes += encoded.len();
        match self.recent.insert(key.to_vec(), encoded) {
            Some(replaced) => self.recent_bytes -= replaced.len(),
            None => self.recent_bytes += key.len() + ENTRY_OVERHEAD_BYTES,
        }
        if self.recent_bytes > RECENT_BYTES_MAX {
            self.sorter = Some(self.write_recent()?);
        }
        Ok(())
    }

    /// Adds the keys of a listing, each without its first `stripped_bytes`. Returns `false` if it has given up after `keys_max`.
    pub async fn add_listing(
        &mut self,
        mut listing: Listing,
        stripped_bytes: usize,
        keys_max: u64,
    ) -> Result<bool, Failure> {
        let progress = progress::of_keys("listing");
        let mut keys = 0;
        while let Some(items) = listing.next_page().await? {
            keys += items.len() as u64;
            if keys > keys_max {
                return Ok(false);
            }
            progress.set_position(keys);
            for Item { key, value, revision, lease } in items {
                let state = value.map(|value| Versioned { value, revision, created: 0, version: 0, lease });
                self.set(&key[stripped_bytes..], state)?;
            }
        }
        Ok(true)
    }

    pub fn finish(mut self, revision: Revision) -> Result<SortedKeys, Failure> {
        let sorted = match self.sorter {
            None => Stored::Memory(
                self.recent.into_iter().map(|(key, encoded)| (key.into(), encoded.into())).collect(),
            ),
            Some(_) => Stored::File(self.write_recent()?.finish().map_err(failed)?),
        };
        Ok(SortedKeys { revision, sorted })
    }

    /// Takes the sorter, and returns it with the recent keys added.
    fn write_recent(&mut self) -> Result<Sorter, Failure> {
        let begin = || Sorter::new(&std::env::temp_dir(), u64::MAX);
        let mut sorter = self.sorter.take().map_or_else(begin, Ok).map_err(failed)?;
        self.recent_bytes = 0;
        let mut recent = std::mem::take(&mut self.recent).into_iter();
        recent.try_for_each(|(key, encoded)| sorter.add(&key, &encoded)).map_err(failed)?;
        Ok(sorter)
    }
}

/// The chosen keys at one revision.
pub struct SortedKeys {
    pub revision: Revision,
    sorted: Stored,
}

enum Stored {
    Memory(Rc<[(Bytes, Bytes)]>),
    File(Sorted),
}

type Encoded = Box<dyn Iterator<Item = io::Result<(Bytes, Bytes)>>>;

impl Stored {
    fn entries(&self) -> io::Result<Encoded> {
        Ok(match self {
            Self::Memory(entries) => {
                let entries = Rc::clone(entries);
                Box::new((0..entries.len()).map(move |index| Ok(entries[index].clone())))
            }
            Self::File(sorted) => Box::new(
                sorted.entries()?.map(|entry| entry.map(|(key, encoded)| (key.into(), encoded.into()))),
            ),
        })
    }
}

impl SortedKeys {
    /// Reads a prefix from a cluster, by default in its current state. A listing does not tell `created` and `version`, so these are 0.
    pub async fn of_prefix(cluster: &Cluster, prefix: &[u8], at: Option<Revision>) -> Result<Self, Failure> {
        let mut spool = Spool::new(&KeyBounds::default());
        let listing = cluster.at(at).list(prefix).await?;
        let revision = listing.revision();
        spool.add_listing(listing, 0, u64::MAX).await?;
        spool.finish(revision)
    }

    /// Unlike a listing, this needs no right to the longer keys that begin with `key`.
    pub async fn of_key(cluster: &Cluster, key: &[u8], at: Option<Revision>) -> Result<Self, Failure> {
        let revision = match at {
            Some(revision) => revision,
            // Only a transaction tells at which revision a key is missing.
            None => {
                cluster
                    .txn(&Txn { then: vec![Operation::get(Keys::one(key))], ..Txn::default() })
                    .await?
                    .revision
            }
        };
        let mut spool = Spool::new(&KeyBounds::only(key));
        spool.set(key, cluster.at(revision).get(key).await?)?;
        spool.finish(revision)
    }

    pub fn entries(
        &self,
    ) -> Result<impl Iterator<Item = Result<(Bytes, Versioned), Failure>> + use<>, Failure> {
        let mut entries = self.sorted.entries().map_err(failed)?.peekable();
        Ok(from_fn(move || loop {
            let (key, encoded) = match entries.next()? {
                Ok(entry) => entry,
                Err(error) => return Some(Err(failed(error))),
            };
            let is_replaced = matches!(entries.peek(), Some(Ok((next, _))) if *next == key);
            if !is_replaced && !encoded.is_empty() {
                return Some(Ok((key, decode(encoded))));
            }
        }))
    }

    pub fn items(&self) -> Result<impl Iterator<Item = Result<Item, Failure>> + use<>, Failure> {
        let item = |(key, Versioned { value, revision, lease, .. })| Item {
            key,
            value: Some(value),
            revision,
            lease,
        };
        Ok(self.entries()?.map(move |entry| entry.map(item)))
    }

    /// The keys that have another value in `after`, or a lease in only one of the two, in byte order.
    pub fn changes_to(
        &self,
        after: &Self,
    ) -> Result<impl Iterator<Item = Result<KeyDiff, Failure>> + use<>, Failure> {
        let (mut old, mut new) = (self.entries()?.peekable(), after.entries()?.peekable());
        let mut next_pair = move || {
            let order = match (old.peek(), new.peek()) {
                (Some(Ok((old_key, _))), Some(Ok((new_key, _)))) => old_key.cmp(new_key),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                // Both have ended, or one has an error to return.
                _ => Ordering::Equal,
            };
            let (old_key, before) = old.next_if(|_| order.is_le()).transpose()?.unzip();
            let (new_key, after) = new.next_if(|_| order.is_ge()).transpose()?.unzip();
            Ok(old_key.or(new_key).map(|key| KeyDiff { key, before, after }))
        };
        Ok(from_fn(move || next_pair().transpose()).filter(|pair| !pair.as_ref().is_ok_and(is_unchanged)))
    }
}

fn is_unchanged(KeyDiff { before, after, .. }: &KeyDiff) -> bool {
    let contents =
        [before, after].map(|state| state.as_ref().map(|state| (&state.value, state.lease.is_some())));
    contents[0] == contents[1]
}

fn encode(Versioned { value, revision, created, version, lease }: Versioned) -> Vec<u8> {
    let mut encoded = Vec::from_iter([revision, created, version].into_iter().flat_map(u64::to_be_bytes));
    encoded.put_i64(lease.map_or(0, LeaseId::get));
    encoded.put(value);
    encoded
}

fn decode(mut encoded: Bytes) -> Versioned {
    let [revision, created, version] = [(); 3].map(|()| encoded.get_u64());
    let lease = LeaseId::new(encoded.get_i64());
    Versioned { value: encoded, revision, created, version, lease }
}

fn failed(error: io::Error) -> Failure {
    Failure::Other(format!("{error}. TMPDIR chooses another directory"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_state_of_each_chosen_key_counts_also_after_it_has_left_the_memory() {
        let large = "x".repeat(RECENT_BYTES_MAX);
        let keys = |states: &[(&str, Option<&str>)]| {
            let mut spool = Spool::new(&KeyBounds::prefix(b"a"));
            for (key, value) in states {
                let state = value.map(|value| vaultdb_kv::Versioned::new(value.to_owned().into(), 1).into());
                spool.set(key.as_bytes(), state).expect("room");
            }
            spool.finish(1).expect("room")
        };
        let (one, two, empty) = (Some("1"), Some("2"), Some(""));
        let old = keys(&[
            ("a1", one),
            ("a2", one),
            ("a3", one),
            ("a4", Some(&large)),
            ("a4", None),
            ("a2", two),
            ("b", one),
        ]);
        let new = keys(&[("a5", empty), ("a3", two), ("a2", two), ("a0", None), ("b", two)]);
        let changes = old.changes_to(&new).expect("readable").map(|change| change.expect("readable"));
        let shown = changes.map(|change| (change.key, change.before.is_some(), change.after.is_some()));
        assert_eq!(
            Vec::from_iter(shown),
            [("a1".into(), true, false), ("a3".into(), true, true), ("a5".into(), false, true)]
        );
    }
}
