//! Listings: ranges of keys, returned page by page.

use std::sync::Arc;

use bytes::Bytes;
use memchr::memmem;

use crate::key::{Key, Revision};
use crate::key_set::KeyBounds;
use crate::lease::LeaseId;
use crate::search::Search;

/// The parameters of a listing, which are the same for all its pages.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListQuery {
    pub prefix: Bytes,
    /// The listing includes this key.
    pub start: Bytes,
    /// The listing ends before this key.
    pub end: Option<Bytes>,
    /// Lists the keys in descending order.
    pub reverse: bool,
    pub keys_only: bool,
    /// Lists an earlier state.
    pub revision: Option<Revision>,
    /// Lists one level: the keys that have this after the prefix are replaced by their folders. It is not empty.
    pub separator: Option<Bytes>,
    /// Lists only the keys that have this text in their names or values.
    pub search: Option<Search>,
    /// Lists only the keys in these ranges, which are in ascending order and do not overlap.
    pub within: Option<Arc<[KeyBounds]>>,
    /// Lists an empty value instead of each blob, and names the blobs in [`Page::blobs`].
    pub omits_blobs: bool,
    /// Fills in [`ListItem::attribution`].
    pub with_attribution: bool,
}

/// Names a blob, which is a large value that is stored outside its key's record. Blobs lie on the disk in the order of their ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlobId {
    pub revision: Revision,
    /// The index distinguishes the blobs of one revision.
    pub index: u32,
}

/// A blob that a page has left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OmittedBlob {
    /// The number of its item in the page, from 0.
    pub item: usize,
    pub id: BlobId,
    pub bytes: u32,
}

impl ListQuery {
    /// Returns the range of all keys, or of those after the last key of a page. Returns `None` if that range is empty.
    pub fn bounds(&self, after: Option<&Key>) -> Option<KeyBounds> {
        let range = KeyBounds { lower: self.start.to_vec(), upper: self.end.as_deref().map(Vec::from) };
        let all = range.intersection(&KeyBounds::prefix(&self.prefix))?;
        let Some(last) = after.map(Key::as_bytes) else { return Some(all) };
        let passed = self.folder_of(last).map_or_else(|| KeyBounds::only(last), KeyBounds::prefix);
        all.intersection(&if self.reverse {
            KeyBounds { lower: Vec::new(), upper: Some(passed.lower) }
        } else {
            KeyBounds { lower: passed.upper?, upper: None }
        })
    }

    /// Returns the parts of [`ListQuery::bounds`] that are listed, in the order of the listing.
    pub fn ranges(&self, after: Option<&Key>) -> Vec<KeyBounds> {
        let Some(bounds) = self.bounds(after) else { return Vec::new() };
        let Some(within) = &self.within else { return vec![bounds] };
        let parts = within.iter().filter_map(|part| part.intersection(&bounds));
        if self.reverse {
            parts.rev().collect()
        } else {
            parts.collect()
        }
    }

    /// Returns whether the value of this key has to be read.
    pub fn needs_value(&self, key: &[u8]) -> bool {
        self.search.is_some() || !(self.keys_only || self.folder_of(key).is_some())
    }

    /// Returns the folder of a key, if it is in one. The name of a folder ends with the separator.
    fn folder_of<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let separator = self.separator.as_ref()?;
        let at = memmem::find(key.strip_prefix(&self.prefix[..])?, separator)?;
        Some(&key[..self.prefix.len() + at + separator.len()])
    }

    fn matches(&self, ListItem { key, value, .. }: &ListItem<'_>) -> bool {
        self.search
            .as_ref()
            .is_none_or(|search| search.find(key).or_else(|| search.find((*value)?)).is_some())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListItem<'a> {
    pub key: &'a [u8],
    /// This is `None` with `keys_only`.
    pub value: Option<&'a [u8]>,
    pub revision: Revision,
    pub created: Revision,
    pub version: u64,
    pub lease: Option<LeaseId>,
    /// An encoded [`Attribution`](crate::Attribution). It is empty unless the query asks for it.
    pub attribution: &'a [u8],
}

impl<'a> ListItem<'a> {
    fn folder(key: &'a [u8]) -> Self {
        Self { key, value: None, revision: 0, created: 0, version: 0, lease: None, attribution: &[] }
    }

    /// Returns whether the item is a folder. Unlike a key that exists, a folder has no version.
    pub fn is_folder(&self) -> bool {
        self.version == 0
    }
}

/// Appends an item to a page. The store calls this with borrowed data, so that values are copied only once.
pub type EncodeItem = fn(&ListItem<'_>, &mut Vec<u8>);

#[derive(Debug, Clone)]
pub struct PageRequest {
    pub query: ListQuery,
    /// The last key of the previous page.
    pub after: Option<Key>,
    /// The limit on the number of items. It is at least 1.
    pub items_max: usize,
    /// The limit on the size of the keys and the requested values. A larger item gets a page of its own.
    pub bytes_max: usize,
    pub encode: EncodeItem,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The encoded items.
    pub body: Vec<u8>,
    pub items: usize,
    /// The number of keys that were read, including those that a search has left out.
    pub passed: usize,
    /// The last key that was passed, if there are more.
    pub next: Option<Key>,
    /// See [`ListQuery::omits_blobs`].
    pub blobs: Vec<OmittedBlob>,
}

impl Page {
    pub fn empty() -> Self {
        Self { body: Vec::new(), items: 0, passed: 0, next: None, blobs: Vec::new() }
    }
}

/// What most encodings add to an item.
const ITEM_EXTRA_BYTES: usize = 128;
/// The buffer of a page grows by this fraction of its size when it is full.
const GROWTH_DIVISOR: usize = 4;

/// The page of a search ends once it has passed this much, even if it has no items. Other requests then get their turn.
const SEARCHED_KEYS_MAX: usize = 16 << 10;
const SEARCHED_BYTES_MAX: usize = 4 << 20;

/// Fills one page up to its limits. Scan each [`PageFiller::next_range`], and push its keys.
#[derive(Debug)]
pub struct PageFiller<'r> {
    request: &'r PageRequest,
    page: Page,
    bytes: usize,
    searched_bytes: usize,
    last: Vec<u8>,
    ranges: std::vec::IntoIter<KeyBounds>,
}

impl<'r> PageFiller<'r> {
    pub fn new(request: &'r PageRequest) -> Self {
        let ranges = request.query.ranges(request.after.as_ref()).into_iter();
        Self { request, page: Page::empty(), bytes: 0, searched_bytes: 0, last: Vec::new(), ranges }
    }

    pub fn next_range(&mut self) -> Option<KeyBounds> {
        self.ranges.next().filter(|_| self.page.next.is_none())
    }

    /// Takes the next key of the range. Returns `false` to end the scan, because the page is full or the rest of a folder is skipped.
    pub fn push(&mut self, stored: ListItem<'_>) -> bool {
        let query = &self.request.query;
        let item = match query.folder_of(stored.key) {
            _ if !query.matches(&stored) => None,
            Some(folder) => Some(ListItem::folder(folder)),
            None => Some(ListItem { value: stored.value.filter(|_| !query.keys_only), ..stored }),
        };
        let bytes = self.bytes + item.as_ref().map_or(0, size_of_item);
        let is_full = self.page.items >= self.request.items_max || bytes > self.request.bytes_max;
        let has_searched_enough =
            self.page.passed >= SEARCHED_KEYS_MAX || self.searched_bytes >= SEARCHED_BYTES_MAX;
        if (is_full && self.page.items > 0) || (query.search.is_some() && has_searched_enough) {
            self.page.next = Key::new(std::mem::take(&mut self.last)).ok();
            return false;
        }
        self.bytes = bytes;
        self.searched_bytes += size_of_item(&stored);
        self.page.passed += 1;
        stored.key.clone_into(&mut self.last);
        let Some(item) = item else { return true };
        self.encode(&item);
        if item.is_folder() {
            let last = Key::new(self.last.clone()).expect("it is stored");
            self.ranges = query.ranges(Some(&last)).into_iter();
        }
        !item.is_folder()
    }

    /// Like [`PageFiller::push`], for a key whose value is left out.
    pub fn push_without_blob(&mut self, stored: ListItem<'_>, id: BlobId, bytes: u32) -> bool {
        let item = self.page.items;
        let goes_on = self.push(stored);
        if self.page.items > item {
            self.page.blobs.push(OmittedBlob { item, id, bytes });
        }
        goes_on
    }

    /// Makes room for keys that are about to be pushed, and have `bytes` with their values. A page that grew in steps would be copied.
    pub fn reserve(&mut self, keys: usize, bytes: usize) {
        // A search keeps few of the keys, and a small addition is left to the usual steps.
        if self.request.query.search.is_none() && bytes > self.page.body.len() {
            self.page.body.reserve_exact(bytes.min(self.request.bytes_max) + keys * ITEM_EXTRA_BYTES);
        }
    }

    /// Returns whether [`PageFiller::push`] may end the scan within the next `keys`, which have `bytes` with their values and end with
    /// `last`. A caller that collects keys before it pushes them asks this after each one, so that it reads few in vain.
    pub fn may_end_scan(&self, keys: usize, bytes: usize, last: &[u8]) -> bool {
        self.page.items + keys > self.request.items_max
            || self.bytes + bytes > self.request.bytes_max
            || self.request.query.folder_of(last).is_some()
    }

    fn encode(&mut self, item: &ListItem<'_>) {
        self.page.items += 1;
        let body = &mut self.page.body;
        let needed = size_of_item(item) + ITEM_EXTRA_BYTES;
        if body.capacity() - body.len() < needed {
            // By default the capacity doubles: a page waits for its client with up to twice the memory that it needs.
            body.reserve_exact(needed.max(body.len() / GROWTH_DIVISOR));
        }
        (self.request.encode)(item, body);
    }

    pub fn finish(self) -> Page {
        self.page
    }
}

fn size_of_item(item: &ListItem<'_>) -> usize {
    item.key.len() + item.value.map_or(0, <[u8]>::len) + item.attribution.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(prefix: &[u8], start: &[u8], end: Option<&[u8]>) -> ListQuery {
        let end = end.map(Bytes::copy_from_slice);
        ListQuery {
            prefix: Bytes::copy_from_slice(prefix),
            start: Bytes::copy_from_slice(start),
            end,
            ..ListQuery::default()
        }
    }

    fn bounds(query: &ListQuery, after: Option<&[u8]>) -> Option<(Vec<u8>, Option<Vec<u8>>)> {
        let after = after.map(|key| Key::new(key.to_vec()).expect("a key"));
        query.bounds(after.as_ref()).map(|bounds| (bounds.lower, bounds.upper))
    }

    #[test]
    fn bounds_are_the_intersection_of_prefix_start_and_end() {
        let all = query(b"", b"", None);
        assert_eq!(bounds(&all, None), Some((vec![], None)));
        assert_eq!(bounds(&query(b"ab", b"", None), None), Some((b"ab".to_vec(), Some(b"ac".to_vec()))));
        assert_eq!(bounds(&query(b"a\xff", b"", None), None), Some((b"a\xff".to_vec(), Some(b"b".to_vec()))));
        assert_eq!(bounds(&query(b"\xff\xff", b"", None), None), Some((b"\xff\xff".to_vec(), None)));
        let inner = query(b"ab", b"abc", Some(b"abx"));
        assert_eq!(bounds(&inner, None), Some((b"abc".to_vec(), Some(b"abx".to_vec()))));
        let outer = query(b"ab", b"a", Some(b"b"));
        assert_eq!(bounds(&outer, None), Some((b"ab".to_vec(), Some(b"ac".to_vec()))));
        for nothing in [query(b"ab", b"b", None), query(b"", b"b", Some(b"b")), query(b"b", b"", Some(b"a"))]
        {
            assert_eq!(bounds(&nothing, None), None, "{nothing:?}");
        }
    }

    #[test]
    fn bounds_after_a_key_exclude_it() {
        let mut all = query(b"", b"", Some(b"x"));
        assert_eq!(bounds(&all, Some(b"k")), Some((b"k\0".to_vec(), Some(b"x".to_vec()))));
        assert_eq!(bounds(&all, Some(b"x")), None);
        all.reverse = true;
        assert_eq!(bounds(&all, Some(b"k")), Some((vec![], Some(b"k".to_vec()))));
        assert_eq!(bounds(&all, Some(b"z")), Some((vec![], Some(b"x".to_vec()))));
        let prefix = ListQuery { reverse: true, ..query(b"k", b"", None) };
        assert_eq!(bounds(&prefix, Some(b"k")), None);
    }

    /// But a page has at least one item.
    #[test]
    fn pages_end_at_their_limits() {
        let fill = |items_max, bytes_max, keys_only| {
            let query = ListQuery { keys_only, ..ListQuery::default() };
            let encode: EncodeItem = |item, out| out.extend_from_slice(item.key);
            let request = PageRequest { query, after: None, items_max, bytes_max, encode };
            let mut filler = PageFiller::new(&request);
            for key in ["a", "b", "c", "d", "e"] {
                if !filler.push(ListItem {
                    attribution: &[],
                    key: key.as_bytes(),
                    value: Some(b"12345"),
                    revision: 1,
                    created: 1,
                    version: 1,
                    lease: None,
                }) {
                    break;
                }
            }
            let page = filler.finish();
            (String::from_utf8(page.body).expect("letters"), page.next.map(|key| key.as_bytes().to_vec()))
        };
        assert_eq!(fill(5, 100, false), ("abcde".into(), None));
        assert_eq!(fill(2, 100, false), ("ab".into(), Some(b"b".to_vec())));
        assert_eq!(fill(9, 18, false), ("abc".into(), Some(b"c".to_vec())));
        assert_eq!(fill(9, 17, false), ("ab".into(), Some(b"b".to_vec())));
        assert_eq!(fill(9, 1, false), ("a".into(), Some(b"a".to_vec())));
        assert_eq!(fill(9, 4, true), ("abcd".into(), Some(b"d".to_vec())));
    }
}
