//! The state of a store: the engine, the cache in front of it, and the metadata.
//!
//! Invariant: a write is published (`revision`, `applied`) only once the engine and the cache have it, so a caller that
//! waits for an applied id and then reads sees every write up to it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard, RwLock};
use vaultdb_kv::credentials::{CredentialsAt, RecentCredentials};
use vaultdb_kv::follow::FollowState;
use vaultdb_kv::{
    failpoint, version, Applied, ApplyResult, DiskBudget, HistorySpan, Revision, Settings, Versioned,
    Versions,
};

use super::apply;
use super::findings::Findings;
use super::header_table::HeaderTable;
use super::key_writes::KeyWrites;
use super::overlay::WriteOverlay;
use crate::cache::{Cache, Found};
use crate::disk_space::retry_while_full;
use crate::engine::EngineHandle;
use crate::error::{ReadFailure, StorageError};
use crate::history::pins::Pins;
use crate::history::reader::{Reader, ReaderState};
use crate::options::{StoreOptions, Thresholds};
use crate::state::changes::{Changes, EtcdAddresses, Metadata, Registration};
use crate::state::checkpoints::Checkpoints;
use crate::state::idempotency::IdempotencyLimits;
use crate::state::leases::{LeaseChanges, Leases};
use crate::state::record::{Content, HistoryState, Record};
use crate::state::state_hash::Checkpoint;
use crate::state::term_history::TermHistory;
use crate::state::timeline::Timeline;
use crate::types::{AppliedState, LogId, Lookup, Op};

pub(crate) struct StoreState {
    engine: RwLock<EngineHandle>,
    pub(super) cache: Cache,
    /// The metadata as of the last applied entry. It is locked while entries are applied.
    metadata: Mutex<Metadata>,
    /// The headers of recently written keys. This lock is taken after `metadata`.
    pub(super) headers: Mutex<HeaderTable>,
    pub(super) leases: RwLock<Leases>,
    pub(super) pins: Arc<Pins>,
    /// This lock is held while compacted history is removed, or values are converted.
    pub(super) cleanup_lock: Mutex<()>,
    pub(super) published: RwLock<Published>,
    pub(super) revision: AtomicU64,
    pub(super) writes: WriteCounts,
    /// The credentials are not in `published`, so that requests can look up their tokens without waiting for writes.
    pub(super) credentials: RwLock<RecentCredentials>,
    pub(super) checkpoints: Mutex<Checkpoints>,
    idempotency_limits: IdempotencyLimits,
    pub(super) thresholds: Thresholds,
    pub(super) versions: Versions,
    pub(super) disk: Arc<DiskBudget>,
    pub(super) findings: Findings,
}

impl StoreState {
    pub(super) fn new(
        engine: EngineHandle,
        metadata: Metadata,
        leases: Leases,
        options: &StoreOptions,
    ) -> Self {
        options.disk.set_lease_bytes(leases.ending_bytes());
        Self {
            engine: RwLock::new(engine.clone()),
            headers: Mutex::new(HeaderTable::new(options.header_bytes_max)),
            leases: RwLock::new(leases),
            pins: Arc::default(),
            cleanup_lock: Mutex::default(),
            cache: Cache::new(options.cache_bytes),
            published: RwLock::new(Published::new(engine, &metadata)),
            revision: AtomicU64::new(metadata.applied.revision),
            writes: WriteCounts::default(),
            credentials: RwLock::new(RecentCredentials::new(credentials_of(&metadata))),
            checkpoints: Mutex::new(Checkpoints::new(&metadata.applied, metadata.hash)),
            idempotency_limits: options.idempotency,
            thresholds: options.thresholds,
            versions: options.versions,
            disk: options.disk.clone(),
            metadata: Mutex::new(metadata),
            findings: Findings::default(),
        }
    }

    pub(super) fn engine(&self) -> EngineHandle {
        self.engine.read().clone()
    }

    /// Locks the metadata. No entry is applied while the guard lives.
    pub(super) fn metadata(&self) -> MutexGuard<'_, Metadata> {
        self.metadata.lock()
    }

    /// Locks the metadata. Unless `may_wait`, returns `None` while entries are being applied.
    pub(super) fn metadata_if(&self, may_wait: bool) -> Option<MutexGuard<'_, Metadata>> {
        if may_wait {
            Some(self.metadata.lock())
        } else {
            self.metadata.try_lock()
        }
    }

    /// Applies as many entries as fit into one write. Unless `may_wait`, returns `None` and changes nothing if it would have to
    /// wait, or if not all fit.
    pub(super) fn apply(
        &self,
        entries: &[(LogId, Op)],
        may_wait: bool,
    ) -> Result<Option<Vec<Applied>>, StorageError> {
        self.check()?;
        if entries.is_empty() {
            return Ok(Some(Vec::new()));
        }
        let Some(mut metadata) = self.metadata_if(may_wait) else { return Ok(None) };
        let stored = self.published.read().reader(may_wait);
        let headers = self.headers.lock();
        let leases = self.leases.read();
        let engine = &stored.engine;
        if let EngineHandle::AwaitingSnapshot(awaited_index) = engine {
            return self.pass_over(entries, *awaited_index).map(Some);
        }
        assert_eq!(stored.span.current, metadata.applied.revision, "the last write was not published");
        // The evaluation changes nothing, so it can be repeated if the files of a large transaction find the disk full.
        let evaluated = retry_while_full(&self.disk, || {
            let overlay = WriteOverlay::new(&stored, Some(&headers));
            let keys = KeyWrites::new(overlay, &leases, &metadata, self.thresholds, entries.len());
            apply::evaluate(&metadata, &self.idempotency_limits, entries, keys)
        });
        let (changes, responses) = match evaluated {
            Err(ReadFailure::NeedsDisk) => return Ok(None),
            evaluated => evaluated.map_err(|failure| self.fail(failure.into()))?,
        };
        // The write takes both locks again.
        drop(headers);
        drop(leases);

        // Entries that are out of order cannot fail these assertions, because the evaluation returns an error for them.
        assert!(Some(changes.log_id) > metadata.applied.log_id, "an entry would be applied twice");
        assert_eq!(changes.log_id, entries[responses.len() - 1].0, "not every applied entry has one result");
        assert!(
            changes.version.is_none_or(|new| new > metadata.applied.version),
            "the cluster version would fall"
        );
        // Only a version that is too new is refused. A new node may apply the whole log, which begins with unsupported old ones.
        if let Some(version) = changes.version.filter(|version| *version > self.versions.newest) {
            StorageError::check_cluster_version(version, self.versions).map_err(|error| self.fail(error))?;
        }
        // A new cluster version is flushed, because an older release must never start with these data again, even after a crash.
        let must_flush = changes.version.is_some() && metadata.applied.version != version::UNSET;
        let is_partial = responses.len() < entries.len();
        if !may_wait && (must_flush || is_partial) {
            return Ok(None);
        }
        let is_written = self.write(engine, &mut metadata, &changes, may_wait)?;
        drop(metadata);
        if is_written && must_flush {
            engine.get()?.flush().map_err(|error| self.fail(error))?;
        }
        Ok(is_written.then_some(responses))
    }

    /// Skips entries that the awaited snapshot will contain. A later entry fails the store, because no leader will send that snapshot now.
    fn pass_over(&self, entries: &[(LogId, Op)], awaited_index: u64) -> Result<Vec<Applied>, StorageError> {
        if entries.iter().any(|(id, _)| id.index >= awaited_index) {
            return Err(self.miss_snapshot());
        }
        Ok(vec![Applied { revision: self.revision(), result: ApplyResult::None }; entries.len()])
    }

    fn miss_snapshot(&self) -> StorageError {
        let reason = "it was removed to make room for a snapshot that has not arrived";
        self.fail(StorageError::corrupt("the state under rocksdb/", reason))
    }

    /// Writes the changes of a batch to the engine and the cache, and then publishes them. Unless `may_wait`, returns `false` and changes
    /// nothing if it would have to wait.
    pub(super) fn write(
        &self,
        engine: &EngineHandle,
        metadata: &mut Metadata,
        changes: &Changes<'_>,
        may_wait: bool,
    ) -> Result<bool, StorageError> {
        // A standby's copy replaces records without events, so readers of earlier revisions must learn of it before it is written.
        let copied_at = changes.follow.as_ref().map(|follow| follow.copied_at);
        let copied_at = copied_at.filter(|revision| *revision != metadata.follow.copied_at);
        if let Some(revision) = copied_at {
            self.published.read().readers.begin_copy(revision);
        }
        if !engine.get()?.write(metadata, changes, may_wait).map_err(|error| self.fail(error))? {
            return Ok(false);
        }
        let mut headers = self.headers.lock();
        // Bulk files and copies change keys that `changes.data` does not list.
        if changes.bulk.is_some() || copied_at.is_some() {
            self.cache.clear();
            headers.clear();
        }
        for (key, change) in &changes.data.0 {
            headers.ranges.forget(key.as_bytes());
            let existing = change.record.as_ref().filter(|record| record.header.exists());
            let written = |record: &Record| record.header.with_value(changes.values.of(record).clone());
            self.cache.update(key.as_bytes(), || existing.map(written));
        }
        for event in changes.events.iter() {
            headers.insert(event.key.as_bytes(), (&event.record).into());
        }
        if !changes.leases.is_empty() {
            self.apply_leases(&changes.leases);
        }
        self.writes.add(metadata, changes);
        metadata.apply(changes);
        let version = metadata.applied.version;
        let current = Checkpoint { index: changes.log_id.index, version, hash: changes.hash };
        self.checkpoints.lock().advance(&changes.checkpoints, current);
        self.publish(metadata, changes);
        Ok(true)
    }

    fn apply_leases(&self, changes: &LeaseChanges) {
        let mut leases = self.leases.write();
        Leases::apply(&mut leases, changes);
        self.disk.set_lease_bytes(leases.ending_bytes());
    }

    fn publish(&self, metadata: &Metadata, changes: &Changes<'_>) {
        // A refused command leaves an unchanged copy of the tokens, which is not a new version of the credentials.
        if changes.tokens.is_some() && self.credentials.read().current().tokens != metadata.tokens {
            self.credentials.write().push(credentials_of(metadata));
        }
        let mut published = self.published.write();
        if !changes.terms.is_empty() {
            published.terms = metadata.terms.clone();
        }
        if !changes.registered.is_empty() {
            published.registrations = metadata.registrations.clone();
        }
        published.idempotency_records = metadata.idempotency.len();
        published.discarded_keys = metadata.idempotency.discarded.count();
        if let (None, Some(begun)) = (published.history, metadata.history) {
            published.readers.intact_from.store(begun.compacted, Ordering::SeqCst);
        }
        published.history = metadata.history;
        published.timeline = metadata.timeline.clone();
        published.follow = metadata.follow.clone();
        published.settings = metadata.settings.clone();
        published.etcd_addresses = metadata.etcd_addresses.clone();
        published.applied = metadata.applied.clone();
        // The revision is stored under the lock, so that no event in the history is newer than the revision that is read next.
        self.revision.store(metadata.applied.revision, Ordering::Release);
    }

    /// Gives up the keys and their history. Their files are removed with their last reader.
    pub(super) fn vacate(&self, awaited_index: u64, snapshot_lock: &Mutex<()>) {
        // The database is abandoned first, because the holder of the locks may be waiting for the space that this will free.
        if let EngineHandle::Disk(engine) = self.engine() {
            engine.rocks().db.abandon();
        }
        let _guard = snapshot_lock.lock();
        let metadata = self.metadata.lock();
        if metadata.applied.log_id.is_some_and(|id| id.index >= awaited_index) {
            self.miss_snapshot();
        }
        let awaiting = EngineHandle::AwaitingSnapshot(awaited_index);
        let old = std::mem::replace(&mut *self.engine.write(), awaiting.clone());
        self.published.write().engine = awaiting;
        self.disk.set_lease_bytes(0);
        self.cache.clear();
        if let EngineHandle::Disk(old) = old {
            old.retire();
        }
    }

    /// Replaces the whole state by that of another engine.
    pub(super) fn replace(&self, metadata: &mut Metadata, engine: EngineHandle) -> Result<(), StorageError> {
        let new_metadata = engine.get()?.load_metadata().map_err(|error| self.fail(error))?;
        let mut leases = engine.get()?.load_leases().map_err(|error| self.fail(error))?;
        let old = std::mem::replace(&mut *self.engine.write(), engine.clone());
        // The cache is cleared once the new engine is visible. This also drops the fills that are still reading the old engine.
        if !failpoint::is_on("cache-outlives-install") {
            self.cache.clear();
        }
        self.headers.lock().clear();
        self.disk.set_lease_bytes(leases.ending_bytes());
        std::mem::swap(&mut *self.leases.write(), &mut leases);
        *metadata = new_metadata;
        *self.checkpoints.lock() = Checkpoints::new(&metadata.applied, metadata.hash);
        *self.credentials.write() = RecentCredentials::new(credentials_of(metadata));
        let mut published = self.published.write();
        *published = Published::new(engine, metadata);
        self.revision.store(metadata.applied.revision, Ordering::Release);
        drop(published);
        if let EngineHandle::Disk(old) = old {
            old.retire();
        }
        Ok(())
    }

    /// Looks up a key in the cache, and then in the engine. It reads the disk only if `may_wait`.
    pub(super) fn look_up(&self, key: &[u8], may_wait: bool) -> Result<Lookup, StorageError> {
        self.check()?;
        let mut token = match self.cache.begin_fill(key) {
            Found::Hit(found) => return Ok(Lookup::Ready(Some(found))),
            Found::Miss(token) => token,
        };
        // The engine is chosen after the token is taken, so that the cache drops a value from an engine that was replaced meanwhile.
        let lookup = match self.watched(read_current(&self.engine(), key, may_wait)) {
            Err(ReadFailure::NeedsDisk) => Lookup::NeedsDisk,
            found => Lookup::Ready(found?),
        };
        if failpoint::is_on("stale-cache-fill") {
            std::thread::yield_now();
            if let Found::Miss(late) = self.cache.begin_fill(key) {
                token = late;
            }
        }
        if let Lookup::Ready(Some(found)) = &lookup {
            self.cache.complete_fill(token, key, found);
        }
        Ok(lookup)
    }

    pub(super) fn revision(&self) -> Revision {
        self.revision.load(Ordering::Acquire)
    }

    pub(super) fn check(&self) -> Result<(), StorageError> {
        self.findings.check()
    }

    /// Passes on the result of a read. If that found corrupt data, the store fails.
    pub(super) fn watched<T>(&self, read: Result<T, ReadFailure>) -> Result<T, ReadFailure> {
        read.map_err(|failure| match failure {
            ReadFailure::Storage(error) => self.fail_read(error).into(),
            other => other,
        })
    }

    /// Notes the error of a read. Unlike [`StoreState::fail`], it fails the store only for corrupt data, because a read can be retried.
    pub(super) fn fail_read(&self, error: StorageError) -> StorageError {
        self.findings.note_read_error(&error);
        error
    }

    /// Marks the store as failed, unless the operation was refused.
    pub(super) fn fail(&self, error: StorageError) -> StorageError {
        self.findings.note_write_error(&error);
        error
    }
}

fn credentials_of(Metadata { tokens, applied, history, .. }: &Metadata) -> CredentialsAt {
    let time_ms = history.unwrap_or_default().time_ms;
    let log_index = applied.log_id.unwrap_or_default().index;
    CredentialsAt { tokens: tokens.clone(), revision: applied.revision, time_ms, log_index }
}

fn read_current(engine: &EngineHandle, key: &[u8], may_wait: bool) -> Result<Option<Versioned>, ReadFailure> {
    let engine = engine.get()?;
    let mut missing = None;
    // A blob takes a second read. The loop repeats only if the key is replaced and its old blob is cleaned up between the two.
    while let Some(Record { header, value }) =
        engine.record(key, may_wait)?.filter(|found| found.header.exists())
    {
        let value = match value {
            Content::Inline(value) => Some(value),
            Content::Blob { .. } => engine.value(header.position, may_wait)?,
        };
        if let Some(value) = value {
            return Ok(Some(header.with_value(value)));
        }
        // If the record has not changed since the last turn, its blob is really lost.
        if missing == Some(header.position) {
            return Err(StorageError::missing_value(header.position.revision).into());
        }
        missing = Some(header.position);
    }
    Ok(None)
}

/// The part of a store's state that may be read while entries are applied.
pub(super) struct Published {
    pub(super) applied: AppliedState,
    pub(super) terms: TermHistory,
    pub(super) history: Option<HistoryState>,
    pub(super) timeline: Arc<Timeline>,
    pub(super) follow: Arc<FollowState>,
    pub(super) settings: Arc<Settings>,
    pub(super) etcd_addresses: EtcdAddresses,
    pub(super) registrations: BTreeMap<String, Registration>,
    pub(super) idempotency_records: usize,
    pub(super) discarded_keys: usize,
    /// The engine that has this history. During the installation of a snapshot it is still the old one.
    pub(super) engine: EngineHandle,
    pub(super) readers: Arc<ReaderState>,
}

impl Published {
    pub(super) fn new(engine: EngineHandle, metadata: &Metadata) -> Self {
        Self {
            applied: metadata.applied.clone(),
            terms: metadata.terms.clone(),
            history: metadata.history,
            timeline: metadata.timeline.clone(),
            follow: metadata.follow.clone(),
            settings: metadata.settings.clone(),
            etcd_addresses: metadata.etcd_addresses.clone(),
            registrations: metadata.registrations.clone(),
            idempotency_records: metadata.idempotency.len(),
            discarded_keys: metadata.idempotency.discarded.count(),
            engine,
            readers: Arc::new(ReaderState {
                intact_from: metadata.history.unwrap_or_default().compacted.into(),
                copied_at: metadata.follow.copied_at.into(),
                counts: Default::default(),
                heads: Default::default(),
            }),
        }
    }

    pub(super) fn reader(&self, may_wait: bool) -> Reader {
        let span = HistorySpan {
            oldest: self.history.unwrap_or_default().compacted,
            current: self.applied.revision,
        };
        Reader { engine: self.engine.clone(), span, shared: self.readers.clone(), may_wait, progress: None }
    }
}

/// Counts the keys that were set and deleted since the store was opened, for the metrics.
#[derive(Default)]
pub(super) struct WriteCounts {
    pub(super) sets: AtomicU64,
    pub(super) deletes: AtomicU64,
}

impl WriteCounts {
    /// Counts the writes of a batch. The events of a large transaction are only in its files, so its net change of keys is counted.
    pub(super) fn add(&self, before: &Metadata, changes: &Changes<'_>) {
        let (sets, deletes) = match (&changes.bulk, before.history, changes.history) {
            (Some(_), Some(old), Some(new)) => {
                (new.keys.saturating_sub(old.keys), old.keys.saturating_sub(new.keys))
            }
            _ => {
                let sets = changes.events.iter().filter(|event| event.record.header.exists()).count();
                (sets as u64, (changes.events.len() - sets) as u64)
            }
        };
        self.sets.fetch_add(sets, Ordering::Relaxed);
        self.deletes.fetch_add(deletes, Ordering::Relaxed);
    }
}
