//! Plans the ranges in which keys are read.
//!
//! For each page, etcd counts all keys up to the end of the range, and writes wait meanwhile. Without ends, n keys would cost it
//! n² steps. So the keys are treated as a binary trie: while much of a range is left, the next page ends with the smallest
//! subtree that contains the last one. Once a subtree is read, the one around it goes on.
//!
//! Invariant: the ranges cover the given bounds without gaps, and no other key.

use vaultdb_kv::KeyBounds;

/// A range is narrowed if it has more keys than so many pages.
const COUNTED_PAGES_MAX: u64 = 8;
/// Nested ranges. With more, etcd only counts more.
const ENDS_MAX: usize = 64;

pub(super) struct KeyRanges {
    /// Of the next range; `None` after the last one.
    start: Option<Vec<u8>>,
    /// Of the subtrees around `start`, the innermost one last.
    ends: Vec<Vec<u8>>,
    /// No range goes beyond this.
    upper: Option<Vec<u8>>,
    last_key: Vec<u8>,
}

/// What a request has returned, if that was any key.
pub(super) struct Found<'a> {
    pub(super) first_key: &'a [u8],
    pub(super) last_key: &'a [u8],
    pub(super) keys: u64,
    /// In the whole range.
    pub(super) count: u64,
}

impl KeyRanges {
    pub(super) fn within(KeyBounds { lower, upper }: KeyBounds) -> Self {
        // etcd refuses an empty key, so the smallest one is a zero byte.
        Self { start: Some(lower.max(vec![0])), ends: Vec::new(), upper, last_key: Vec::new() }
    }

    /// The first one covers the whole bounds.
    pub(super) fn current(&self) -> Option<KeyBounds> {
        Some(KeyBounds { lower: self.start.clone()?, upper: self.end().cloned() })
    }

    fn end(&self) -> Option<&Vec<u8>> {
        self.ends.last().or(self.upper.as_ref())
    }

    pub(super) fn advance(&mut self, found: Option<Found<'_>>) {
        let Some(Found { first_key, last_key, keys, count }) = found else {
            self.start = self.ends.pop();
            return;
        };
        if count > COUNTED_PAGES_MAX * keys {
            // The outer one has the later siblings of the inner one.
            self.narrow(subtree_end(&self.last_key, last_key));
            self.narrow(subtree_end(first_key, last_key));
        }
        self.last_key = last_key.to_vec();
        self.start = if count > keys { Some([last_key, &[0]].concat()) } else { self.ends.pop() };
    }

    fn narrow(&mut self, end: Option<Vec<u8>>) {
        let is_inside = |end: &Vec<u8>| self.end().is_none_or(|outer| end < outer);
        let end = end.filter(|end| is_inside(end) && self.ends.len() < ENDS_MAX);
        self.ends.extend(end);
    }
}

/// The end of all keys that begin with the bits that these two share. `None` if they have no end, or if the two are equal.
fn subtree_end(low: &[u8], high: &[u8]) -> Option<Vec<u8>> {
    let shared_bytes = low.iter().zip(high).take_while(|(low, high)| low == high).count();
    let mut prefix = high.get(..=shared_bytes)?.to_vec();
    let differing_bits = low.get(shared_bytes).map_or(u8::MAX, |byte| byte ^ high[shared_bytes]);
    prefix[shared_bytes] |= u8::MAX >> differing_bits.leading_zeros();
    KeyBounds::prefix(&prefix).upper
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of requests, and of the keys that etcd would count.
    fn read_all(mut keys: Vec<Vec<u8>>, limit: usize) -> (usize, usize) {
        keys.sort();
        keys.dedup();
        let position = |bound: Vec<u8>| keys.partition_point(|key| *key < bound);
        let (mut ranges, mut read, mut requests, mut counted) =
            (KeyRanges::within(KeyBounds::prefix(b"")), 0, 0, 0);
        while let Some(KeyBounds { lower, upper }) = ranges.current() {
            assert!(upper.as_ref().is_none_or(|upper| lower < *upper));
            assert_eq!(position(lower), read, "no key is skipped or repeated");
            let range = &keys[read..upper.map_or(keys.len(), position)];
            let page = &range[..range.len().min(limit)];
            ranges.advance(page.last().map(|last_key| Found {
                first_key: &page[0],
                last_key,
                keys: page.len() as u64,
                count: range.len() as u64,
            }));
            (read, requests, counted) = (read + page.len(), requests + 1, counted + range.len());
        }
        assert_eq!(read, keys.len());
        (requests, counted)
    }

    #[test]
    fn every_key_is_read_once() {
        let bytes = [0, 1, 0x7f, 0x80, 0xfe, 0xff];
        let mut keys = vec![Vec::new()];
        for _ in 0..4 {
            let longer = keys.iter().flat_map(|key| bytes.map(|byte| [&key[..], &[byte]].concat()));
            keys = longer.chain([Vec::new()]).collect();
        }
        keys.retain(|key| !key.is_empty());
        for (limit, step) in
            [1, 2, 3, 7, 50].into_iter().flat_map(|limit| [1, 2, 11].map(|step| (limit, step)))
        {
            read_all(keys.iter().step_by(step).cloned().collect(), limit);
        }
        assert_eq!(read_all(Vec::new(), 1), (1, 0));
    }

    #[test]
    fn no_range_leaves_the_bounds() {
        let bounds = KeyBounds { lower: b"a".to_vec(), upper: Some(b"c".to_vec()) };
        let mut ranges = KeyRanges::within(bounds.clone());
        // The subtree of these two keys ends at "d".
        ranges.advance(Some(Found { first_key: b"a", last_key: b"b", keys: 2, count: 100 }));
        assert_eq!(ranges.current(), Some(KeyBounds { lower: b"b\0".to_vec(), ..bounds }));
        ranges.advance(None);
        assert_eq!(ranges.current(), None);
    }

    /// Without ends, each key would be counted 500 times on average.
    #[test]
    fn etcd_counts_each_key_only_a_few_times() {
        const KEYS: u32 = 50_000;
        const LIMIT: usize = 50;
        let layouts: [fn(u32) -> Vec<u8>; 3] = [
            |number| format!("key/{number:08}").into(),
            |number| number.wrapping_mul(0x9e37_79b1).to_be_bytes().into(),
            |number| {
                let (kind, hash) =
                    (["events", "pods", "secrets"][number as usize % 3], number.wrapping_mul(0x9e37_79b1));
                format!("/registry/{kind}/team-{}/a-long-name-{hash:x}", number % 70).into()
            },
        ];
        for layout in layouts {
            let (requests, counted) = read_all((0..KEYS).map(layout).collect(), LIMIT);
            let (pages, times) = (KEYS as usize / LIMIT, counted / KEYS as usize);
            assert!(requests < 2 * pages && times < 25, "{requests} requests count each key {times} times");
        }
    }
}
