//! A map in memory as the engine, for `-inmem` and tests. It stores no blobs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use vaultdb_kv::users::Users;
use vaultdb_kv::{version, Attribution, Key, KeyBounds, Lease, LeaseId, Revision, Settings, Tokens, Value};

use super::interface::{CleanupStep, Engine, EngineStats, VisitAttributed, VisitEvent, VisitRecord};
use super::key_layout;
use crate::error::{ReadFailure, StorageError};
use crate::state::changes::{Changes, EtcdAddresses, Metadata};
use crate::state::leases::{Attachment, LeaseKeyRange, Leases};
use crate::state::record::{Content, Event, Header, HistoryState, Position, Record};
use crate::state::size::Size;
use crate::types::AppliedState;

/// The part of a snapshot that the previous release can read.
type Dump = (Metadata, Vec<(Key, Revision, Bytes)>);
/// The part that follows a [`Dump`], unless it is empty. The headers are those of the keys. The timeline, the users, the state of following
/// and the settings come last, and release 0.3.0 ignores them.
type DumpExtension = (Tokens, EtcdAddresses, Option<HistoryState>, Vec<Header>, Vec<Event>, Vec<Lease>);

/// A scan of sizes holds the lock for this many records, while writes wait.
const SIZES_PER_LOCK: usize = 1_024;

#[derive(Default)]
struct State {
    data: BTreeMap<Key, Record>,
    /// The attributions of the records, where they are known.
    attributions: BTreeMap<Key, Attribution>,
    events: BTreeMap<Position, Event>,
    leases: BTreeMap<LeaseId, Lease>,
    leased_keys: BTreeSet<Attachment>,
    staged: BTreeMap<Vec<u8>, Bytes>,
    metadata: Metadata,
}

/// Scans take the lock for a few items at a time, so that writes hardly wait for them.
#[derive(Default)]
pub(crate) struct MemoryEngine {
    state: RwLock<State>,
}

impl MemoryEngine {
    /// Encodes the state as the content of a snapshot.
    pub(crate) fn dump(&self) -> (AppliedState, Bytes) {
        let State { data, attributions, events, leases, staged, metadata, .. } = &*self.state.read();
        let plain = data.iter().map(|(key, Record { header, value })| match value {
            Content::Inline(value) => (key, header.position.revision, value),
            Content::Blob { .. } => unreachable!("only an engine on disk is given such records"),
        });
        let mut dump = key_layout::encode(&(metadata, plain.collect::<Vec<_>>()));
        let Metadata { tokens, etcd_addresses, history, timeline, follow, settings, .. } = metadata;
        if !tokens.is_empty() || history.is_some() {
            let headers: Vec<_> = data.values().map(|record| record.header).collect();
            dump.extend(key_layout::encode(&(
                tokens,
                etcd_addresses,
                history,
                headers,
                Vec::from_iter(events.values()),
                Vec::from_iter(leases.values()),
            )));
            dump.extend(key_layout::encode(timeline));
            let has_settings = metadata.applied.version >= version::SETTINGS;
            if tokens.users().revision() > 0 || follow.epoch > 0 || has_settings {
                dump.extend(key_layout::encode(&(tokens.users(), follow, staged)));
            }
            if has_settings {
                dump.extend(key_layout::encode(settings));
            }
            if metadata.applied.version >= version::QUOTAS {
                dump.extend(key_layout::encode(&settings.quotas));
            }
            if metadata.applied.version >= version::DISCARDED_KEYS {
                dump.extend(key_layout::encode(&metadata.idempotency.discarded));
            }
            if metadata.applied.version >= version::ARCHIVE_STATE {
                dump.extend(key_layout::encode(&settings.archive_state));
            }
            if metadata.applied.version >= version::MONITORS {
                dump.extend(key_layout::encode(&tokens.users().monitoring_roles()));
            }
            if metadata.applied.version >= version::ATTRIBUTION {
                dump.extend(key_layout::encode(attributions));
            }
        }
        (metadata.applied.clone(), dump.into())
    }

    pub(crate) fn from_dump(dump: &[u8]) -> Result<Self, StorageError> {
        let ((mut metadata, plain), mut rest): (Dump, _) = key_layout::decode_first("the snapshot", dump)?;
        let (tokens, etcd_addresses, history, headers, events, leases): DumpExtension =
            take_section("the end of the snapshot", &mut rest)?;
        let timeline = take_section("the timeline of the snapshot", &mut rest)?;
        let (users, follow, staged) = take_section("the users of the snapshot", &mut rest)?;
        let mut settings: Arc<Settings> = take_section("the settings of the snapshot", &mut rest)?;
        Arc::make_mut(&mut settings).quotas = take_section("the quotas of the snapshot", &mut rest)?;
        metadata.idempotency.discarded = take_section("the idempotency keys of the snapshot", &mut rest)?;
        Arc::make_mut(&mut settings).archive_state = take_section("the archive of the snapshot", &mut rest)?;
        let monitoring_roles = take_section("the roles that monitor in the snapshot", &mut rest)?;
        let attributions = take_section("the authors in the snapshot", &mut rest)?;
        let tokens = Arc::new(tokens.with_users(Users::with_monitoring_roles(users, monitoring_roles)));
        let mut headers = headers.into_iter();
        let record = |(key, revision, value)| {
            let header = headers.next().unwrap_or(Header::plain(revision));
            (key, Record { header, value: Content::Inline(value) })
        };
        let mut state = State {
            leases: leases.into_iter().map(|lease| (lease.terms.id, lease)).collect(),
            leased_keys: BTreeSet::new(),
            staged,
            attributions,
            data: plain.into_iter().map(record).collect(),
            events: events.into_iter().map(|event| (event.position(), event)).collect(),
            metadata: Metadata { tokens, etcd_addresses, history, timeline, follow, settings, ..metadata },
        };
        let leased = state.data.iter().filter_map(|(key, record)| Some((record.header.lease?, key.clone())));
        state.leased_keys = leased.collect();
        Ok(Self { state: RwLock::new(state) })
    }

    /// Returns an engine with only the records, their attributions and the leases. It shares the values with this one.
    pub(crate) fn copy(&self) -> (Self, AppliedState) {
        let state = self.state.read();
        let copy = State {
            data: state.data.clone(),
            attributions: state.attributions.clone(),
            leases: state.leases.clone(),
            ..State::default()
        };
        (Self { state: RwLock::new(copy) }, state.metadata.applied.clone())
    }

    /// See [`View::leases`](crate::View::leases).
    pub(crate) fn leases(&self, after: Option<LeaseId>, leases_max: usize) -> Vec<Lease> {
        let state = self.state.read();
        let rest = state.leases.range((after.map_or(Unbounded, Excluded), Unbounded)).map(|(_, lease)| lease);
        rest.filter(|lease| !lease.is_ending()).take(leases_max).cloned().collect()
    }

    pub(crate) fn revision(&self) -> Revision {
        self.state.read().metadata.applied.revision
    }

    /// Visits the records in order until `visit` returns `false`, and returns what it returned last. It must not use the engine.
    pub(crate) fn scan_sizes(
        &self,
        bounds: &KeyBounds,
        mut visit: impl FnMut(&[u8], Size) -> Result<bool, ReadFailure>,
    ) -> Result<bool, ReadFailure> {
        let mut next = (!bounds.is_empty()).then(|| bounds.lower.clone());
        while let Some(lower) = next {
            let state = self.state.read();
            let upper = bounds.upper.as_deref().map_or(Unbounded, Excluded);
            let mut records = state.data.range::<[u8], _>((Included(&lower[..]), upper));
            for (key, record) in records.by_ref().take(SIZES_PER_LOCK) {
                if !visit(key.as_bytes(), Size::of(key.as_bytes(), record.value_bytes()))? {
                    return Ok(false);
                }
            }
            next = records.next().map(|(key, _)| key.as_bytes().to_vec());
        }
        Ok(true)
    }

    /// Like [`Engine::scan_records`], for a copy that nobody writes to.
    pub(crate) fn scan_attributed(
        &self,
        bounds: &KeyBounds,
        reverse: bool,
        visit: VisitAttributed<'_>,
    ) -> Result<(), ReadFailure> {
        let mut encoded = Vec::new();
        self.scan_records(bounds, reverse, 0..=Revision::MAX, &mut |key, header, value| {
            encoded.clear();
            self.state.read().attributions.get(key).inspect(|known| known.encode(&mut encoded));
            visit(key, header, value, &encoded)
        })
    }

    fn next_record(&self, bounds: &KeyBounds, reverse: bool, last: Option<&Key>) -> Option<(Key, Record)> {
        let lower = Included(&bounds.lower[..]);
        let upper = bounds.upper.as_deref().map_or(Unbounded, Excluded);
        let last = last.map(|last| Excluded(last.as_bytes()));
        let state = self.state.read();
        let next = match reverse {
            false => state.data.range::<[u8], _>((last.unwrap_or(lower), upper)).next(),
            true => state.data.range::<[u8], _>((lower, last.unwrap_or(upper))).next_back(),
        };
        next.map(|(key, record)| (key.clone(), record.clone()))
    }
}

/// Decodes the next section, or returns the default. A snapshot ends before the sections that its cluster version does not have.
fn take_section<T: DeserializeOwned + Default>(what: &str, rest: &mut &[u8]) -> Result<T, StorageError> {
    if rest.is_empty() {
        return Ok(T::default());
    }
    let (section, after) = key_layout::decode_first(what, rest)?;
    *rest = after;
    Ok(section)
}

/// Copies a key and its record, because they may be slices that keep a much larger buffer alive.
fn detach(key: &Key, record: &Record) -> (Key, Record) {
    let key = key_layout::copy_key(key.as_bytes()).expect("it was a key before");
    (key, Record { header: record.header, value: record.value.copied() })
}

impl Engine for MemoryEngine {
    fn record(&self, key: &[u8], _: bool) -> Result<Option<Record>, ReadFailure> {
        Ok(self.state.read().data.get(key).cloned())
    }

    fn attribution(&self, key: &[u8]) -> Result<Option<(Position, Attribution)>, ReadFailure> {
        let state = self.state.read();
        let attribution = state.attributions.get(key).cloned().unwrap_or_default();
        Ok(state.data.get(key).map(|record| (record.header.position, attribution)))
    }

    fn event(&self, position: Position, _: bool) -> Result<Option<Event>, ReadFailure> {
        Ok(self.state.read().events.get(&position).cloned())
    }

    fn value(&self, _: Position, _: bool) -> Result<Option<Value>, ReadFailure> {
        Ok(None)
    }

    fn lease_keys(&self, range: LeaseKeyRange<'_>, _: bool) -> Result<Vec<Key>, ReadFailure> {
        let state = self.state.read();
        let of_lease = state.leased_keys.range(range.onwards()).take_while(|(id, _)| *id == range.id);
        Ok(of_lease.take(range.keys_max).map(|(_, key)| key.clone()).collect())
    }

    fn staged(&self, name: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.state.read().staged.get(name).cloned())
    }

    fn measure(&self, _: &KeyBounds) -> Result<Option<(Size, Revision)>, ReadFailure> {
        Ok(None)
    }

    fn scan_records(
        &self,
        bounds: &KeyBounds,
        reverse: bool,
        _: RangeInclusive<Revision>,
        visit: VisitRecord<'_>,
    ) -> Result<(), ReadFailure> {
        let mut next = if bounds.is_empty() { None } else { self.next_record(bounds, reverse, None) };
        while let Some((key, Record { header, value })) = next.take() {
            if visit(key.as_bytes(), header, value.borrowed())? {
                next = self.next_record(bounds, reverse, Some(&key));
            }
        }
        Ok(())
    }

    fn scan_events(&self, from: Position, _: bool, visit: VisitEvent<'_>) -> Result<(), ReadFailure> {
        let first =
            |lower| self.state.read().events.range((lower, Unbounded)).next().map(|(_, event)| event.clone());
        let mut next = first(Included(from));
        while let Some(event) = next.take() {
            if visit(&event)? {
                next = first(Excluded(event.position()));
            }
        }
        Ok(())
    }

    fn write(&self, _: &Metadata, changes: &Changes<'_>, _: bool) -> Result<bool, StorageError> {
        let mut state = self.state.write();
        for (key, change) in &changes.data.0 {
            state.attributions.remove(key);
            match &change.record {
                Some(record) => {
                    let (key, record) = detach(key, record);
                    if !change.attribution.is_unknown() {
                        state.attributions.insert(key.clone(), change.attribution.clone());
                    }
                    state.data.insert(key, record);
                }
                None => {
                    state.data.remove(key);
                }
            }
        }
        for event in changes.events.iter() {
            let (key, record) = detach(&event.key, &event.record);
            state.events.insert(event.position(), Event { key, record, ..event.clone() });
        }
        for (id, lease) in &changes.leases.leases {
            match lease {
                Some(lease) => state.leases.insert(*id, lease.clone()),
                None => state.leases.remove(id),
            };
        }
        for (attachment @ (id, key), exists) in &changes.leases.keys {
            if *exists {
                state.leased_keys.insert((*id, key_layout::copy_key(key.as_bytes())?));
            } else {
                state.leased_keys.remove(attachment);
            }
        }
        if changes.staging.discards {
            state.staged.clear();
        }
        state.staged.extend(changes.staging.entries.iter().cloned());
        state.metadata.apply(changes);
        Ok(true)
    }

    fn clean(&self, step: CleanupStep) -> Result<(), StorageError> {
        let mut state = self.state.write();
        match step {
            CleanupStep::Rewrite(events) | CleanupStep::RemoveReplaced { events, .. } => {
                state.events.extend(events.into_iter().map(|event| (event.position(), event)))
            }
            CleanupStep::RemoveTombstones(deleted) => {
                for (key, position) in deleted {
                    if state.data.get(&key).is_some_and(|found| found.header.position == position) {
                        state.data.remove(&key);
                    }
                }
            }
            CleanupStep::RemoveValues(_) => {}
            CleanupStep::RemoveEvents { below, .. } => {
                let kept = state.events.split_off(&Position::first_of(below));
                let removed = std::mem::replace(&mut state.events, kept);
                // Freeing the events takes long, so the lock is released first.
                drop(state);
                drop(removed);
            }
        }
        Ok(())
    }

    fn load_metadata(&self) -> Result<Metadata, StorageError> {
        Ok(self.state.read().metadata.clone())
    }

    fn load_leases(&self) -> Result<Leases, StorageError> {
        let state = self.state.read();
        let mut leases = Leases::default();
        for lease in state.leases.values() {
            leases.insert(lease.clone());
        }
        for (id, key) in &state.leased_keys {
            leases.count_key(*id, key.as_bytes());
        }
        Ok(leases)
    }

    fn flush(&self) -> Result<(), StorageError> {
        Ok(())
    }

    fn stats(&self) -> Result<EngineStats, StorageError> {
        let keys_estimate = self.state.read().data.len() as u64;
        Ok(EngineStats { keys_estimate, ..EngineStats::default() })
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::users::UserChange;
    use vaultdb_kv::{Grants, Token};

    use super::*;
    use crate::state::timeline::{Origin, Timeline};

    #[test]
    fn the_timeline_is_an_optional_end_of_a_snapshot() {
        let engine = MemoryEngine::default();
        let timeline = Arc::new(Timeline::default().beginning_at(Origin { revision: 2, time_ms: 3 }));
        let history = Some(HistoryState::default());
        let changes = Changes { history, timeline: Some(timeline.clone()), ..Changes::default() };
        assert!(engine.write(&Metadata::default(), &changes, true).expect("in memory"));
        let (_, dump) = engine.dump();
        let without = &dump[..dump.len() - key_layout::encode(&timeline).len()];
        for (dump, expected) in [(&dump[..], timeline), (without, Arc::default())] {
            let copy = MemoryEngine::from_dump(dump).expect("just encoded");
            assert_eq!(copy.load_metadata().expect("in memory").timeline, expected);
        }
    }

    /// Without tokens, the previous release can read the snapshot.
    #[test]
    fn tokens_are_at_the_end_of_a_snapshot() {
        let engine = MemoryEngine::default();
        let token = Token { name: "a".into(), hash: [7; 32], grants: Grants::default(), expires_ms: None };
        let mut with_user = Tokens::default();
        with_user.change_users(&UserChange::AddUser { name: "u".into(), password: None });
        for tokens in [Tokens::default(), Tokens::from_iter([token]), with_user].map(Arc::new) {
            let changes = Changes { tokens: Some(tokens.clone()), ..Changes::default() };
            assert!(engine.write(&Metadata::default(), &changes, true).expect("in memory"));
            let (_, dump) = engine.dump();
            let (_, rest) = key_layout::decode_first::<Dump>("it", &dump).expect("just encoded");
            assert_eq!(rest.is_empty(), tokens.is_empty());
            let copy = MemoryEngine::from_dump(&dump).expect("just encoded");
            assert_eq!(copy.load_metadata().expect("in memory").tokens, tokens);
        }
    }

    #[test]
    fn a_snapshot_has_the_roles_that_monitor() {
        let mut tokens = Tokens::default();
        tokens.change_users(&UserChange::AddRole { name: "r".into() });
        tokens.change_users(&UserChange::SetMonitor { role: "r".into(), is_granted: true });
        let engine = MemoryEngine::default();
        engine.state.write().metadata.applied.version = version::MONITORS;
        engine.state.write().metadata.tokens = tokens.clone().into();
        let copy = MemoryEngine::from_dump(&engine.dump().1).expect("just encoded");
        assert_eq!(*copy.load_metadata().expect("in memory").tokens, tokens);
    }
}
