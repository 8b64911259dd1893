//! Reads events in order, and searches them by time and size.

use vaultdb_kv::{failpoint, Interest, KeyEvent, KeyEvents, Refusal, Revision};

use super::reader::Reader;
use crate::error::ReadFailure;
use crate::state::record::{Event, Position, Record};
use crate::state::timeline::{Origin, UnsafeTime};

/// One read ends at the first new revision after it has passed this many events or bytes, wanted or not.
const READ_EVENTS_MAX: usize = 1_000;
const READ_BYTES_MAX: usize = 1 << 20;
/// A larger revision is left to a thread that may wait.
const QUICK_EVENTS_MAX: usize = 2 * READ_EVENTS_MAX;

pub(crate) fn read(
    reader: &Reader,
    from: Revision,
    interest: impl Fn(&[u8]) -> Interest,
) -> Result<KeyEvents, ReadFailure> {
    let mut read = KeyEvents { events: Vec::new(), next: from.max(reader.span.current + 1) };
    if from > reader.span.current {
        return Ok(read);
    }
    let (mut passed, mut bytes) = (0, 0);
    reader.engine.scan_events(Position::first_of(from), reader.may_wait, &mut |event| {
        let Position { revision, index } = event.position();
        let is_full = passed >= READ_EVENTS_MAX || bytes >= READ_BYTES_MAX;
        if revision >= read.next || (is_full && index == 0) {
            read.next = read.next.min(revision);
            return Ok(false);
        }
        if passed >= QUICK_EVENTS_MAX {
            reader.check_may_wait()?;
        }
        passed += 1;
        bytes += event.bytes();
        let before = match interest(event.key.as_bytes()) {
            Interest::None => return Ok(true),
            Interest::Event => None,
            Interest::EventAndBefore => reader.previous(event)?.and_then(Record::into_versioned),
        };
        bytes += before.as_ref().map_or(0, |before| before.value.len());
        let (key, after) = (event.key.clone(), event.record.clone().into_versioned());
        read.events.push(KeyEvent { key, revision, time_ms: event.time_ms, before, after });
        Ok(true)
    })?;
    let from = if failpoint::is_on("watch-skips-compacted") { read.next } else { from };
    reader.check_intact(from).map(|()| read)
}

/// The first event at or after a revision, up to the reader's current one.
pub(crate) fn first_from(reader: &Reader, revision: Revision) -> Result<Option<Event>, ReadFailure> {
    let mut first = None;
    reader.engine.scan_events(Position::first_of(revision), reader.may_wait, &mut |event| {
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
