//! Cache of existing keys: a segmented LRU in shards, bounded by bytes.
//!
//! Invariant: no entry is older than the last published write of its key. The danger is a stale fill: a reader
//! fetches the old value, a write replaces it, then the reader caches the old value. Therefore a miss returns the
//! epoch of its shard, every write to the shard increments the epoch, and a fill with an outdated epoch is dropped.

mod segmented_lru;

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use vaultdb_kv::Versioned;

use self::segmented_lru::{entry_bytes, SegmentedLru};

const SHARDS_MAX: usize = 16;
/// A smaller shard would hold too few entries to be worth its lock.
const SHARD_BYTES_MIN: usize = 16 << 10;
/// An entry may take up to 1/8 of its shard, so that one large value cannot evict everything else.
const ENTRY_SHARE: usize = 8;
/// Part of a shard reserved for entries that were read more than once: docs/design/reads.md#adr-9-cache-policy.
const PROTECTED_PERCENT: usize = 80;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize)]
pub struct CacheStats {
    pub entries: u64,
    pub bytes: u64,
    pub hits: u64,
    pub misses: u64,
}

/// Allows to cache the value read after a miss, unless the shard is written to in the meantime.
#[derive(Debug)]
#[must_use]
pub(crate) struct FillToken {
    shard: usize,
    epoch: u64,
}

#[derive(Debug)]
pub(crate) enum Found {
    Hit(Versioned),
    Miss(FillToken),
}

struct Shard {
    entries: SegmentedLru,
    epoch: u64,
}

pub(crate) struct Cache {
    shards: Box<[Mutex<Shard>]>,
    hasher: RandomState,
    shard_bytes_max: usize,
    hits: AtomicU64,
    misses: AtomicU64,
}

impl Cache {
    /// With `bytes_max` 0 the cache stores nothing.
    pub(crate) fn new(bytes_max: usize) -> Self {
        let shards = (bytes_max / SHARD_BYTES_MIN).clamp(1, SHARDS_MAX);
        // Rounded down to a power of two, so that a mask selects the shard.
        let count = 1 << shards.ilog2();
        let shard_bytes_max = bytes_max / count;
        let shard = |_| {
            let entries = SegmentedLru::new(shard_bytes_max, PROTECTED_PERCENT);
            Mutex::new(Shard { entries, epoch: 0 })
        };
        Self {
            shards: (0..count).map(shard).collect(),
            hasher: RandomState::new(),
            shard_bytes_max,
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
        }
    }

    /// Looks up a key. After a miss, read the engine, then call [`Cache::complete_fill`].
    pub(crate) fn begin_fill(&self, key: &[u8]) -> Found {
        let index = self.shard_of(key);
        let mut shard = self.shards[index].lock();
        if let Some(found) = shard.entries.get(key) {
            drop(shard);
            self.hits.fetch_add(1, Ordering::Relaxed);
            return Found::Hit(found);
        }
        let epoch = shard.epoch;
        drop(shard);
        self.misses.fetch_add(1, Ordering::Relaxed);
        Found::Miss(FillToken { shard: index, epoch })
    }

    /// Caches the value unless the shard was written to since the miss. Returns whether it was cached.
    pub(crate) fn complete_fill(&self, token: FillToken, key: &[u8], read: &Versioned) -> bool {
        let mut shard = self.shards[token.shard].lock();
        shard.epoch == token.epoch && self.put(&mut shard, key, read)
    }

    /// Called for each written key, after the engine has the write and before its revision is published. Updates
    /// the key if it is cached: only reads add entries, since a new write is still in the engine's memory.
    pub(crate) fn update(&self, key: &[u8], written: impl FnOnce() -> Option<Versioned>) {
        let mut shard = self.shards[self.shard_of(key)].lock();
        shard.epoch += 1;
        if shard.entries.peek(key).is_some() {
            match written() {
                Some(written) => _ = self.put(&mut shard, key, &written),
                None => shard.entries.remove(key),
            }
        }
    }

    /// Removes all entries and invalidates all fills in progress.
    pub(crate) fn clear(&self) {
        for shard in &self.shards {
            let mut shard = shard.lock();
            shard.epoch += 1;
            shard.entries.clear();
        }
    }

    pub(crate) fn stats(&self) -> CacheStats {
        let mut stats = CacheStats {
            hits: self.hits.load(Ordering::Relaxed),
            misses: self.misses.load(Ordering::Relaxed),
            ..CacheStats::default()
        };
        for shard in &self.shards {
            let shard = shard.lock();
            stats.entries += shard.entries.len() as u64;
            stats.bytes += shard.entries.bytes() as u64;
        }
        stats
    }

    fn shard_of(&self, key: &[u8]) -> usize {
        // The cast keeps the low bits, which is all that the mask needs.
        self.hasher.hash_one(key) as usize & (self.shards.len() - 1)
    }

    fn put(&self, shard: &mut Shard, key: &[u8], found: &Versioned) -> bool {
        if entry_bytes(key, &found.value) > self.shard_bytes_max / ENTRY_SHARE {
            // A cached value would be outdated.
            shard.entries.remove(key);
            return false;
        }
        // Copied, since `value` may be a slice that keeps a much larger buffer alive.
        let value = Bytes::copy_from_slice(&found.value);
        shard.entries.put(key, Versioned { value, ..*found });
        true
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::Revision;

    use super::*;

    fn versioned(value: &'static [u8], revision: Revision) -> Versioned {
        Versioned::new(Bytes::from_static(value), revision)
    }

    fn miss(cache: &Cache, key: &[u8]) -> FillToken {
        match cache.begin_fill(key) {
            Found::Miss(token) => token,
            Found::Hit(found) => panic!("unexpected hit: {found:?}"),
        }
    }

    /// Reads a key whose value in the engine is `value`.
    fn read(cache: &Cache, key: &[u8], revision: Revision, value: Bytes) {
        if let Found::Miss(token) = cache.begin_fill(key) {
            cache.complete_fill(token, key, &Versioned::new(value, revision));
        }
    }

    fn hit(cache: &Cache, key: &[u8]) -> Option<Versioned> {
        match cache.begin_fill(key) {
            Found::Hit(found) => Some(found),
            Found::Miss(_) => None,
        }
    }

    #[test]
    fn clear_invalidates_fills_in_every_shard() {
        let cache = Cache::new(1 << 20);
        let keys: Vec<Vec<u8>> = (0u16..200).map(|i| i.to_be_bytes().to_vec()).collect();
        let tokens: Vec<FillToken> = keys.iter().map(|key| miss(&cache, key)).collect();
        cache.clear();
        for (key, token) in keys.iter().zip(tokens) {
            assert!(!cache.complete_fill(token, key, &versioned(b"old", 1)));
        }
        assert_eq!(cache.stats().entries, 0);
    }

    #[test]
    fn zero_bytes_disable_the_cache() {
        let cache = Cache::new(0);
        read(&cache, b"k", 1, Bytes::new());
        assert_eq!(hit(&cache, b"k"), None);
    }

    proptest::proptest! {
        /// A scan of any number of keys of any size does not evict keys that were read twice.
        #[test]
        fn scans_do_not_evict_frequent_keys(
            hot in 1u32..60,
            scanned in proptest::collection::vec(0usize..3_000, 0..2_000),
        ) {
            let cache = Cache::new(SHARD_BYTES_MIN);
            let key = |i: u32| i.to_be_bytes();
            for _ in 0..2 {
                (0..hot).for_each(|i| read(&cache, &key(i), 1, Bytes::from_static(b"hot")));
            }
            for (i, bytes) in (hot..).zip(&scanned) {
                read(&cache, &key(i), 1, Bytes::from(vec![0; *bytes]));
            }
            for i in 0..hot {
                proptest::prop_assert_eq!(hit(&cache, &key(i)), Some(versioned(b"hot", 1)));
            }
        }

        /// A hit returns the last written value, whatever the order of reads, writes, deletes and fills. The size is
        /// exact and bounded, and a value that was just cached is found. Some are too large to be cached.
        #[test]
        fn hits_return_the_last_write(steps in proptest::collection::vec((0u8..5, 0u8..40, 0usize..2_200), 0..2_000)) {
            let cache = Cache::new(SHARD_BYTES_MIN);
            let mut engine = std::collections::BTreeMap::new();
            let mut pending_fill: Option<(FillToken, u8, Option<Versioned>)> = None;
            for (revision, (step, key, bytes)) in (1u64..).zip(steps) {
                match step {
                    0 => {
                        let value = Bytes::from(vec![key; bytes]);
                        cache.update(&[key], || Some(Versioned::new(value.clone(), revision)));
                        engine.insert(key, Versioned::new(value, revision));
                    }
                    1 => {
                        cache.update(&[key], || None);
                        engine.remove(&key);
                    }
                    2 => if let Some((token, key, Some(found))) = pending_fill.take()
                        && cache.complete_fill(token, &[key], &found)
                    {
                        proptest::prop_assert_eq!(hit(&cache, &[key]), Some(found));
                    },
                    3.. => match cache.begin_fill(&[key]) {
                        Found::Hit(found) => proptest::prop_assert_eq!(Some(&found), engine.get(&key)),
                        Found::Miss(token) => pending_fill = Some((token, key, engine.get(&key).cloned())),
                    },
                }
                proptest::prop_assert!(cache.stats().bytes <= SHARD_BYTES_MIN as u64);
            }
            (0..40u8).for_each(|key| cache.update(&[key], || None));
            proptest::prop_assert_eq!((cache.stats().entries, cache.stats().bytes), (0, 0));
        }
    }
}
