//! Remembers the idempotency keys whose records were discarded before the end of their retention.
//!
//! Invariant: a key is remembered for at least the retention, so its request is not applied again. A key takes 8 bytes here, and a
//! record about 200. If two keys have the same hash, the later request gets an unknown outcome, which is never wrong.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// The retention is divided into this many periods. The keys of a period expire together, so a search has few places to look.
const PERIODS_PER_RETENTION: u64 = 4;
/// The hashes of a period are divided by this many of their first bits, so that an insertion moves little memory.
const SHARD_BITS: u32 = 12;

/// Returns the time for which a key is remembered at most.
pub(crate) fn lifetime_ms_max(retention_ms: u64) -> u64 {
    retention_ms + period_ms(retention_ms)
}

fn period_ms(retention_ms: u64) -> u64 {
    retention_ms.div_ceil(PERIODS_PER_RETENTION)
}

pub(crate) fn hash_of(key: &str) -> u64 {
    xxh3_64(key.as_bytes())
}

/// The keys of records that were discarded together. A block is the unit in which they are stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Block {
    /// The keys expire at this reading of the [`Clock`](super::idempotency::Clock).
    pub(crate) expiry_ms: u64,
    pub(crate) hashes: Vec<u64>,
}

impl Block {
    /// `newest_ms` is the time of the newest of the records.
    pub(crate) fn new(hashes: Vec<u64>, newest_ms: u64, retention_ms: u64) -> Self {
        let expiry_ms = newest_ms.saturating_add(retention_ms);
        let end_of_period = expiry_ms.checked_next_multiple_of(period_ms(retention_ms));
        Self { expiry_ms: end_of_period.unwrap_or(u64::MAX), hashes }
    }
}

/// The keys that expire at the same time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Period {
    expiry_ms: u64,
    /// The log indexes under which the blocks are stored.
    blocks: Vec<u64>,
    count: usize,
    /// Each shard is sorted. A hash table would take twice the memory.
    shards: Vec<Vec<u64>>,
}

impl Period {
    fn new(expiry_ms: u64) -> Self {
        Self { expiry_ms, blocks: Vec::new(), count: 0, shards: vec![Vec::new(); 1 << SHARD_BITS] }
    }

    fn contains(&self, hash: u64) -> bool {
        self.shards[shard_of(hash)].binary_search(&hash).is_ok()
    }

    fn insert(&mut self, hash: u64) {
        let shard = &mut self.shards[shard_of(hash)];
        if shard.len() == shard.capacity() {
            // The usual doubling would leave a third of the memory unused.
            shard.reserve_exact(shard.len() / 8 + 2);
        }
        let position = shard.partition_point(|known| *known < hash);
        shard.insert(position, hash);
        self.count += 1;
    }
}

fn shard_of(hash: u64) -> usize {
    (hash >> (u64::BITS - SHARD_BITS)) as usize
}

/// The periods are in the order of their expiry.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct DiscardedKeys(VecDeque<Period>);

impl DiscardedKeys {
    /// Adds the block that is stored under `index`. It must be newer than all others.
    pub(crate) fn push(&mut self, index: u64, block: &Block) {
        if self.0.back().is_none_or(|newest| newest.expiry_ms < block.expiry_ms) {
            self.0.push_back(Period::new(block.expiry_ms));
        }
        let period = self.0.back_mut().expect("a period was added if there was none");
        period.blocks.push(index);
        block.hashes.iter().for_each(|hash| period.insert(*hash));
    }

    pub(crate) fn contains(&self, hash: u64, now_ms: u64) -> bool {
        self.0.iter().any(|period| now_ms < period.expiry_ms && period.contains(hash))
    }

    pub(crate) fn count(&self) -> usize {
        self.0.iter().map(|period| period.count).sum()
    }

    /// Returns the indexes of the blocks that [`DiscardedKeys::expire`] would remove.
    pub(crate) fn expired_blocks(&self, now_ms: u64) -> impl Iterator<Item = u64> + '_ {
        let expired = self.0.iter().take_while(move |period| period.expiry_ms <= now_ms);
        expired.flat_map(|period| period.blocks.iter().copied())
    }

    pub(crate) fn expire(&mut self, now_ms: u64) {
        self.0.retain(|period| now_ms < period.expiry_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETENTION_MS: u64 = 1_000;

    #[test]
    fn a_key_lives_for_the_retention_and_at_most_a_period_longer() {
        for at_ms in [0, 1, 249, 250, 251, 7_777] {
            let mut keys = DiscardedKeys::default();
            keys.push(7, &Block::new(vec![hash_of("a")], at_ms, RETENTION_MS));
            assert!(keys.contains(hash_of("a"), at_ms + RETENTION_MS - 1), "{at_ms}");
            assert!(!keys.contains(hash_of("b"), at_ms), "{at_ms}");
            let end_ms = at_ms + lifetime_ms_max(RETENTION_MS);
            assert!(!keys.contains(hash_of("a"), end_ms), "{at_ms}");
            assert_eq!(Vec::from_iter(keys.expired_blocks(end_ms)), [7]);
            keys.expire(end_ms);
            assert_eq!(keys.count(), 0);
        }
    }

    #[test]
    fn a_key_takes_little_more_than_its_hash() {
        let count = 500_000;
        let hashes: Vec<u64> = (0..count).map(|number| hash_of(&number.to_string())).collect();
        let mut keys = DiscardedKeys::default();
        keys.push(1, &Block::new(hashes.clone(), 0, RETENTION_MS));
        assert!(hashes.iter().all(|hash| keys.contains(*hash, 0)));
        let capacity: usize = keys.0[0].shards.iter().map(Vec::capacity).sum();
        assert!(capacity <= count * 9 / 8, "{capacity}");
    }
}
