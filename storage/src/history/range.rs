//! Reads sets of keys at a revision, and their differences between two.

use std::num::NonZeroUsize;

use bytes::Bytes;
use lru::LruCache;
use parking_lot::Mutex;
use vaultdb_kv::limits::{KEY_BYTES_MAX, LIST_BYTES_MAX};
use vaultdb_kv::transaction::{Detail, Found, Get, Item, ReadPoint, SortBy};
use vaultdb_kv::{Difference, KeyBounds, KeySet, Refusal, Revision, Versioned};

use super::reader::Reader;
use crate::engine::key_layout::copy_key;
use crate::error::ReadFailure;
use crate::state::record::{Header, Position, Record};

/// Memory of an item besides its key and value.
const ITEM_OVERHEAD_BYTES: usize = 128;
const COUNTS_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("not zero");

/// The number of keys after each recent page. Without it, every page of a long list would count all that follow.
pub(crate) struct Counts(Mutex<LruCache<(ReadPoint, KeyBounds), u64>>);

impl Default for Counts {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(COUNTS_MAX)))
    }
}

pub(crate) fn item_bytes((key, found): &Item) -> usize {
    ITEM_OVERHEAD_BYTES + key.as_bytes().len() + found.value.len()
}

/// Fails if the items would take more than `bytes_max`.
pub(crate) fn get(
    reader: &Reader,
    counts: &Counts,
    get: &Get,
    point: ReadPoint,
    bytes_max: usize,
) -> Result<Found, ReadFailure> {
    let by_key = get.sort_by == SortBy::Key;
    let paged = match &get.keys {
        KeySet::Range(bounds) if by_key && !get.descending => Some(bounds),
        _ => None,
    };
    let known = paged.and_then(|bounds| counts.0.lock().get(&(point, bounds.clone())).copied());
    let mut selection = Selection::new(get, bytes_max);
    reader.scan(&get.keys, point, by_key && get.descending, &mut |key, header, value| {
        selection.offer(header, || {
            let needs_value = get.detail == Detail::Values || get.sort_by == SortBy::Value;
            let value = if needs_value { Bytes::copy_from_slice(value) } else { Bytes::new() };
            Ok((copy_key(key)?, header.with_value(value)))
        })?;
        Ok(!(selection.found.more && known.is_some()))
    })?;
    let count_at_last = selection.count_at_last;
    let mut found = selection.finish();
    found.count = known.unwrap_or(found.count);
    if let (Some(bounds), Some((last, _)), true) = (paged, found.items.last(), found.more) {
        if bounds.upper.as_ref().is_none_or(|upper| upper.len() <= KEY_BYTES_MAX) {
            counts.0.lock().put((point, bounds.after(last)), found.count - count_at_last);
        }
    }
    Ok(found)
}

/// Filters, sorts and limits the keys of a [`Get`].
pub(crate) struct Selection<'g> {
    get: &'g Get,
    limit: usize,
    found: Found,
    /// The count when the last item was added.
    count_at_last: u64,
    bytes: usize,
    bytes_max: usize,
}

impl<'g> Selection<'g> {
    pub(crate) fn new(get: &'g Get, bytes_max: usize) -> Self {
        let limit = get.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        Self { get, limit, found: Found::default(), count_at_last: 0, bytes: 0, bytes_max }
    }

    /// Keys come in the wanted order if that is by key, otherwise in ascending order.
    pub(crate) fn offer(
        &mut self,
        header: Header,
        item: impl FnOnce() -> Result<Item, ReadFailure>,
    ) -> Result<(), ReadFailure> {
        let Get { detail, changed_in, created_in, sort_by, .. } = self.get;
        self.found.count += 1;
        let matches = changed_in.contains(&header.position.revision) && created_in.contains(&header.created);
        if *detail == Detail::CountOnly || !matches {
            return Ok(());
        }
        self.found.more |= self.found.items.len() >= self.limit;
        if self.found.more && *sort_by == SortBy::Key {
            return Ok(());
        }
        let item = item()?;
        self.bytes += item_bytes(&item);
        self.found.items.push(item);
        self.count_at_last = self.found.count;
        if self.found.items.len() / 2 >= self.limit {
            self.keep_first();
            self.bytes = self.found.items.iter().map(item_bytes).sum();
        }
        match self.bytes > self.bytes_max {
            true => Err(Refusal::AnswerTooLarge.into()),
            false => Ok(()),
        }
    }

    fn keep_first(&mut self) {
        let Get { sort_by, descending, .. } = self.get;
        self.found.items.sort_by(|a, b| {
            let ((a_key, a), (b_key, b)) = if *descending { (b, a) } else { (a, b) };
            match sort_by {
                SortBy::Key => a_key.cmp(b_key),
                SortBy::Revision => a.revision.cmp(&b.revision),
                SortBy::Created => a.created.cmp(&b.created),
                SortBy::Version => a.version.cmp(&b.version),
                SortBy::Value => a.value.cmp(&b.value),
            }
        });
        self.found.items.truncate(self.limit);
    }

    pub(crate) fn finish(mut self) -> Found {
        self.keep_first();
        if self.get.detail == Detail::KeysOnly {
            self.found.items.iter_mut().for_each(|(_, found)| found.value = Bytes::new());
        }
        self.found
    }
}

/// One page of the keys whose values differ, in ascending order, and whether there are more.
pub(crate) fn diff(
    reader: &Reader,
    keys: &KeySet,
    [from, to]: [Revision; 2],
    items_max: usize,
) -> Result<(Vec<Difference>, bool), ReadFailure> {
    let (mut differences, mut bytes, mut more) = (Vec::new(), 0, false);
    reader.scan_current(keys, false, &mut |key, header, value| {
        if header.position.revision <= from.min(to) {
            return Ok(true);
        }
        let at = |revision: Revision| -> Result<Option<Versioned>, ReadFailure> {
            let record = match header.position.revision <= revision {
                true => Some(Record { header, value: Bytes::copy_from_slice(value) }),
                false => reader.record_before(header.position, Position::first_of(revision + 1))?,
            };
            Ok(record.and_then(Record::into_versioned))
        };
        let (before, after) = (at(from)?, at(to)?);
        let values = [&before, &after].map(|found| found.as_ref().map(|found| &found.value));
        if values[0] != values[1] {
            bytes += key.len() + values.into_iter().flatten().map(Bytes::len).sum::<usize>();
            more = !differences.is_empty() && (differences.len() >= items_max || bytes > LIST_BYTES_MAX);
            if !more {
                differences.push(Difference { key: copy_key(key)?, before, after });
            }
        }
        Ok(!more)
    })?;
    reader.check_intact(from.min(to)).map(|()| (differences, more))
}
