//! Listings: ranges of keys, returned page by page.

use bytes::Bytes;

use crate::key::{Key, Revision};
use crate::key_set::{successor, KeyBounds};
use crate::lease::LeaseId;

/// The same for all pages of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListQuery {
    pub prefix: Bytes,
    /// Inclusive.
    pub start: Bytes,
    /// Exclusive.
    pub end: Option<Bytes>,
    /// In descending order.
    pub reverse: bool,
    pub keys_only: bool,
    /// Lists an earlier state.
    pub revision: Option<Revision>,
}

impl ListQuery {
    /// The range of all keys, or of those after the last key of a page. `None` if it is empty.
    pub fn bounds(&self, after: Option<&Key>) -> Option<KeyBounds> {
        let lower = self.start.as_ref().max(&self.prefix[..]).to_vec();
        let mut upper = successor(&self.prefix);
        if let Some(end) = self.end.as_deref() {
            reduce_to(&mut upper, end);
        }
        if let Some(last) = after.filter(|_| self.reverse) {
            reduce_to(&mut upper, last.as_bytes());
        }
        let bounds = KeyBounds { lower, upper };
        let bounds = after.filter(|_| !self.reverse).map(|last| bounds.after(last)).unwrap_or(bounds);
        (!bounds.is_empty()).then_some(bounds)
    }
}

fn reduce_to(upper: &mut Option<Vec<u8>>, bound: &[u8]) {
    if upper.as_deref().is_none_or(|upper| bound < upper) {
        *upper = Some(bound.to_vec());
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListItem<'a> {
    pub key: &'a [u8],
    /// `None` with `keys_only`.
    pub value: Option<&'a [u8]>,
    pub revision: Revision,
    pub created: Revision,
    pub version: u64,
    pub lease: Option<LeaseId>,
}

/// Appends an item to a page. The store calls this with borrowed data, so that values are copied only once.
pub type EncodeItem = fn(&ListItem<'_>, &mut Vec<u8>);

#[derive(Debug, Clone)]
pub struct PageRequest {
    pub query: ListQuery,
    /// The last key of the previous page.
    pub after: Option<Key>,
    /// At least 1.
    pub items_max: usize,
    /// Size of keys and requested values. A larger item gets a page of its own.
    pub bytes_max: usize,
    pub encode: EncodeItem,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The encoded items.
    pub body: Vec<u8>,
    pub items: usize,
    /// The last key of this page, if there are more.
    pub next: Option<Key>,
}

impl Page {
    pub fn empty() -> Self {
        Self { body: Vec::new(), items: 0, next: None }
    }
}

/// What most encodings add to an item.
const ITEM_EXTRA_BYTES: usize = 128;
/// A page that is full grows by this part of its size.
const GROWTH_DIVISOR: usize = 4;

/// Fills one page up to its limits.
#[derive(Debug)]
pub struct PageFiller<'r> {
    request: &'r PageRequest,
    page: Page,
    bytes: usize,
    last: Vec<u8>,
}

impl<'r> PageFiller<'r> {
    pub fn new(request: &'r PageRequest) -> Self {
        Self { request, page: Page::empty(), bytes: 0, last: Vec::new() }
    }

    /// Adds the next item of the range. Returns `false` if the page is full and the item belongs to the next one.
    pub fn push(&mut self, item: ListItem<'_>) -> bool {
        let (key, value) = (item.key, item.value.filter(|_| !self.request.query.keys_only));
        let bytes = self.bytes + key.len() + value.map_or(0, <[u8]>::len);
        let is_full = self.page.items >= self.request.items_max || bytes > self.request.bytes_max;
        if is_full && self.page.items > 0 {
            self.page.next = Key::new(std::mem::take(&mut self.last)).ok();
            return false;
        }
        self.bytes = bytes;
        self.page.items += 1;
        self.last.clear();
        self.last.extend_from_slice(key);
        let body = &mut self.page.body;
        let needed = key.len() + value.map_or(0, <[u8]>::len) + ITEM_EXTRA_BYTES;
        if body.capacity() - body.len() < needed {
            // By default the capacity doubles: a page waits for its client with up to twice the memory that it needs.
            body.reserve_exact(needed.max(body.len() / GROWTH_DIVISOR));
        }
        (self.request.encode)(&ListItem { value, ..item }, body);
        true
    }

    pub fn finish(self) -> Page {
        self.page
    }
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
