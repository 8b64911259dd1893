//! Reads events in order, and searches them by time and size.

use std::ops::Range;

use vaultdb_kv::{failpoint, Interest, KeyEvents, Refusal, Revision};

use super::event_blobs::EventBlobs;
use super::reader::Reader;
use crate::error::ReadFailure;
use crate::state::record::{Event, Position};
use crate::state::timeline::{Origin, UnsafeTime};

/// One read ends at the first new revision after it has passed this many events or bytes, wanted or not.
const READ_EVENTS_MAX: usize = 1_000;
const READ_BYTES_MAX: usize = 1 << 20;
/// A larger revision is left to a thread that may wait.
const QUICK_EVENTS_MAX: usize = 2 * READ_EVENTS_MAX;

/// See [`History::events_within`](crate::History::events_within).
pub(crate) fn read(
    reader: &Reader,
    from: Revision,
    bytes_max: usize,
    interest: impl Fn(&[u8]) -> Interest,
) -> Result<KeyEvents, ReadFailure> {
    let mut read = KeyEvents { events: Vec::new(), next: from.max(reader.span.current + 1) };
    if from > reader.span.current {
        return Ok(read);
    }
    let (mut passed, mut passed_bytes, mut bytes) = (0, 0, 0);
    // What was kept before the current revision.
    let (mut earlier_events, mut earlier_bytes) = (0, 0);
    let mut lookup = reader.lookup()?;
    let mut blobs = EventBlobs::default();
    reader.engine()?.scan_events(Position::first_of(from), reader.may_wait, &mut |event| {
        let Position { revision, index } = event.position();
        let is_full =
            passed >= READ_EVENTS_MAX || passed_bytes.max(bytes) >= READ_BYTES_MAX || bytes >= bytes_max;
        if revision >= read.next || (is_full && index == 0) {
            read.next = read.next.min(revision);
            return Ok(false);
        }
        if index == 0 {
            (earlier_events, earlier_bytes) = (read.events.len(), bytes);
        }
        if passed >= QUICK_EVENTS_MAX {
            reader.check_may_wait()?;
        }
        reader.advance()?;
        passed += 1;
        passed_bytes += event.bytes();
        let earlier_blob_bytes = blobs.bytes;
        let defer = |side, record| blobs.defer(reader, read.events.len(), side, record);
        let Some(event) = lookup.load_with(event, interest(event.key.as_bytes()), defer)? else {
            return Ok(true);
        };
        // The deferred blobs of the event are still empty, so its own size lacks them.
        bytes += event.bytes() + (blobs.bytes - earlier_blob_bytes);
        if bytes - earlier_bytes > bytes_max && read.events.len() > earlier_events {
            read.events.truncate(earlier_events);
            read.next = revision;
            return Ok(false);
        }
        read.events.push(event);
        Ok(true)
    })?;
    blobs.fill(reader, &mut read.events)?;
    let from = if failpoint::is_on("watch-skips-compacted") { read.next } else { from };
    reader.check_events_intact(from).map(|()| read)
}

pub(crate) fn scan_revision(
    reader: &Reader,
    revision: Revision,
    indexes: Range<u32>,
    mut visit: impl FnMut(&Event) -> Result<bool, ReadFailure>,
) -> Result<(), ReadFailure> {
    reader.check_may_wait()?;
    let end = Position { revision, index: indexes.end };
    reader.engine()?.scan_events(Position { revision, index: indexes.start }, true, &mut |event| {
        reader.advance()?;
        Ok(event.position() < end && visit(event)?)
    })?;
    reader.check_events_intact(revision)
}

/// The first event at or after a revision, up to the reader's current one.
pub(crate) fn first_from(reader: &Reader, revision: Revision) -> Result<Option<Event>, ReadFailure> {
    let mut first = None;
    reader.engine()?.scan_events(Position::first_of(revision), reader.may_wait, &mut |event| {
        first = (event.position().revision <= reader.span.current).then(|| event.clone());
        Ok(false)
    })?;
    Ok(first)
}

/// The lowest revision, at least `low`, from which on all revisions begin with an event that `is_late`. May be the next revision.
pub(crate) fn bisect(
    reader: &Reader,
    mut low: Revision,
    is_late: impl Fn(&Event) -> bool,
) -> Result<Revision, ReadFailure> {
    let mut high = reader.span.current + 1;
    while low < high {
        let middle = low.midpoint(high);
        match first_from(reader, middle)? {
            Some(event) if !is_late(&event) => low = event.position().revision + 1,
            _ => high = middle,
        }
    }
    reader.check_intact(reader.span.oldest).map(|()| low)
}

/// The revision that was current at a time.
pub(crate) fn revision_at(
    reader: &Reader,
    origin: Option<Origin>,
    unix_ms: u64,
) -> Result<Result<Revision, UnsafeTime>, ReadFailure> {
    let oldest = reader.span.oldest;
    let first_later = |low| bisect(reader, low, |event| event.time_ms > unix_ms);
    let compacted = Refusal::Compacted { oldest }.into();
    match origin.filter(|origin| origin.revision >= oldest) {
        Some(origin) if unix_ms >= origin.time_ms => Ok(Ok(first_later(origin.revision + 1)? - 1)),
        Some(origin) if origin.revision == oldest => Err(compacted),
        Some(Origin { revision, time_ms }) => Ok(Err(UnsafeTime::BeforeJump { revision, time_ms })),
        None => match first_later(oldest)? {
            // Nothing was compacted, so the store was empty.
            0 => Ok(Ok(1)),
            later if later == oldest => Err(compacted),
            later => Ok(Ok(later - 1)),
        },
    }
}
