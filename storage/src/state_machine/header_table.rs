//! The headers of recently written keys. Every write needs that of its key, and a lookup in RocksDB takes ten times as long.
//!
//! Invariant: a header that is found is that of the key's last write.

use hashbrown::HashMap;

use crate::state::record::Header;

/// About 130,000 short keys.
const GENERATION_BYTES_MAX: usize = 12 << 20;
/// Memory of an entry besides its key: a slot in a table that is not full.
const ENTRY_OVERHEAD_BYTES: usize = 80;

/// Two generations approximate an LRU cache without its list: when the young one is full, the old one is dropped.
#[derive(Default)]
pub(super) struct HeaderTable {
    young: HashMap<Box<[u8]>, Header>,
    old: HashMap<Box<[u8]>, Header>,
    young_bytes: usize,
}

impl HeaderTable {
    pub(super) fn get(&self, key: &[u8]) -> Option<Header> {
        self.young.get(key).or_else(|| self.old.get(key)).copied()
    }

    pub(super) fn insert(&mut self, key: &[u8], header: Header) {
        if let Some(known) = self.young.get_mut(key) {
            *known = header;
            return;
        }
        if self.young_bytes >= GENERATION_BYTES_MAX {
            std::mem::swap(&mut self.young, &mut self.old);
            self.young.clear();
            self.young_bytes = 0;
        }
        self.young.insert(key.into(), header);
        self.young_bytes += key.len() + ENTRY_OVERHEAD_BYTES;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_current_and_their_memory_is_bounded() {
        let key = |number: u64| number.to_be_bytes().repeat(512);
        let mut table = HeaderTable::default();
        for number in 0..10_000 {
            table.insert(&key(number), Header::plain(number));
            if number % 1_000 == 0 {
                table.insert(b"again", Header::plain(number));
            }
            assert_eq!(table.get(b"again"), Some(Header::plain(number - number % 1_000)));
        }
        assert_eq!((table.get(&key(0)), table.get(&key(8_000))), (None, Some(Header::plain(8_000))));
        assert!((table.young.len() + table.old.len()) * 4096 <= 2 * GENERATION_BYTES_MAX);
    }
}
