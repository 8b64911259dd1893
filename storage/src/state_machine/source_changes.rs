//! Writes the changes of the source's keys under the source's revisions: as events, or as the records of a copy (ADR 33).
//!
//! Invariant: an event is written only if it gives its key the same record as in the source.

use std::collections::HashSet;

use vaultdb_kv::follow::{FollowOutcome, KeyChange, Put};
use vaultdb_kv::{Attribution, KeyBounds, KeySet, Lease, LeaseState, LeaseTerms, Revision, Ttl, Value};

use super::key_writes::KeyWrites;
use crate::engine::rocksdb::bulk::BulkWriter;
use crate::engine::EngineHandle;
use crate::error::ReadFailure;
use crate::history::reader::Reader;
use crate::state::changes::{BulkFiles, Change};
use crate::state::leases::key_bytes;
use crate::state::record::{Content, Header, Position, Record, Stub};

/// Passing this many records in a scan costs about as much as looking up one.
const RECORDS_PER_LOOKUP: usize = 8;

/// The record of a key, if a scan has passed it. Otherwise it has to be looked up.
type Scanned<'v> = Option<(Header, Content<&'v [u8]>)>;

/// Applies whole revisions, up to the first that cannot be applied.
pub(super) fn apply_revisions(
    keys: &mut KeyWrites<'_>,
    changes: &[KeyChange],
) -> Result<FollowOutcome, ReadFailure> {
    for events in changes.chunk_by(|a, b| a.revision == b.revision) {
        let revision = events[0].revision;
        if !continue_records(keys, events)? {
            return Ok(FollowOutcome::Diverged { revision });
        }
        if limits_leases(keys) && !keys.leases.has_room_for(newly_leased_bytes(keys, events)?) {
            return Ok(FollowOutcome::TooManyLeases);
        }
        keys.revision = revision;
        events.iter().try_for_each(|event| write_event(keys, event))?;
    }
    Ok(FollowOutcome::Done)
}

/// Returns whether the limits for leases apply to those of the source. The entries of earlier versions must keep their outcomes.
pub(super) fn limits_leases(keys: &KeyWrites<'_>) -> bool {
    keys.version < vaultdb_kv::version::SOURCE_LEASES
}

/// Returns whether the events of one revision have different keys, and each follows from the current record of its key.
fn continue_records(keys: &KeyWrites<'_>, events: &[KeyChange]) -> Result<bool, ReadFailure> {
    let mut seen = HashSet::new();
    for event in events {
        if !follows(event, keys.header(&event.key)?) || (events.len() > 1 && !seen.insert(&event.key)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether each event follows from the stored record of its key. The batch must not have changed any key.
pub(super) fn continue_stored_records(
    keys: &KeyWrites<'_>,
    events: &[KeyChange],
) -> Result<bool, ReadFailure> {
    let mut all_follow = true;
    scan_along(keys.overlay.stored, events, |event, scanned| {
        let old = scanned.map_or_else(|| keys.header(&event.key), |(header, _)| Ok(Some(header)))?;
        all_follow &= follows(event, old);
        Ok(())
    })?;
    Ok(all_follow)
}

/// Returns whether a change is the next one for this record: a set must continue its version, and a delete needs an existing key.
fn follows(KeyChange { revision, put, .. }: &KeyChange, old: Option<Header>) -> bool {
    let old = old.filter(Header::exists);
    let next = old.map_or((*revision, 1), |old| (old.created, old.version + 1));
    put.as_ref().map_or(old.is_some(), |put| (put.created, put.version) == next)
}

/// Visits all changes in their order. While their keys are neighbours, as in the delete of a range, one scan finds their records.
fn scan_along(
    stored: &Reader,
    changes: &[KeyChange],
    mut visit: impl FnMut(&KeyChange, Scanned<'_>) -> Result<(), ReadFailure>,
) -> Result<(), ReadFailure> {
    let (Some(first), Some(last)) = (changes.first(), changes.last()) else { return Ok(()) };
    let upper = Some(KeyBounds::default().after(&last.key).lower);
    let keys = KeySet::Range(KeyBounds { lower: first.key.as_bytes().to_vec(), upper });
    let mut changes = changes.iter().peekable();
    // Each record that is wanted extends the scan. It ends when lookups would be cheaper.
    let mut records_left = RECORDS_PER_LOOKUP;
    stored.scan_latest(
        &keys,
        false,
        stored.span.current..=stored.span.current,
        &mut |key, header, value| {
            while let Some(change) = changes.next_if(|change| change.key.as_bytes() <= key) {
                let scanned = (change.key.as_bytes() == key).then_some((header, value));
                records_left += scanned.map_or(0, |_| RECORDS_PER_LOOKUP);
                visit(change, scanned)?;
            }
            records_left -= 1;
            Ok(records_left > 0)
        },
    )?;
    changes.try_for_each(|change| visit(change, None))
}

/// Returns how many bytes these changes add to the limit on leased keys. Keys that already have a lease add nothing.
pub(super) fn newly_leased_bytes(keys: &KeyWrites<'_>, changes: &[KeyChange]) -> Result<u64, ReadFailure> {
    let mut bytes = 0;
    for change in changes.iter().filter(|change| change.lease().is_some()) {
        if keys.header(&change.key)?.is_none_or(|old| old.lease.is_none()) {
            bytes += key_bytes(change.key.as_bytes()) as u64;
        }
    }
    Ok(bytes)
}

fn write_event(keys: &mut KeyWrites<'_>, change: &KeyChange) -> Result<(), ReadFailure> {
    ensure_lease(keys, change);
    keys.write(&change.key, value(change), change.lease())
}

/// Creates the lease of a change if it is unknown, because every lease that a key names must exist.
fn ensure_lease(keys: &mut KeyWrites<'_>, change: &KeyChange) {
    let Some(id) = change.lease() else { return };
    let (ttl, state, granted_ms) = match change.implicit_lease() {
        Some((_, ttl)) => (ttl, LeaseState::Implicit, keys.history.map_or(0, |history| history.time_ms)),
        None if keys.leases.get(id).is_some() => return,
        // The lease had ended when the source was asked for it. The archive recognizes this stand-in by its missing time.
        None => (Ttl::MIN, LeaseState::Ending, 0),
    };
    keys.leases.put(Lease { state, ..Lease::new(LeaseTerms::of_source(id, ttl), granted_ms, 0) });
}

fn value(change: &KeyChange) -> Option<&Value> {
    change.put.as_ref().map(|put| &put.value)
}

/// Writes any number of changes of different keys in one atomic step: to files, unless the engine is in memory.
pub(super) struct LargeWrite<'k, 's> {
    keys: &'k mut KeyWrites<'s>,
    files: Option<BulkWriter<'s>>,
    /// The lowest and the highest key.
    touched: Option<[Vec<u8>; 2]>,
}

impl<'k, 's> LargeWrite<'k, 's> {
    pub(super) fn begin(keys: &'k mut KeyWrites<'s>, revision: Revision) -> Result<Self, ReadFailure> {
        assert!(keys.overlay.data.0.is_empty(), "a large write is not the only one of its batch");
        let stored = keys.overlay.stored;
        let files = match &stored.engine {
            EngineHandle::Disk(engine) => Some(engine.rocks().begin_bulk()?),
            EngineHandle::Memory(_) | EngineHandle::AwaitingSnapshot(_) => None,
        };
        keys.revision = revision;
        Ok(Self { keys, files, touched: None })
    }

    pub(super) fn add_events(&mut self, changes: &[KeyChange]) -> Result<(), ReadFailure> {
        scan_along(self.keys.overlay.stored, changes, |change, scanned| self.add_event(change, scanned))
    }

    fn add_event(&mut self, change: &KeyChange, scanned: Scanned<'_>) -> Result<(), ReadFailure> {
        self.touch(change);
        let Some(files) = &mut self.files else { return write_event(self.keys, change) };
        let key = &change.key;
        let value = value(change);
        let lease = change.lease();
        ensure_lease(self.keys, change);
        let old = match scanned {
            Some((header, old)) => Some(Stub::new(header, old)),
            None => self.keys.overlay.stub(key)?,
        };
        let event = self.keys.next_event(key, value, lease, old, scanned.map(|(_, old)| old))?;
        files.take_leased_keys(&mut self.keys.leases.changes)?;
        let attribution = self.keys.attribution_of(&event.record);
        Ok(files.add(event, value.map_or(&[][..], |value| value), &attribution)?)
    }

    /// Replaces or removes a record without an event or a tombstone. `number` counts the records of all copies.
    pub(super) fn add_copied(
        &mut self,
        change: &KeyChange,
        attribution: Attribution,
        number: u64,
    ) -> Result<(), ReadFailure> {
        self.touch(change);
        let keys = &mut *self.keys;
        let key = &change.key;
        let old = keys.overlay.stub(key)?.filter(|old| old.header.exists());
        let record = change.put.as_ref().map(|&Put { ref value, created, version, lease }| Record {
            header: Header {
                position: Position::copied(change.revision, number),
                created,
                version,
                lease: lease.id(),
            },
            value: keys.content(Some(value)),
        });
        ensure_lease(keys, change);
        keys.leases.move_key(key, old.and_then(|old| old.header.lease), change.lease());
        keys.quotas.count(key, old.map(|old| old.value_bytes as usize), value(change).map(Value::len));
        if let Some(history) = &mut keys.history {
            history.keys =
                (history.keys + u64::from(record.is_some())).saturating_sub(u64::from(old.is_some()));
        }
        let Some(files) = &mut self.files else {
            let replaced_bytes = old.map(|old| old.value_bytes as usize);
            keys.overlay.data.add(key.clone(), Change { record, attribution, replaced_bytes });
            return Ok(());
        };
        files.take_leased_keys(&mut keys.leases.changes)?;
        // The old blob is removed here. No event refers to it, so no cleanup would remove it.
        if let Some(Stub { header, value_bytes, is_blob: true }) = old {
            files.remove_value(header.position, value_bytes)?;
        }
        let Some(record) = record else { return Ok(files.remove_record(key)?) };
        if let (Content::Blob { .. }, Some(value)) = (&record.value, value(change)) {
            files.add_value(record.header.position, value)?;
        }
        Ok(files.add_record(key, &record, &attribution)?)
    }

    fn touch(&mut self, change: &KeyChange) {
        let key = change.key.as_bytes();
        let [lowest, highest] = self.touched.get_or_insert_with(|| [key.to_vec(), key.to_vec()]);
        if key < &lowest[..] {
            key.clone_into(lowest);
        } else if key > &highest[..] {
            key.clone_into(highest);
        }
    }

    pub(super) fn finish(self) -> Result<Option<BulkFiles>, ReadFailure> {
        let Some((files, [lower, highest])) = self.files.zip(self.touched) else { return Ok(None) };
        let touched = Some(KeyBounds { lower, upper: Some([&highest[..], &[0]].concat()) });
        Ok(Some(BulkFiles { touched, ..files.finish(Vec::new())? }))
    }
}
