//! The history of the keys, for readers outside this crate.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use vaultdb_kv::credentials::RecentCredentials;
use vaultdb_kv::transaction::{Found, Get, ReadPoint, Txn, TxnAnswer, TxnOutcome};
use vaultdb_kv::{
    failpoint, Applied, ApplyResult, Difference, HistorySpan, IdempotencyKey, Interest, Key, KeyBounds,
    KeyEvent, KeyEvents, KeySet, LeaseId, ListItem, Refusal, Revision, Versioned,
};

use super::store_state::StoreState;
use crate::engine::EngineHandle;
use crate::error::ReadFailure;
use crate::history::change_log::{self, ChangeFilter, RevisionSummary};
use crate::history::cleanup::ReplacedValues;
use crate::history::pins::HistoryPin;
use crate::history::range::{self, Selection};
use crate::history::reader::{Reader, ScanProgress, StoredKey};
use crate::history::value_batch::ValueBatch;
use crate::history::{cleanup, diff, events, versions};
use crate::state::leases::LeaseKeyRange;
use crate::state::record::{Header, HistoryState};
use crate::state::size::Size;
use crate::state::timeline::{Timeline, UnsafeTime};
use crate::types::Lookup;
use crate::usage::report::{UsageReport, UsageRequest};
use crate::usage::tally;
use crate::usage::writes::RecentWrites;

/// The number of ranges that one transaction may read on a thread that must not wait.
const QUICK_RANGES_MAX: usize = 2;

/// The history up to the revision that was applied when this value was created. It serves one request and must not be kept.
pub struct History<'s> {
    state: &'s StoreState,
    reader: Reader,
    written_bytes: u64,
    latest_ms: u64,
    timeline: Arc<Timeline>,
}

/// The condition under which compacted history is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cleanup {
    /// Removes it if it is at least as large as the remaining history, which has to be read. This keeps the work per write constant. It is
    /// also removed if the disk is short of space, because small events may keep the blobs that they have replaced.
    IfLarge,
    Always,
}

impl<'s> History<'s> {
    pub(super) fn new(state: &'s StoreState, may_wait: bool) -> Result<Self, ReadFailure> {
        state.check()?;
        let published = state.published.read();
        let HistoryState { written_bytes, time_ms, .. } = published.history.ok_or(Refusal::NoHistory)?;
        let reader = published.reader(may_wait);
        let timeline = published.timeline.clone();
        Ok(Self { state, reader, written_bytes, latest_ms: time_ms, timeline })
    }

    /// Lets another thread follow and stop the reads of many keys or events.
    pub fn reporting(mut self, progress: Arc<ScanProgress>) -> Self {
        self.reader.progress = Some(progress);
        self
    }

    pub fn span(&self) -> HistorySpan {
        self.reader.span
    }

    /// Returns the tokens, users and roles as they are now, and their recent versions.
    pub fn credentials(&self) -> RecentCredentials {
        self.state.credentials.read().clone()
    }

    /// Returns the remembered response to the write with this idempotency key. The response may be newer than the span.
    pub fn answer_to(&self, key: &IdempotencyKey) -> Result<Option<Applied>, ReadFailure> {
        let metadata = self.state.metadata_if(self.reader.may_wait).ok_or(ReadFailure::NeedsDisk)?;
        let discarded =
            Applied { revision: metadata.applied.revision, result: ApplyResult::ResponseDiscarded };
        let recorded = metadata.idempotency.answer_to(key).cloned();
        Ok(recorded.or_else(|| metadata.idempotency.has_discarded(key).then_some(discarded)))
    }

    /// Delays the removal of the history from a revision on, if that is compacted later.
    pub fn pin(&self, revision: Revision) -> HistoryPin {
        self.state.pins.add(revision)
    }

    /// Returns the number of keys at a revision, which the caller has checked against the span.
    pub fn count(&self, bounds: &KeyBounds, revision: Revision) -> Result<u64, ReadFailure> {
        self.reader.check_may_wait()?;
        self.state.watched(range::count(&self.reader, bounds, revision.into()))
    }

    /// Returns the current size of the keys in a range.
    pub fn size(&self, bounds: &KeyBounds) -> Result<Size, ReadFailure> {
        self.state.watched(range::size(&self.reader, bounds))
    }

    /// Returns a rough lower bound of the number of keys in a range. It reads only memory.
    pub fn estimate_keys(&self, bounds: &KeyBounds) -> u64 {
        let EngineHandle::Disk(engine) = &self.reader.engine else { return 0 };
        engine.estimate_keys(bounds)
    }

    /// Returns the next keys of a lease in ascending order. They may be newer than the span. `keys_max` must be at least 1.
    pub fn lease_keys(
        &self,
        id: LeaseId,
        after: Option<&Key>,
        keys_max: usize,
    ) -> Result<Vec<Key>, ReadFailure> {
        let range = LeaseKeyRange { id, after, keys_max };
        self.state.watched(self.reader.engine()?.lease_keys(range, self.reader.may_wait))
    }

    /// Returns the size of the keys with a prefix, and how often they were written. `now_ms` is a reading of this node's clock.
    pub fn usage(&self, request: &UsageRequest, now_ms: u64) -> Result<UsageReport, ReadFailure> {
        self.reader.check_may_wait()?;
        // Events carry the times of the leader's clock, so this node's clock is ignored if it is far from that one.
        let is_off = self.timeline.is_jump(self.latest_ms, now_ms);
        let now_ms = if is_off { self.latest_ms } else { now_ms.max(self.latest_ms) };
        let pin = self.pin(self.span().oldest);
        let writes =
            RecentWrites::count(&self.reader, request, (self.written_bytes, self.timeline.origin), now_ms);
        drop(pin);
        self.state.watched(writes.and_then(|writes| tally::measure(&self.reader, request, writes)))
    }

    /// Returns a key as of a revision. Revisions below [`HistorySpan::oldest`] stay readable until the cleanup.
    pub fn key_at(&self, key: &Key, revision: Revision) -> Result<Option<Versioned>, ReadFailure> {
        let reader = &self.reader;
        let keys = KeySet::One(key.clone());
        let mut found = None;
        let read = reader.scan_records(&keys, revision.into(), false, &mut |_, header, content| {
            found = Some(header.with_value(reader.value(header, content)?));
            Ok(false)
        });
        self.state.watched(read).map(|()| found)
    }

    /// Visits the keys at a revision until `visit` returns `false`. It can read below [`HistorySpan::oldest`] until the cleanup.
    pub fn scan(
        &self,
        bounds: &KeyBounds,
        revision: Revision,
        reverse: bool,
        mut visit: impl FnMut(&StoredKey<'_>) -> Result<bool, ReadFailure>,
    ) -> Result<(), ReadFailure> {
        let reader = &self.reader;
        let keys = KeySet::Range(bounds.clone());
        self.state.watched(reader.scan_records(
            &keys,
            revision.into(),
            reverse,
            &mut |key, header, content| visit(&StoredKey { reader, key, header, content }),
        ))
    }

    /// Passes the keys that [`StoredKey::read_with`] has left in a batch to `visit`. `revision` is that of the scan.
    pub fn drain(
        &self,
        mut batch: ValueBatch,
        revision: Revision,
        mut visit: impl FnMut(&ListItem<'_>),
    ) -> Result<(), ReadFailure> {
        self.state.watched(self.reader.drain(&mut batch, &mut visit))?;
        // Since the scan, a standby's new copy may have put other values at these positions.
        self.reader.check_intact(revision)
    }

    /// Returns the wanted events from a revision on. One call reads about 1,000 events or 1 MiB, wanted or not, or one larger revision.
    ///
    /// It can read below [`HistorySpan::oldest`] until the cleanup, so that a compaction does not end watches that are nearly current.
    pub fn events(
        &self,
        from: Revision,
        interest: impl Fn(&[u8]) -> Interest,
    ) -> Result<KeyEvents, ReadFailure> {
        self.events_within(from, usize::MAX, interest)
    }

    /// Like [`History::events`], but ends before a revision whose wanted events are several and exceed `bytes_max`. If that is the
    /// first one, [`KeyEvents::next`] is `from`: read it with the next two methods.
    pub fn events_within(
        &self,
        from: Revision,
        bytes_max: usize,
        interest: impl Fn(&[u8]) -> Interest,
    ) -> Result<KeyEvents, ReadFailure> {
        let _pin = if self.reader.may_wait { Some(self.pin(from)) } else { None };
        self.state.watched(events::read(&self.reader, from, bytes_max, interest))
    }

    /// Visits each event of a revision: its index, its key, and whether it sets the key.
    pub fn survey(
        &self,
        revision: Revision,
        mut visit: impl FnMut(u32, &[u8], bool),
    ) -> Result<(), ReadFailure> {
        self.state.watched(events::scan_revision(&self.reader, revision, 0..u32::MAX, |event| {
            visit(event.position().index, event.key.as_bytes(), event.record.header.exists());
            Ok(true)
        }))
    }

    /// Visits the wanted events of a revision within `indexes`, until `visit` returns `false`. Returns the first index that was not read.
    /// `interest` gets the key of each event, and whether the event sets it.
    pub fn visit_events(
        &self,
        revision: Revision,
        indexes: Range<u32>,
        interest: impl Fn(&[u8], bool) -> Interest,
        mut visit: impl FnMut(KeyEvent) -> bool,
    ) -> Result<u32, ReadFailure> {
        let mut next = indexes.start;
        let mut lookup = self.reader.lookup()?;
        let scanned = events::scan_revision(&self.reader, revision, indexes, |event| {
            next = event.position().index + 1;
            let interest = interest(event.key.as_bytes(), event.record.header.exists());
            Ok(lookup.load(event, interest)?.is_none_or(&mut visit))
        });
        self.state.watched(scanned).map(|()| next)
    }

    /// Returns the revision that was current at a time, by the clocks of the leaders. `now_ms` is a reading of this node's clock.
    pub fn revision_at(
        &self,
        unix_ms: u64,
        now_ms: u64,
    ) -> Result<Result<Revision, UnsafeTime>, ReadFailure> {
        self.reader.check_may_wait()?;
        if self.timeline.is_jump(self.latest_ms, now_ms) {
            return Ok(Err(UnsafeTime::ClocksDisagree { latest_ms: self.latest_ms }));
        }
        self.state.watched(events::revision_at(&self.reader, self.timeline.origin, unix_ms))
    }

    /// Returns the Unix time of a revision's changes: 0 if it has none, and `None` if the history does not have the revision.
    pub fn mark(&self, revision: Revision) -> Result<Option<u64>, ReadFailure> {
        let first = self.state.watched(events::first_from(&self.reader, revision))?;
        let is_known = revision <= self.span().current && self.reader.check_intact(revision).is_ok();
        let own = first.filter(|event| event.position().revision == revision);
        Ok(is_known.then(|| own.map_or(0, |event| event.time_ms)))
    }

    /// Returns for how long a revision has been outdated, by the clocks of the leaders.
    pub fn age(&self, revision: Revision) -> Result<Duration, ReadFailure> {
        if revision >= self.span().current {
            return Ok(Duration::ZERO);
        }
        let next = self.state.watched(events::first_from(&self.reader, revision + 1))?;
        Ok(Duration::from_millis(next.map_or(0, |next| self.latest_ms.saturating_sub(next.time_ms))))
    }

    /// Returns the latest Unix time in the applied log, or 0 if there is none.
    pub fn latest_ms(&self) -> u64 {
        self.latest_ms
    }

    /// Returns whether the leader should add this reading of its clock to the log, even if nobody writes.
    pub fn needs_reading(&self, now_ms: u64) -> bool {
        (self.latest_ms == 0 && self.span().oldest > 0) || self.timeline.needs_reading(self.latest_ms, now_ms)
    }

    /// Returns whether a client is expected to compact the history again soon.
    pub fn is_compacted_by_client(&self, now_ms: u64) -> bool {
        self.timeline.compactions.are_regular(now_ms)
    }

    /// Returns the first keys that differ between two revisions, up to `items_max` or 4 MiB, and whether there are more.
    pub fn diff(
        &self,
        keys: &KeySet,
        from: Revision,
        to: Revision,
        items_max: usize,
    ) -> Result<(Vec<Difference>, bool), ReadFailure> {
        self.span().check(from).and(self.span().check(to))?;
        self.state.watched(diff::diff(&self.reader, keys, [from, to], items_max))
    }

    /// Returns the changes of a key up to a revision, newest first and at most `items_max` or 4 MiB, and whether there are more. Each
    /// has its attribution. That is unknown for a change that is older than the history and has been replaced.
    pub fn versions(
        &self,
        key: &Key,
        until: Revision,
        items_max: usize,
    ) -> Result<(Vec<KeyEvent>, bool), ReadFailure> {
        self.span().check(until)?;
        self.state.watched(versions::read(&self.reader, key, until, items_max))
    }

    /// Returns the newest of these revisions that pass the filter, and the revisions that are left to read. A page has bounded work,
    /// so it may be empty although some are left.
    pub fn change_log(
        &self,
        filter: &ChangeFilter,
        revisions: Range<Revision>,
        items_max: usize,
    ) -> Result<(Vec<RevisionSummary>, Range<Revision>), ReadFailure> {
        let HistorySpan { oldest, current } = self.span();
        let known = revisions.start.max(oldest)..revisions.end.min(current + 1);
        self.state.watched(change_log::read(&self.reader, filter, known, items_max))
    }

    /// Runs the comparisons of a read-only transaction on the current state.
    pub fn decide(&self, txn: &Txn) -> Result<TxnOutcome, ReadFailure> {
        self.state.watched(super::key_selection::decide(&self.reader, txn))
    }

    /// Returns the response to a transaction that left the state at `revision`, and its size, which is at most `bytes_max`.
    pub fn answer(
        &self,
        txn: &Txn,
        outcome: &TxnOutcome,
        revision: Revision,
        bytes_max: usize,
    ) -> Result<(TxnAnswer, usize), ReadFailure> {
        if revision > self.span().current {
            return Err(Refusal::FutureRevision { current: self.span().current }.into());
        }
        let mut bytes = 0;
        let mut ranges = 0;
        let response = TxnAnswer::new(txn, outcome, revision, |get, point| {
            ranges += usize::from(matches!(get.keys, KeySet::Range(_)));
            if ranges > QUICK_RANGES_MAX {
                self.reader.check_may_wait()?;
            }
            let found = self.get(get, point, bytes_max - bytes)?;
            bytes += found.items.iter().map(range::item_bytes).sum::<usize>();
            Ok(found)
        });
        self.state.watched(response.map(|response| (response, bytes)))
    }

    fn get(&self, get: &Get, point: ReadPoint, bytes_max: usize) -> Result<Found, ReadFailure> {
        // The current record, which is often cached, is the wanted one if the key has not changed since the revision.
        if let KeySet::One(key) = &get.keys {
            match self.state.look_up(key.as_bytes(), self.reader.may_wait)? {
                Lookup::NeedsDisk => return Err(ReadFailure::NeedsDisk),
                Lookup::Ready(Some(found))
                    if found.revision <= point.revision || failpoint::is_on("txn-reads-newer") =>
                {
                    let mut selection = Selection::new(get, bytes_max);
                    selection.offer(Header::from(&found), || Ok((key.clone(), found)))?;
                    return Ok(selection.finish());
                }
                Lookup::Ready(_) => {}
            }
        }
        range::get(&self.reader, get, point, bytes_max)
    }

    /// Returns the uncompressed size of the stored events from a revision on.
    pub fn bytes_from(&self, revision: Revision) -> Result<u64, ReadFailure> {
        let first = self.state.watched(events::first_from(&self.reader, revision))?;
        Ok(first.map_or(0, |first| self.written_bytes - first.offset_bytes))
    }

    /// Returns whether removing the history from a revision on would free more than `bytes`. It reads at most that much.
    pub fn holds_more(&self, from: Revision, bytes: u64) -> Result<bool, ReadFailure> {
        self.state.watched(cleanup::freed_bytes(&self.reader, from, bytes)).map(|freed| freed > bytes)
    }

    /// Estimates the disk space of the records in a range.
    pub fn record_bytes(&self, bounds: &KeyBounds) -> Result<u64, ReadFailure> {
        self.reader.check_may_wait()?;
        let EngineHandle::Disk(engine) = &self.reader.engine else { return Ok(0) };
        Ok(engine.rocks().db.record_bytes(bounds))
    }

    /// Returns the compaction revision that leaves at most `bytes` of events, or else only the current revision.
    pub fn revision_leaving(&self, bytes: u64) -> Result<Revision, ReadFailure> {
        let found = events::bisect(&self.reader, self.span().oldest, |event| {
            self.written_bytes - event.offset_bytes <= bytes
        });
        self.state.watched(found).map(|revision| revision.min(self.span().current))
    }

    /// Removes the compacted history before a revision from this node, and the values that this revision has replaced if they
    /// are large. Returns `false` if any of it is left for later.
    pub fn clean(&self, below: Revision, when: Cleanup) -> Result<bool, ReadFailure> {
        self.reader.check_may_wait()?;
        let _guard = self.state.cleanup_lock.lock();
        let wanted = below.min(self.span().oldest);
        let below = self.state.pins.removable_below(wanted, Instant::now());
        let all_bytes = self.bytes_from(0)?;
        let earlier_bytes = all_bytes - self.bytes_from(below)?;
        // The revision itself counts as compacted, because its size may be mostly that of the values that it has replaced.
        let later_bytes = self.bytes_from(below + 1)?;
        let is_small = earlier_bytes > 0 && all_bytes - later_bytes < later_bytes;
        if is_small && when == Cleanup::IfLarge && self.state.disk.plan().has_room_for_copy {
            return Ok(false);
        }
        let has_replaced_much =
            below == wanted && self.state.watched(cleanup::has_replaced_much(&self.reader, below))?;
        // A pin of the revision itself keeps its events whole, for a watch that is in the middle of them.
        let is_pinned =
            has_replaced_much && self.state.pins.removable_below(below + 1, Instant::now()) <= below;
        let replaced =
            if has_replaced_much && !is_pinned { ReplacedValues::Remove } else { ReplacedValues::Keep };
        if earlier_bytes > 0 || replaced == ReplacedValues::Remove {
            self.state.watched(cleanup::remove(&self.reader, below, earlier_bytes, replaced))?;
        }
        Ok(below == wanted && !is_pinned)
    }

    /// Frees the disk space of removed data, if the disk has come to need it or an earlier attempt has failed.
    pub fn reclaim(&self) -> Result<(), ReadFailure> {
        self.reader.check_may_wait()?;
        let EngineHandle::Disk(engine) = &self.reader.engine else { return Ok(()) };
        let _guard = self.state.cleanup_lock.lock();
        Ok(engine.reclaim(self.span().oldest)?)
    }
}
