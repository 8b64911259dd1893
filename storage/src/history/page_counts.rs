//! The number of keys after each recent page. Without it, every page of a list at an old revision would read all events since.

use std::num::NonZeroUsize;

use lru::LruCache;
use parking_lot::Mutex;
use vaultdb_kv::limits::KEY_BYTES_MAX;
use vaultdb_kv::transaction::ReadPoint;
use vaultdb_kv::KeyBounds;

const COUNTS_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("not zero");

pub(crate) struct PageCounts(Mutex<LruCache<(ReadPoint, KeyBounds), u64>>);

impl Default for PageCounts {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(COUNTS_MAX)))
    }
}

impl PageCounts {
    pub(crate) fn get(&self, bounds: &KeyBounds, point: ReadPoint) -> Option<u64> {
        self.0.lock().get(&(point, bounds.clone())).copied()
    }

    pub(crate) fn put(&self, bounds: KeyBounds, point: ReadPoint, count: u64) {
        if bounds.upper.as_ref().is_none_or(|upper| upper.len() <= KEY_BYTES_MAX) {
            self.0.lock().put((point, bounds), count);
        }
    }
}
