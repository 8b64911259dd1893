//! Collects the changes that a batch of entries makes to the keys and their history.
//!
//! Invariant: the result does not depend on where batches begin, on what is in memory, nor on the [`Thresholds`].

use std::mem::take;

use vaultdb_kv::transaction::{Plan, PlannedWrite, Txn};
use vaultdb_kv::{
    failpoint, version, ApplyResult, Attribution, AuthorName, HistorySpan, Key, KeyBounds, KeySet, LeaseId,
    Note, Refusal, Revision, Value,
};

use super::key_selection::KeySelection;
use super::overlay::WriteOverlay;
use super::quota_use::QuotaUse;
use crate::engine::interface::Engine;
use crate::engine::key_layout::copy_key;
use crate::engine::EngineHandle;
use crate::error::{ReadFailure, StorageError};
use crate::options::Thresholds;
use crate::state::changes::{BulkFiles, Change, Changes, Metadata};
use crate::state::leases::{LeaseDraft, Leases};
use crate::state::record::{Content, Event, Header, HistoryState, Position, Previous, Record, Stub};

/// When the history begins, the keys are counted up to this number and estimated beyond it, because entries wait for the count.
const COUNTED_KEYS_MAX: u64 = 100_000;

/// The keys, the leases and the history as of the current point of a batch. Nothing of it is stored before the batch ends.
pub(super) struct KeyWrites<'s> {
    pub(super) overlay: WriteOverlay<'s>,
    pub(super) events: Vec<Event>,
    pub(super) leases: LeaseDraft<'s>,
    pub(super) quotas: QuotaUse<'s>,
    pub(super) revision: Revision,
    pub(super) history: Option<HistoryState>,
    /// The cluster version.
    pub(super) version: u32,
    /// The writes of a transaction that is too large for memory. The transaction already has its revision, and ends the batch.
    pub(super) postponed: Vec<PlannedWrite>,
    /// The size of the replaced values that the events of the current entry have copied.
    pub(super) copied_bytes: usize,
    /// The indexes of the events whose copy of the replaced value did not fit into memory, in ascending order. They get the copy when they
    /// are written to files, which ends the batch.
    pub(super) incomplete: Vec<usize>,
    /// The author and the note of the current entry. The next revision takes them.
    pub(super) author: Option<AuthorName>,
    pub(super) note: Option<Note>,
    /// The attribution of the revision of the last event.
    attribution: Attribution,
    /// The position of the last event.
    last: Option<Position>,
    /// The size limits for values and transactions. An engine in memory has none.
    thresholds: Option<Thresholds>,
}

impl<'s> KeyWrites<'s> {
    pub(super) fn new(
        mut overlay: WriteOverlay<'s>,
        leases: &'s Leases,
        before: &Metadata,
        thresholds: Thresholds,
        entries: usize,
    ) -> Self {
        overlay.data.0.reserve(entries);
        Self {
            events: Vec::with_capacity(entries),
            leases: LeaseDraft::new(leases),
            quotas: QuotaUse::default(),
            revision: before.applied.revision,
            history: before.history,
            version: before.applied.version,
            postponed: Vec::new(),
            copied_bytes: 0,
            incomplete: Vec::new(),
            author: None,
            note: None,
            attribution: Attribution::default(),
            last: None,
            thresholds: matches!(overlay.stored.engine, EngineHandle::Disk(_)).then_some(thresholds),
            overlay,
        }
    }

    pub(super) fn finish(self, changes: Changes<'_>) -> Changes<'_> {
        let Self { overlay: WriteOverlay { data, values, .. }, events, leases, revision, history, .. } = self;
        Changes { data, events: events.into(), values, leases: leases.changes, revision, history, ..changes }
    }

    /// Returns the total size of all events since the history began.
    pub(super) fn written_bytes(&self) -> u64 {
        self.history.map_or(0, |history| history.written_bytes)
    }

    /// Returns the revision of a key's last change, or `None` if the key does not exist.
    pub(super) fn revision_of(&self, key: &Key) -> Result<Option<Revision>, ReadFailure> {
        Ok(self.header(key)?.filter(Header::exists).map(|header| header.position.revision))
    }

    pub(super) fn set(&mut self, pairs: &[(Key, Value)], lease: Option<LeaseId>) -> Result<(), ReadFailure> {
        self.revision += 1;
        pairs.iter().try_for_each(|(key, value)| self.write(key, Some(value), lease))
    }

    /// Deletes a key, and returns whether it existed. The revision advances in either case.
    pub(super) fn delete(&mut self, key: &Key) -> Result<bool, ReadFailure> {
        self.revision += 1;
        let existed = self.revision_of(key)?.is_some();
        if existed {
            self.write(key, None, None)?;
        }
        Ok(existed)
    }

    /// Plans a transaction and applies its writes. A refused transaction changes nothing.
    pub(super) fn transact(&mut self, txn: &Txn) -> Result<ApplyResult, ReadFailure> {
        self.overlay.read_ahead(&txn.compare)?;
        let limits_deletes = self.version < version::LARGE_DELETES;
        let mut selection = KeySelection::new(&self.overlay, Some(&self.leases), limits_deletes);
        let Plan { outcome, writes } = Plan::new(txn, self.span()?, &mut selection)?;
        let is_large = self.thresholds.is_some_and(|limit| selection.copied_bytes > limit.txn_bytes_max);
        // All checks come before the first write, because a write cannot be undone.
        for write in &writes {
            if let PlannedWrite::Set { key, lease: Some(_), .. } = write {
                self.check_room_to_attach(key)?;
            }
        }
        if let Some(refusal) = self.quotas.check_txn(&self.overlay, &writes)? {
            return Ok(refusal);
        }
        self.revision += u64::from(outcome.changed);
        // Only the first writes of a batch can go to files. `large_txn::may_be_large` puts a large transaction there.
        if is_large && self.events.is_empty() {
            self.overlay.stored.check_may_wait()?;
            self.postponed = writes;
        } else {
            writes.into_iter().try_for_each(|write| self.carry_out(write))?;
        }
        Ok(ApplyResult::Txn(outcome))
    }

    fn carry_out(&mut self, write: PlannedWrite) -> Result<(), ReadFailure> {
        match write {
            PlannedWrite::Set { key, value, lease } => {
                // A write without a value keeps the current one.
                let value = value.map_or_else(|| self.current_value(&key), Ok)?;
                self.write(&key, Some(&value), lease)
            }
            PlannedWrite::Delete(KeySet::One(key)) => self.write(&key, None, None),
            PlannedWrite::Delete(keys) => {
                let mut deleted = Vec::new();
                self.overlay.for_each(&keys, &mut |key, _, _| {
                    deleted.push(copy_key(key)?);
                    Ok(true)
                })?;
                // Every node must give the events the same order, wherever it has found the keys.
                deleted.sort_unstable();
                deleted.iter().try_for_each(|key| self.write(key, None, None))
            }
        }
    }

    /// Returns the value of a key that exists.
    pub(super) fn current_value(&self, key: &Key) -> Result<Value, ReadFailure> {
        // The plan may have found the key in the table of headers, while a damaged disk has lost its record.
        let missing = || StorageError::corrupt("the record of a key", "it is missing");
        let Record { header, value } = self.overlay.record(key)?.ok_or_else(missing)?;
        self.overlay.value(header, value.borrowed())
    }

    /// Checks that a key can be attached to a lease. A key that already has a lease can be written even at the limit.
    pub(super) fn check_room_to_attach(&self, key: &Key) -> Result<(), ReadFailure> {
        if self.leases.has_room_for_keys() {
            return Ok(());
        }
        let has_lease = self.header(key)?.is_some_and(|old| old.lease.is_some());
        if has_lease {
            Ok(())
        } else {
            Err(Refusal::TooManyLeases.into())
        }
    }

    pub(super) fn compact(&mut self, revision: Revision) -> Result<(), Refusal> {
        let span = self.span()?;
        span.check(revision)?;
        if revision == span.oldest {
            return Err(Refusal::Compacted { oldest: span.oldest });
        }
        self.history = self.history.map(|history| HistoryState { compacted: revision, ..history });
        Ok(())
    }

    /// Skips revisions and compacts the history. Watchers may have seen other events at those revisions, so they must start over.
    pub(super) fn skip_revisions(&mut self, count: u64) {
        self.revision = self.revision.saturating_add(count);
        self.history = self.history.map(|history| HistoryState { compacted: self.revision, ..history });
    }

    /// Begins the history with a revision that has no events. This puts an empty store at revision 1.
    pub(super) fn begin_history(&mut self) -> Result<(), ReadFailure> {
        let WriteOverlay { stored, data, .. } = &self.overlay;
        // The keys that this batch has changed are counted first, and then the stored keys that it has not touched.
        let mut keys = data.0.values().filter(|change| change.record.is_some()).count() as u64;
        let all = KeySet::Range(KeyBounds::default());
        stored.scan_current(&all, &mut |key, _, _| {
            keys += u64::from(data.get(key).is_none());
            Ok(keys < COUNTED_KEYS_MAX)
        })?;
        if keys >= COUNTED_KEYS_MAX {
            keys = keys.max(stored.engine()?.stats()?.keys_estimate);
        }
        self.revision += 1;
        let compacted = if self.revision == 1 { 0 } else { self.revision };
        self.history = Some(HistoryState { compacted, keys, ..HistoryState::default() });
        Ok(())
    }

    fn span(&self) -> Result<HistorySpan, Refusal> {
        Ok(HistorySpan { oldest: self.history.ok_or(Refusal::NoHistory)?.compacted, current: self.revision })
    }

    /// Adds a change to the current revision. A `value` of `None` deletes the key, which must exist.
    pub(super) fn write(
        &mut self,
        key: &Key,
        value: Option<&Value>,
        lease: Option<LeaseId>,
    ) -> Result<(), ReadFailure> {
        // Before the history begins, a write has no event and a delete leaves no tombstone.
        if self.history.is_none() {
            let header = Header::plain(self.revision);
            let record = value.map(|value| Record { header, value: Content::Inline(value.clone()) });
            self.overlay.data.add(
                key.clone(),
                Change { record, attribution: Attribution::default(), replaced_bytes: None },
            );
            return Ok(());
        }
        let old = self.overlay.stub(key)?;
        let record = match (old.map(|old| old.header.position), self.last) {
            // The key was already written in this revision. The last value wins, and replaces that of the existing event.
            (Some(first), Some(last)) if first.revision == self.revision => {
                let index = self.events.len() - 1 - (last.index - first.index) as usize;
                let content = self.content(value);
                self.quotas.count(key, existing_bytes(old), value.map(Value::len));
                self.events[index].record.value = content;
                self.overlay.values.set(first, None);
                self.events[index].record.clone()
            }
            _ => {
                let mut event = self.next_event(key, value, lease, old, None)?;
                self.limit_copy(&mut event)?;
                let record = event.record.clone();
                self.events.push(event);
                record
            }
        };
        // The record of a blob holds only its size. The value is kept under the position of the change.
        if let Content::Blob { .. } = record.value {
            self.overlay.values.set(record.header.position, value.cloned());
        }
        let replaced_bytes = existing_bytes(old);
        let attribution = self.attribution_of(&record);
        self.overlay.data.add(key.clone(), Change { record: Some(record), attribution, replaced_bytes });
        Ok(())
    }

    /// Returns the attribution that is stored with a record of the last event's revision. A tombstone needs none, because it is
    /// removed with its event.
    pub(super) fn attribution_of(&self, record: &Record) -> Attribution {
        match record.header.exists() && self.version >= version::ATTRIBUTION {
            true => self.attribution.clone(),
            false => Attribution::default(),
        }
    }

    /// Limits the memory for copies of replaced values. A small write can replace many values, and its events copy the inline ones.
    fn limit_copy(&mut self, event: &mut Event) -> Result<(), ReadFailure> {
        let Previous::Copy(old) = &event.previous else { return Ok(()) };
        self.copied_bytes += old.value.inline_len();
        let is_full = self.thresholds.is_some_and(|limit| self.copied_bytes > limit.txn_bytes_max);
        // A record that this batch has written keeps its copy: it is in memory anyway, and the engine does not have it yet.
        if is_full && self.overlay.data.get(event.key.as_bytes()).is_none() {
            self.overlay.stored.check_may_wait()?;
            self.incomplete.push(self.events.len());
            event.previous = Previous::None;
        }
        Ok(())
    }

    /// Writes all events of the batch to files, and adds the missing copies to the incomplete ones. The records stay in memory.
    pub(super) fn write_events(&mut self) -> Result<BulkFiles, ReadFailure> {
        let EngineHandle::Disk(engine) = &self.overlay.stored.engine else {
            unreachable!("no event is incomplete in memory")
        };
        assert!(self.incomplete.is_sorted(), "the loop would miss an incomplete event");
        let mut files = engine.rocks().begin_bulk()?;
        let mut incomplete = take(&mut self.incomplete).into_iter().peekable();
        for (index, mut event) in take(&mut self.events).into_iter().enumerate() {
            if incomplete.next_if_eq(&index).is_some() {
                let old = engine.record(event.key.as_bytes(), true)?;
                event.previous = old.map_or(Previous::None, |record| Previous::Copy(record.into()));
            }
            files.add_event(event)?;
        }
        Ok(files.finish(Vec::new())?)
    }

    /// Builds the next event of the current revision, and counts it in the history, the leases and the quotas. The caller stores it.
    /// `scanned` is the content of `old`, if a scan has already read it.
    pub(super) fn next_event(
        &mut self,
        key: &Key,
        value: Option<&Value>,
        lease: Option<LeaseId>,
        old: Option<Stub>,
        scanned: Option<Content<&[u8]>>,
    ) -> Result<Event, ReadFailure> {
        let revision = self.revision;
        let mut history = self.history.ok_or(Refusal::NoHistory)?;
        let last = self.last.filter(|last| last.revision == revision);
        let position = Position { revision, index: last.map_or(0, |last| last.index + 1) };
        let existing = old.map(|old| old.header).filter(Header::exists);
        // A tombstone has the version 0. A key that is created again starts over at version 1.
        let (created, version) = match (value, existing) {
            (None, _) => (0, 0),
            (Some(_), None) => (revision, 1),
            (Some(_), Some(old)) => (old.created, old.version + 1),
        };
        // The event points to the previous event of its key. It copies the old record instead if the cleanup may remove that event, or if
        // the old value is a blob, which is removed together with this event.
        let is_compacted = |old: &Stub| old.header.position.revision <= history.compacted;
        let previous = match old {
            None => Previous::None,
            Some(Stub { header, value_bytes: bytes, is_blob: true }) => {
                Previous::Copy(Record { header, value: Content::Blob { bytes } }.into())
            }
            Some(old) if !is_compacted(&old) => Previous::At(old.header.position),
            Some(Stub { header, .. }) => match scanned {
                Some(value) => Previous::Copy(Record { header, value: value.copied() }.into()),
                None => self.overlay.record(key)?.map_or(Previous::None, |old| Previous::Copy(old.into())),
            },
        };
        // A replaced blob from before the compaction is now kept only for the history, so its size counts. A copy is part of the event.
        let kept_bytes = old.filter(|old| old.is_blob && is_compacted(old)).map_or(0, |old| old.value_bytes);
        let record =
            Record { header: Header { position, created, version, lease }, value: self.content(value) };
        let old_lease =
            existing.and_then(|old| old.lease).filter(|_| !failpoint::is_on("key-keeps-old-lease"));
        let new_lease = self.leases.move_key(key, old_lease, lease).map(|lease| lease.terms.clone().into());
        self.quotas.count(key, existing_bytes(old), value.map(Value::len));
        let HistoryState { time_ms, written_bytes: offset_bytes, .. } = history;
        let (author, note) = (self.author.take(), self.note.take());
        let event =
            Event { key: key.clone(), record, previous, time_ms, offset_bytes, author, note, new_lease };
        if position.index == 0 {
            self.attribution = event.attribution();
        }
        history.written_bytes += event.bytes() as u64 + u64::from(kept_bytes);
        history.keys = (history.keys + u64::from(version > 0)).saturating_sub(u64::from(existing.is_some()));
        self.history = Some(history);
        self.last = Some(position);
        Ok(event)
    }

    /// Decides whether a value is stored in its record or as a blob.
    pub(super) fn content(&self, value: Option<&Value>) -> Content {
        let limit = self.thresholds.filter(|_| self.version >= version::BLOBS);
        match value {
            Some(value) if limit.is_some_and(|limit| value.len() >= limit.blob_bytes_min) => {
                Content::Blob { bytes: value.len() as u32 }
            }
            _ => Content::Inline(value.cloned().unwrap_or_default()),
        }
    }

    /// Returns the header of a key's record, which may be a tombstone.
    pub(super) fn header(&self, key: &Key) -> Result<Option<Header>, ReadFailure> {
        Ok(self.overlay.stub(key)?.map(|stub| stub.header))
    }
}

/// Returns the size of the value, if the key exists.
fn existing_bytes(stub: Option<Stub>) -> Option<usize> {
    stub.filter(|stub| stub.header.exists()).map(|stub| stub.value_bytes as usize)
}
