//! Reads and counts sets of keys at a revision.

use bytes::Bytes;
use vaultdb_kv::transaction::{Detail, Found, Get, Item, ReadPoint, SortBy};
use vaultdb_kv::{KeyBounds, KeySet, Refusal, Revision, Versioned};

use super::head_lookup;
use super::reader::Reader;
use crate::engine::key_layout::copy_key;
use crate::error::ReadFailure;
use crate::state::record::{Content, Header, Position, Record};
use crate::state::size::Size;

/// Memory of an item besides its key and value.
const ITEM_OVERHEAD_BYTES: usize = 128;
/// Reading this many events is cheap, however few keys a scan would pass in their place.
const CHEAP_EVENTS: u64 = 1_000;
/// Up to this many keys are counted by the scan that reads the first of them, which saves a second one.
const COUNTED_KEYS_MAX: u64 = 64;

pub(crate) fn item_bytes((key, found): &Item) -> usize {
    ITEM_OVERHEAD_BYTES + key.as_bytes().len() + found.value.len()
}

/// Fails if the items would take more than `bytes_max`.
pub(crate) fn get(
    reader: &Reader,
    get: &Get,
    point: ReadPoint,
    bytes_max: usize,
) -> Result<Found, ReadFailure> {
    if let (KeySet::Range(bounds), Detail::CountOnly) = (&get.keys, get.detail) {
        return Ok(Found { count: count(reader, bounds, point)?, ..Found::default() });
    }
    if let Some(found) = get_from_head(reader, get, point, bytes_max)? {
        return Ok(found);
    }
    let by_key = get.sort_by == SortBy::Key;
    let mut selection = Selection::new(get, bytes_max);
    let is_cut_short = |found: &Found| by_key && found.more && found.count > COUNTED_KEYS_MAX;
    reader.scan_few(&get.keys, point, by_key && get.descending, &mut |key, header, value| {
        selection.offer(header, || Ok((copy_key(key)?, load(reader, get, header, value)?)))?;
        Ok(!is_cut_short(&selection.found))
    })?;
    let count_at_last = selection.count_at_last;
    let mut found = selection.finish();
    if let (KeySet::Range(bounds), true) = (&get.keys, is_cut_short(&found)) {
        found.count = count(reader, bounds, point)?;
        if let (Some((last, _)), false) = (found.items.last(), get.descending) {
            reader.shared.counts.put(bounds.after(last), point, found.count - count_at_last);
        }
    }
    Ok(found)
}

/// Serves a read of one key of a range. Returns `None` if the first keys of that range are not known, or do not decide it.
fn get_from_head(
    reader: &Reader,
    get: &Get,
    point: ReadPoint,
    bytes_max: usize,
) -> Result<Option<Found>, ReadFailure> {
    let (KeySet::Range(bounds), Some(1)) = (&get.keys, get.limit) else { return Ok(None) };
    let by_key = get.sort_by == SortBy::Key;
    if by_key && get.descending {
        return Ok(None);
    }
    let head = head_lookup::find(reader, bounds, point, || count(reader, bounds, point))?;
    let Some(head) = head.filter(|head| by_key || head.has_all_keys()) else { return Ok(None) };
    let mut selection = Selection::new(get, bytes_max);
    for (key, Record { header, value }) in head.records() {
        selection.offer(*header, || Ok((key.clone(), load(reader, get, *header, value.borrowed())?)))?;
        if by_key && selection.found.more {
            break;
        }
    }
    reader.check_intact(point.revision)?;
    let is_decided = selection.found.more || head.has_all_keys();
    Ok(is_decided.then(|| Found { count: head.count, ..selection.finish() }))
}

/// Leaves the value out unless the read needs it.
fn load(reader: &Reader, get: &Get, header: Header, value: Content<&[u8]>) -> Result<Versioned, ReadFailure> {
    let needs_value = get.detail == Detail::Values || get.sort_by == SortBy::Value;
    Ok(header.with_value(if needs_value { reader.value(header, value)? } else { Bytes::new() }))
}

/// The number of keys at `point`.
pub(crate) fn count(reader: &Reader, bounds: &KeyBounds, point: ReadPoint) -> Result<u64, ReadFailure> {
    reader.check_may_wait()?;
    if let Some(known) = reader.shared.counts.get(bounds, point) {
        return Ok(known);
    }
    if let Some((size, revision)) = reader.engine()?.measure(bounds)?
        && let Some(count) = count_back(reader, bounds, size.keys, revision, point)?
    {
        return Ok(count);
    }
    let mut count = 0;
    reader.scan_records(&KeySet::Range(bounds.clone()), point, false, &mut |_, _, _| {
        count += 1;
        Ok(true)
    })?;
    Ok(count)
}

/// What the keys take in the newest state of the engine.
pub(crate) fn size(reader: &Reader, bounds: &KeyBounds) -> Result<Size, ReadFailure> {
    reader.check_may_wait()?;
    if let Some((size, _)) = reader.engine()?.measure(bounds)? {
        return Ok(size);
    }
    let mut size = Size::default();
    reader.scan_current(&KeySet::Range(bounds.clone()), &mut |key, _, value| {
        size += Size::of(key, Some(value.len()));
        Ok(true)
    })?;
    Ok(size)
}

/// Corrects the number of keys at `revision` by the events since `point`. `None` if a scan of the keys would be shorter.
fn count_back(
    reader: &Reader,
    bounds: &KeyBounds,
    keys: u64,
    revision: Revision,
    point: ReadPoint,
) -> Result<Option<u64>, ReadFailure> {
    let mut created = 0;
    let mut deleted = 0;
    let mut others_left = keys + CHEAP_EVENTS;
    if revision > point.revision {
        reader.engine()?.scan_events(Position::after(point), true, &mut |event| {
            reader.advance()?;
            if event.position().revision > revision {
                return Ok(false);
            }
            // A scan would have to look up the other two kinds.
            match bounds.contains(event.key.as_bytes()).then_some(event.record.header.version) {
                Some(0) => deleted += 1,
                Some(1) => created += 1,
                Some(_) | None => others_left -= 1,
            }
            Ok(others_left > 0)
        })?;
    }
    reader.check_intact(point.revision)?;
    Ok((others_left > 0).then(|| keys + deleted - created))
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
