//! Reads the segments when the log is opened, and distinguishes writes that a crash interrupted from damage.
//!
//! A batch is written only once the previous one is durable. So an incomplete batch was the last one, unless anything of
//! a later batch exists: then it was durable and is damaged now. The last batch may be incomplete only where its sectors
//! were not written completely, see [`super::sector`]. Damage is an error, and so is an end before the mark. An incomplete last batch
//! was never acknowledged, and is overwritten with zeros.

use std::ops::Range;
use std::sync::atomic::AtomicBool;

use vaultdb_kv::failpoint;

use super::disk::Disk;
use super::entry_index::{EntryIndex, Offset};
use super::log_store::Payload;
use super::options::LogOptions;
use super::record::{self, LogState, Record};
use super::rules;
use super::sector::{self, Sector, PAYLOAD_BYTES, SECTOR_BYTES};
use super::sector_reader::SectorReader;
use super::segment::{self, NewSegment, Segment};
use super::tail::Tail;
use crate::error::StorageError;
use crate::types::LogId;

/// The reason to refuse a complete batch whose checksums match.
enum Refusal {
    /// It contradicts the batches before it.
    Corrupt(String),
    /// Another version of VaultDB wrote it.
    UnknownFormat(String),
}

impl<T: Into<String>> From<T> for Refusal {
    fn from(reason: T) -> Self {
        Refusal::Corrupt(reason.into())
    }
}

const FIRST_SEGMENT: u64 = 1;
const FIRST_BATCH: u64 = 1;

/// The log as it was found on disk. Everything in it is durable.
pub(crate) struct RecoveredLog<P> {
    pub tail: Tail<P>,
    pub(super) index: EntryIndex,
    /// The segment to which the next batch is written.
    pub(super) active: Segment,
    pub next_sector: u64,
    pub next_batch: u64,
}

/// The facts about a log that come from outside its segments.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Known {
    /// The batch in the end mark.
    pub marked: u64,
    /// The segments before this one are damaged, and the caller purges their entries at once.
    pub first_intact: Option<u64>,
}

/// Reads the log in `disk`, or creates an empty one.
pub(crate) fn recover<P: Payload>(
    disk: &dyn Disk,
    options: &LogOptions,
    Known { marked, first_intact }: Known,
) -> Result<RecoveredLog<P>, StorageError> {
    let mut numbers = segment_numbers(disk)?;
    numbers.retain(|number| Some(*number) >= first_intact);
    let io = |what: &str| StorageError::io(format!("cannot {what} in {}", disk.path().display()));
    let sectors = options.segment_sectors();
    remove_unfinished(disk).map_err(io("remove an unfinished segment"))?;
    if numbers.is_empty() && marked == 0 {
        let first = NewSegment { number: FIRST_SEGMENT, sectors, is_filled: true };
        let active = segment::create(disk, first, &AtomicBool::new(false)).map_err(io("create a segment"))?;
        let mut index = EntryIndex::default();
        index.add_segment(active.number, active.bytes());
        let tail = Tail::new(LogState::default());
        return Ok(RecoveredLog { tail, index, active, next_sector: 0, next_batch: FIRST_BATCH });
    }
    let mut scan = Scan::new(disk, options.cache_bytes);
    let end = scan.read_all(&numbers, marked)?;
    if first_intact.is_none() {
        scan.check_beginning()?;
    }
    repair_end(disk, &scan, &end, sectors).map_err(io("repair the end of the log"))?;
    let active = Segment {
        number: end.reader.number,
        sectors: sectors.max(end.reader.size.div_ceil(SECTOR_BYTES as u64)),
        file: end.reader.file,
    };
    let Scan { tail, index, batch, .. } = scan;
    Ok(RecoveredLog { tail, index, active, next_sector: end.sector, next_batch: batch })
}

/// Returns the numbers of the segments in ascending order.
pub(super) fn segment_numbers(disk: &dyn Disk) -> Result<Vec<u64>, StorageError> {
    let names = disk.names().map_err(StorageError::cannot("list the files in", disk.path()))?;
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment::parse_name(name)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

fn remove_unfinished(disk: &dyn Disk) -> std::io::Result<()> {
    disk.names()?.iter().filter(|name| segment::is_unfinished(name)).try_for_each(|name| disk.remove(name))
}

fn corrupt(disk: &dyn Disk, reason: impl ToString) -> StorageError {
    StorageError::corrupt(format!("the Raft log in {}", disk.path().display()), reason)
}

/// Overwrites an incomplete batch, and makes everything durable that was read: a killed process leaves entries that are
/// written but not synced.
fn repair_end<P>(disk: &dyn Disk, scan: &Scan<'_, P>, end: &LogEnd<'_>, sectors: u64) -> std::io::Result<()> {
    let SectorReader { file, size, number, .. } = &end.reader;
    let sector_bytes = SECTOR_BYTES as u64;
    if end.incomplete_end > end.sector {
        let bytes = (end.incomplete_end - end.sector) * sector_bytes;
        log::warn!("{}: overwriting {bytes} bytes of an interrupted write", segment::name(*number));
        segment::fill(&**file, end.sector * sector_bytes, end.incomplete_end, &AtomicBool::new(false))?;
    }
    file.sync()?;
    segment::fill(&**file, *size, sectors.max(size.div_ceil(sector_bytes)), &AtomicBool::new(false))?;
    disk.sync()?;
    // Unused segments are removed newest first and purged ones oldest first, so that a crash leaves no gap.
    for number in end.unused.iter().rev().chain(&scan.purged) {
        disk.remove(&segment::name(*number))?;
        disk.sync()?;
    }
    Ok(())
}

struct LogEnd<'a> {
    /// The segment with the last complete batch.
    reader: SectorReader<'a>,
    /// The first sector after that batch.
    sector: u64,
    /// The first sector after an incomplete batch that follows. It is at most `sector` if there is no such batch.
    incomplete_end: u64,
    /// The later segments, which have no complete batch.
    unused: Vec<u64>,
}

struct Scan<'a, P> {
    disk: &'a dyn Disk,
    cache_bytes: usize,
    /// The number of the segment that is being read.
    segment: u64,
    tail: Tail<P>,
    index: EntryIndex,
    /// The number of the next batch, and its payload as far as it has been read.
    batch: u64,
    payload: Vec<u8>,
    /// The indexes of the entries in segments that no longer exist.
    missing: Range<u64>,
    /// The segments whose entries are all purged.
    purged: Vec<u64>,
}

impl<'a, P: Payload> Scan<'a, P> {
    fn new(disk: &'a dyn Disk, cache_bytes: usize) -> Self {
        Self {
            disk,
            cache_bytes,
            segment: 0,
            tail: Tail::new(LogState::default()),
            index: EntryIndex::default(),
            batch: FIRST_BATCH,
            payload: Vec::new(),
            missing: 0..0,
            purged: Vec::new(),
        }
    }

    /// Replays all segments, and returns where the log ends. `marked` is the batch in the end mark.
    fn read_all(&mut self, numbers: &[u64], marked: u64) -> Result<LogEnd<'a>, StorageError> {
        let mut end: Option<LogEnd<'a>> = None;
        let mut has_ended = false;
        for number in numbers {
            let expected = self.segment + 1;
            self.segment = *number;
            if end.is_some() && *number != expected {
                return Err(corrupt(self.disk, format!("{} is missing", segment::name(expected))));
            }
            let mut reader = SectorReader::open(self.disk, *number)?;
            // After the end of the log, a segment must be empty.
            if let Some(end) = end.as_mut().filter(|_| has_ended) {
                let used = self.check_rest(&mut reader, 0)?;
                if used > 0 {
                    return Err(self.incomplete(*number, used - 1, "is in use"));
                }
                end.unused.push(*number);
                continue;
            }
            if end.is_none() {
                self.read_first_batch_number(&mut reader)?;
            }
            let sector = self.read_batches(&mut reader, end.is_none())?;
            let incomplete_end = self.check_rest(&mut reader, sector)?;
            if end.is_none() && sector == 0 && *number != FIRST_SEGMENT {
                return Err(self.incomplete(*number, 0, "begins the first file"));
            }
            // The log ends at an incomplete batch, or in a segment without any batch.
            has_ended = incomplete_end > sector || sector == 0;
            match &mut end {
                // Nothing in this segment was ever durable, so it is removed and created again when it is needed.
                Some(end) if sector == 0 => end.unused.push(*number),
                _ => end = Some(LogEnd { reader, sector, incomplete_end, unused: Vec::new() }),
            }
        }
        // The end mark names a batch that was durable, so the log must include it.
        if self.batch <= marked && !failpoint::is_on("log-end-unchecked") {
            let reason = format!(
                "it has lost its end: batches {} to {marked} were durable, and are missing",
                self.batch
            );
            return Err(corrupt(self.disk, reason));
        }
        end.ok_or_else(|| corrupt(self.disk, "there is no segment"))
    }

    /// Takes the batch number from the first segment. If earlier ones were purged, this one was durable by then, so it must be valid.
    fn read_first_batch_number(&mut self, reader: &mut SectorReader<'a>) -> Result<(), StorageError> {
        let number = reader.number;
        // If a segment 0 were accepted and later purged, its successor would count as the first ever written.
        if number < FIRST_SEGMENT {
            let name = segment::name(number);
            return Err(corrupt(self.disk, format!("{name} is invalid: segment numbers begin at 1")));
        }
        if number == FIRST_SEGMENT {
            return Ok(());
        }
        match reader.sector(0)?.map(|bytes| sector::parse(bytes, number, 0)) {
            Some(Sector::Valid(valid)) if valid.first => {
                self.batch = valid.batch;
                Ok(())
            }
            _ => {
                let name = segment::name(number);
                Err(corrupt(self.disk, format!("{name}, the first file, does not begin with a batch")))
            }
        }
    }

    /// Reads all complete batches of a segment. Returns the first sector after them.
    fn read_batches(
        &mut self,
        reader: &mut SectorReader<'a>,
        is_first_segment: bool,
    ) -> Result<u64, StorageError> {
        let number = reader.number;
        self.payload.clear();
        let mut begin = 0;
        let mut at = 0;
        while let Some(bytes) = reader.sector(at)? {
            let Sector::Valid(valid) = sector::parse(bytes, number, at) else { break };
            if valid.batch != self.batch || valid.first != self.payload.is_empty() {
                break;
            }
            at += 1;
            self.payload.extend_from_slice(valid.payload);
            if valid.last {
                self.index.add_segment(number, reader.size);
                self.apply_batch(begin, is_first_segment).map_err(|refusal| {
                    let batch = self.batch;
                    let name = segment::name(number);
                    match refusal {
                        Refusal::Corrupt(reason) => {
                            corrupt(self.disk, format!("batch {batch} in {name}: {reason}"))
                        }
                        Refusal::UnknownFormat(reason) => {
                            let path = self.disk.path().join(name);
                            StorageError::unknown_format(path.display(), format!("batch {batch}: {reason}"))
                        }
                    }
                })?;
                self.payload.clear();
                let next = self.batch.checked_add(1);
                self.batch = next.ok_or_else(|| corrupt(self.disk, "a batch number is too large"))?;
                begin = at;
            }
        }
        if is_first_segment {
            self.index.add_segment(number, reader.size);
        }
        Ok(begin)
    }

    /// Checks that nothing but an incomplete batch follows in the segment. Returns the first sector after that.
    fn check_rest(&self, reader: &mut SectorReader<'a>, from: u64) -> Result<u64, StorageError> {
        let number = reader.number;
        let mut end = from;
        let mut at = from;
        while let Some(bytes) = reader.sector(at)? {
            match sector::parse(bytes, number, at) {
                Sector::Empty => {}
                Sector::Valid(valid) if valid.batch != self.batch => {
                    return Err(self.incomplete(number, at, &format!("belongs to batch {}", valid.batch)));
                }
                Sector::Valid(_) | Sector::Unfinished => end = at + 1,
                Sector::Damaged => return Err(self.incomplete(number, at, "is damaged")),
            }
            at += 1;
        }
        Ok(end)
    }

    fn incomplete(&self, segment: u64, sector: u64, reason: &str) -> StorageError {
        let batch = self.batch;
        let name = segment::name(segment);
        corrupt(self.disk, format!("batch {batch} is incomplete, but sector {sector} of {name} {reason}"))
    }

    /// Applies the records of a complete batch that begins at `sector`.
    fn apply_batch(&mut self, sector: u64, is_first_segment: bool) -> Result<(), Refusal> {
        let payload = std::mem::take(&mut self.payload);
        let base = sector as usize * PAYLOAD_BYTES;
        let mut at = 0;
        while at < payload.len() {
            let bytes = record::verify(&payload[at..])?;
            let record = record::parse(bytes).map_err(Refusal::UnknownFormat)?;
            let is_state = matches!(record, Record::State(_));
            let begins_segment = base + at == 0;
            if is_state != begins_segment {
                return Err("a segment must begin with its only state record".into());
            }
            let offset = Offset::try_from(base + at).map_err(|_| "a segment is too large")?;
            self.apply_record(record, offset, is_first_segment)?;
            at += bytes.len();
        }
        self.payload = payload;
        Ok(())
    }

    fn apply_record(
        &mut self,
        record: Record<'_>,
        offset: Offset,
        is_first_segment: bool,
    ) -> Result<(), Refusal> {
        let state = &mut self.tail.state;
        let end = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
        match record {
            Record::State(found) if is_first_segment => {
                if end(found.last) < end(found.purged).max(end(found.committed)) {
                    return Err(format!("impossible state {found:?}").into());
                }
                self.missing = end(found.purged)..end(found.last);
                self.tail = Tail::new(found);
            }
            Record::State(found) => {
                if found != *state {
                    return Err(format!("state {found:?} does not follow {state:?}").into());
                }
            }
            Record::Vote(vote) => {
                rules::check_vote(state.vote, vote).map_err(|error| error.to_string())?;
                state.vote = Some(vote);
            }
            Record::Committed(id) => {
                if end(Some(id)) > end(state.last) {
                    return Err(format!("committed {id:?} is beyond the end").into());
                }
                state.committed = Some(id);
            }
            Record::Truncate(keep) => {
                if end(keep) < end(state.committed).max(end(state.purged)) || end(keep) > end(state.last) {
                    return Err(format!("truncated after {keep:?} in the state {state:?}").into());
                }
                // The entry is unknown if it was purged, or if its segment no longer exists.
                let found = keep.and_then(|keep| self.tail.id_at(keep.index));
                if found.is_some() && found != keep {
                    return Err(format!("truncated after {keep:?}, but the log has {found:?}").into());
                }
                self.tail.truncate_after(keep);
                self.index.truncate(end(keep));
                self.missing.end = self.missing.end.min(end(keep));
            }
            Record::Purge(upto) => {
                if end(Some(upto)) <= end(state.purged) {
                    return Err(format!("purged up to {upto:?} in the state {state:?}").into());
                }
                self.tail.purge(upto);
                self.purged.extend(self.index.purge(upto.index));
                self.missing.start = self.missing.start.max(end(Some(upto)));
            }
            Record::Entry(id, payload) => {
                rules::check_append(state.last, std::iter::once(id)).map_err(|error| error.to_string())?;
                let unknown = |error| Refusal::UnknownFormat(format!("{id:?}: {error}"));
                let payload = P::decode(payload).map_err(unknown)?;
                self.tail.push(id, payload, 0);
                self.index.push(id.index, offset);
                self.tail.evict(self.cache_bytes, 1, usize::MAX, &mut Vec::new());
            }
        }
        Ok(())
    }

    /// Returns the index before which all entries are purged or missing.
    fn first_index(&self) -> u64 {
        self.missing.start.max(self.missing.end)
    }

    /// Checks that no segment before the first one is missing.
    fn check_beginning(&self) -> Result<(), StorageError> {
        if self.missing.is_empty() {
            return Ok(());
        }
        let Range { start, end } = self.missing;
        let last = end - 1;
        Err(corrupt(self.disk, format!("entries {start} to {last} are missing, which were in earlier files")))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogReport {
    /// The first damage that was found.
    pub damage: Option<String>,
    /// This is `None` if the end of the log is damaged. The node may then have forgotten a vote or an entry that others rely on.
    pub intact: Option<IntactLog>,
}

/// The whole log, or its segments after the last damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IntactLog {
    pub(super) first_segment: u64,
    /// The state must contain all entries before this one.
    pub first_index: u64,
    pub committed: Option<LogId>,
    pub last: Option<LogId>,
}

impl IntactLog {
    /// Returns whether the log has all entries after `applied`.
    pub fn continues(&self, applied: Option<LogId>) -> bool {
        applied.map_or(0, |id| id.index + 1) >= self.first_index
    }
}

/// Finds how much of a log is intact, without changing it.
///
/// Each segment begins with the state of the log. So the segments after a damaged one still have the vote and the last entries.
///
/// `marked` is the batch in the end mark.
pub(super) fn inspect<P: Payload>(disk: &dyn Disk, marked: u64) -> Result<LogReport, StorageError> {
    let mut numbers = segment_numbers(disk)?;
    // The check must read the disk, not the page cache.
    for file in numbers.iter().filter_map(|number| disk.open(&segment::name(*number)).ok()) {
        file.evict(None);
    }
    let mut damage = None;
    while let Some(&first_segment) = numbers.first() {
        let mut scan = Scan::<P>::new(disk, 0);
        match scan.read_all(&numbers, marked) {
            Ok(_) => {
                let damage = damage.or(scan.check_beginning().err().map(|error| error.to_string()));
                let state = scan.tail.state;
                let first_index = scan.first_index();
                let intact =
                    IntactLog { first_segment, first_index, committed: state.committed, last: state.last };
                return Ok(LogReport { damage, intact: Some(intact) });
            }
            Err(error) if error.is_damage() => damage = damage.or(Some(error.to_string())),
            Err(error) => return Err(error),
        }
        // The lost end of a segment shows only in the next one, which may be intact itself.
        numbers.retain(|number| *number > first_segment && *number >= scan.segment);
    }
    let empty = || StorageError::corrupt(disk.path().display(), "it is empty").to_string();
    Ok(LogReport { damage: Some(damage.unwrap_or_else(empty)), intact: None })
}
