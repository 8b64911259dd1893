//! What a batch of entries does to the keys and their history.
//!
//! Invariant: the result does not depend on where batches begin, nor on what is in memory.

use bytes::Bytes;
use hashbrown::HashMap;
use vaultdb_kv::limits::{TXN_KEYS_MAX, TXN_KEY_BYTES_MAX};
use vaultdb_kv::transaction::{Item, Plan, Txn, TxnOutcome};
use vaultdb_kv::{failpoint, HistorySpan, Key, KeyBounds, KeySet, LeaseId, Refusal, Revision, Value};

use super::header_table::HeaderTable;
use crate::engine::key_layout::copy_key;
use crate::error::ReadFailure;
use crate::history::reader::Reader;
use crate::state::changes::Changes;
use crate::state::leases::{LeaseDraft, Leases};
use crate::state::record::{Event, Header, HistoryState, Position, Previous, Record};

/// When the history begins, more keys than this are estimated: entries wait for the count.
const COUNTED_KEYS_MAX: u64 = 100_000;
/// What a transaction may copy on a thread that must not wait.
const QUICK_BYTES_MAX: usize = 256 << 10;

pub(super) struct KeyWrites<'s> {
    /// The state before the batch.
    stored: &'s Reader,
    headers: &'s HeaderTable,
    /// See [`Changes::data`].
    data: HashMap<Key, Option<Record>>,
    pub(super) events: Vec<Event>,
    pub(super) leases: LeaseDraft<'s>,
    pub(super) revision: Revision,
    pub(super) history: Option<HistoryState>,
}

impl<'s> KeyWrites<'s> {
    pub(super) fn new(
        stored: &'s Reader,
        headers: &'s HeaderTable,
        leases: &'s Leases,
        history: Option<HistoryState>,
        entries: usize,
    ) -> Self {
        let (data, events) = (HashMap::with_capacity(entries), Vec::with_capacity(entries));
        Self {
            stored,
            headers,
            data,
            events,
            leases: LeaseDraft::new(leases),
            revision: stored.span.current,
            history,
        }
    }

    pub(super) fn finish(self, changes: Changes<'_>) -> Changes<'_> {
        let Self { data, events, leases, revision, history, .. } = self;
        Changes { data, events: events.into(), leases: leases.changes, revision, history, ..changes }
    }

    /// The size of all events so far.
    pub(super) fn written_bytes(&self) -> u64 {
        self.history.map_or(0, |history| history.written_bytes)
    }

    /// `None` if the key does not exist.
    pub(super) fn revision_of(&self, key: &Key) -> Result<Option<Revision>, ReadFailure> {
        Ok(self.header(key)?.filter(Header::exists).map(|header| header.position.revision))
    }

    pub(super) fn set(&mut self, pairs: &[(Key, Value)], lease: Option<LeaseId>) -> Result<(), ReadFailure> {
        self.revision += 1;
        pairs.iter().try_for_each(|(key, value)| self.write(key, Some(value), lease))
    }

    /// Takes a revision in any case. Returns whether the key existed.
    pub(super) fn delete(&mut self, key: &Key) -> Result<bool, ReadFailure> {
        self.revision += 1;
        let existed = self.revision_of(key)?.is_some();
        if existed {
            self.write(key, None, None)?;
        }
        Ok(existed)
    }

    /// A refusal changes nothing.
    pub(super) fn transact(&mut self, txn: &Txn) -> Result<TxnOutcome, ReadFailure> {
        let mut budget = KeyBudget::new(self.stored.may_wait);
        let has_lease = |id| self.leases.takes_keys(id);
        let Plan { outcome, writes } =
            Plan::new(txn, self.span()?, &has_lease, |keys| self.select(keys, &mut budget))?;
        let mut leased = writes.iter().filter(|(.., lease)| lease.is_some());
        leased.try_for_each(|(key, ..)| self.check_room_to_attach(key))?;
        self.revision += u64::from(outcome.changed);
        writes.iter().try_for_each(|(key, value, lease)| self.write(key, value.as_ref(), *lease))?;
        Ok(outcome)
    }

    /// Keys that have a lease can still be written at the limit.
    pub(super) fn check_room_to_attach(&self, key: &Key) -> Result<(), ReadFailure> {
        match self.leases.has_room_for_keys() || self.header(key)?.is_some_and(|old| old.lease.is_some()) {
            true => Ok(()),
            false => Err(Refusal::TooManyLeases.into()),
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

    /// Watchers may have seen other events at the skipped revisions, so they must start over.
    pub(super) fn skip_revisions(&mut self, count: u64) {
        self.revision = self.revision.saturating_add(count);
        self.history = self.history.map(|history| HistoryState { compacted: self.revision, ..history });
    }

    /// Takes a revision without events, from which on all are known. This puts an empty store at revision 1.
    pub(super) fn begin_history(&mut self) -> Result<(), ReadFailure> {
        let mut keys = self.data.values().flatten().count() as u64;
        self.stored.scan_current(&KeySet::Range(KeyBounds::default()), false, &mut |key, _, _| {
            keys += u64::from(!self.data.contains_key(key));
            Ok(keys < COUNTED_KEYS_MAX)
        })?;
        if keys >= COUNTED_KEYS_MAX {
            keys = keys.max(self.stored.engine.stats()?.keys_estimate);
        }
        self.revision += 1;
        let compacted = if self.revision == 1 { 0 } else { self.revision };
        self.history = Some(HistoryState { compacted, keys, ..HistoryState::default() });
        Ok(())
    }

    fn span(&self) -> Result<HistorySpan, Refusal> {
        Ok(HistorySpan { oldest: self.history.ok_or(Refusal::NoHistory)?.compacted, current: self.revision })
    }

    /// Adds a change to the current revision. `None` deletes a key that exists.
    pub(super) fn write(
        &mut self,
        key: &Key,
        value: Option<&Value>,
        lease: Option<LeaseId>,
    ) -> Result<(), ReadFailure> {
        let revision = self.revision;
        let Some(mut history) = self.history else {
            let record = value.map(|value| Record { header: Header::plain(revision), value: value.clone() });
            self.data.insert(key.clone(), record);
            return Ok(());
        };
        let last = self.events.last().map(Event::position).filter(|last| last.revision == revision);
        let position = Position { revision, index: last.map_or(0, |last| last.index + 1) };
        let old = self.header(key)?;
        let existing = old.filter(Header::exists);
        let (created, version) = match (value, existing) {
            (None, _) => (0, 0),
            (Some(_), None) => (revision, 1),
            (Some(_), Some(old)) => (old.created, old.version + 1),
        };
        let value = value.cloned().unwrap_or_default();
        let previous = match old.map(|old| old.position) {
            None => Previous::None,
            // Of several pairs with the same key the last one counts.
            Some(old) if old.revision == revision => {
                let first = self.events.len() - (position.index - old.index) as usize;
                self.events[first].record.value = value;
                self.data.insert(key.clone(), Some(self.events[first].record.clone()));
                return Ok(());
            }
            Some(old) if old.revision > history.compacted => Previous::At(old),
            Some(_) => self.record(key)?.map_or(Previous::None, |record| Previous::Copy(record.into())),
        };
        let record = Record { header: Header { position, created, version, lease }, value };
        let old_lease = old.and_then(|old| old.lease).filter(|_| !failpoint::is_on("key-keeps-old-lease"));
        self.leases.move_key(key, old_lease, lease);
        self.data.insert(key.clone(), Some(record.clone()));
        let (time_ms, offset_bytes) = (history.time_ms, history.written_bytes);
        let event = Event { key: key.clone(), record, previous, time_ms, offset_bytes };
        history.written_bytes += event.bytes() as u64;
        history.keys = (history.keys + u64::from(version > 0)).saturating_sub(u64::from(existing.is_some()));
        self.history = Some(history);
        self.events.push(event);
        Ok(())
    }

    fn header(&self, key: &Key) -> Result<Option<Header>, ReadFailure> {
        if let Some(changed) = self.data.get(key) {
            return Ok(changed.as_ref().map(|record| record.header));
        }
        match self.headers.get(key.as_bytes()) {
            None => Ok(self.record(key)?.map(|record| record.header)),
            known => Ok(known),
        }
    }

    fn record(&self, key: &Key) -> Result<Option<Record>, ReadFailure> {
        match self.data.get(key) {
            Some(changed) => Ok(changed.clone()),
            None => self.stored.engine.record(key.as_bytes(), self.stored.may_wait),
        }
    }

    /// The keys of a set that exist at this point of the batch, in ascending order.
    fn select(&self, keys: &KeySet, budget: &mut KeyBudget) -> Result<Vec<Item>, ReadFailure> {
        let mut items = Vec::new();
        let mut add = |key: &[u8], header: Header, value: &[u8]| -> Result<bool, ReadFailure> {
            if header.exists() {
                items.push(budget.take(key, header, value)?);
            }
            Ok(true)
        };
        if let KeySet::One(key) = keys {
            if let Some(Record { header, value }) = self.record(key)? {
                add(key.as_bytes(), header, &value)?;
            }
            return Ok(items);
        }
        self.stored.scan_current(keys, false, &mut |key, header, value| {
            Ok(self.data.contains_key(key) || add(key, header, value)?)
        })?;
        for (key, changed) in self.data.iter().filter(|(key, _)| keys.contains(key.as_bytes())) {
            if let Some(Record { header, value }) = changed {
                add(key.as_bytes(), *header, value)?;
            }
        }
        items.sort_by(|(a, _), (b, _)| a.cmp(b));
        Ok(items)
    }
}

/// Limits the keys that one transaction compares and deletes.
pub(super) struct KeyBudget {
    keys: usize,
    bytes: usize,
    may_wait: bool,
}

impl KeyBudget {
    pub(super) fn new(may_wait: bool) -> Self {
        Self { keys: 0, bytes: 0, may_wait }
    }

    /// Counts a key and copies it.
    pub(super) fn take(&mut self, key: &[u8], header: Header, value: &[u8]) -> Result<Item, ReadFailure> {
        self.keys += 1;
        self.bytes += key.len() + value.len();
        if self.keys > TXN_KEYS_MAX || self.bytes > TXN_KEY_BYTES_MAX {
            return Err(Refusal::TooManyKeys.into());
        }
        if self.bytes > QUICK_BYTES_MAX && !self.may_wait {
            return Err(ReadFailure::NeedsDisk);
        }
        Ok((copy_key(key)?, header.with_value(Bytes::copy_from_slice(value))))
    }
}
