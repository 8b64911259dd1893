//! The headers of recently written keys. Every write needs that of its key, and a lookup in RocksDB takes ten times as long.
//!
//! Invariant: a header that is found is that of the key's last write.

use hashbrown::HashMap;

use super::range_table::RangeTable;
use crate::state::record::Stub;

/// Memory of an entry besides its key: a slot in a table that is not full.
const ENTRY_OVERHEAD_BYTES: usize = 96;

/// Two generations approximate an LRU cache without its list: when the young one is full, the old one is dropped.
pub(super) struct HeaderTable {
    young: HashMap<Box<[u8]>, Stub>,
    old: HashMap<Box<[u8]>, Stub>,
    young_bytes: usize,
    bytes_max: usize,
    pub(super) ranges: RangeTable,
}

impl HeaderTable {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            young: HashMap::new(),
            old: HashMap::new(),
            young_bytes: 0,
            bytes_max,
            ranges: RangeTable::default(),
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.bytes_max);
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Stub> {
        self.young.get(key).or_else(|| self.old.get(key)).copied()
    }

    pub(super) fn insert(&mut self, key: &[u8], stub: Stub) {
        if let Some(known) = self.young.get_mut(key) {
            *known = stub;
            return;
        }
        if self.young_bytes >= self.bytes_max / 2 {
            std::mem::swap(&mut self.young, &mut self.old);
            self.young.clear();
            self.young_bytes = 0;
        }
        self.young.insert(key.into(), stub);
        self.young_bytes += key.len() + ENTRY_OVERHEAD_BYTES;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::record::Header;

    #[test]
    fn headers_are_current_and_their_memory_is_bounded() {
        let key = |number: u64| number.to_be_bytes().repeat(512);
        let stub = |revision| Stub { header: Header::plain(revision), value_bytes: 1, is_blob: false };
        let mut table = HeaderTable::new(24 << 20);
        for number in 0..10_000 {
            table.insert(&key(number), stub(number));
            if number % 1_000 == 0 {
                table.insert(b"again", stub(number));
            }
            assert_eq!(table.get(b"again"), Some(stub(number - number % 1_000)));
        }
        assert_eq!((table.get(&key(0)), table.get(&key(8_000))), (None, Some(stub(8_000))));
        assert!((table.young.len() + table.old.len()) * 4096 <= 24 << 20);
    }
}
