//! The replicated state of one node, with its snapshots.
//!
//! Entries are applied by one thread at a time; everything else may be called from any thread.

mod apply;
mod backend;
mod conversion;
mod findings;
mod flip_state;
mod follow_writes;
mod header_table;
mod history;
mod key_selection;
mod key_writes;
mod large_txn;
mod lease_writes;
mod overlay;
mod page;
mod quota_use;
mod range_table;
mod registration;
mod restore;
mod source_changes;
mod staged_parts;
mod stats;
mod store_state;
mod view;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaultdb_kv::backup::RestoreStep;
use vaultdb_kv::follow::FollowState;
use vaultdb_kv::{
    failpoint, Applied, Key, KeyBounds, MemberAddr, NodeId, Revision, Settings, Tokens, Versioned, Versions,
};

use self::backend::Backend;
pub use self::history::{Cleanup, History};
use self::stats::StatsCollector;
pub use self::stats::StoreStats;
use self::store_state::StoreState;
pub use self::view::View;
use crate::damage::{Damage, DamageKind};
use crate::disk_space::retry_while_full;
use crate::engine::EngineHandle;
use crate::error::{ReadFailure, StorageError};
use crate::options::StoreOptions;
use crate::snapshot::content::Snapshot;
use crate::snapshot::description::SnapshotMeta;
use crate::snapshot::receiver::SnapshotReceiver;
use crate::snapshot::scrub;
use crate::state::changes::Metadata;
use crate::state::leases::LeasesGuard;
use crate::state::size::Size;
use crate::state::state_hash::Checkpoint;
use crate::state::term_history::CommitStatus;
use crate::types::{AppliedState, LogId, Lookup, Op, Throttle};

/// The store of one node, which threads share in an `Arc`. [`StorageError`] describes what an error means for later calls.
pub struct StateMachine {
    state: Arc<StoreState>,
    backend: Backend,
    stats: StatsCollector,
    /// This lock is held while a snapshot is built or installed.
    snapshot_lock: Mutex<()>,
}

impl std::fmt::Debug for StateMachine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateMachine").field("applied", &self.applied().log_id).finish_non_exhaustive()
    }
}

impl StateMachine {
    /// Opens or creates the store in `data_dir`. After a crash the writes that were not flushed are missing: apply the
    /// log again from after [`StateMachine::applied`].
    pub fn open(data_dir: &Path, options: StoreOptions) -> Result<Self, StorageError> {
        let (backend, engine, metadata) = Backend::open(data_dir, &options)?;
        Self::new(backend, engine, metadata, &options)
    }

    pub fn in_memory(options: StoreOptions) -> Self {
        let backend = Backend::Memory { snapshot: Mutex::default() };
        let engine = EngineHandle::Memory(Arc::default());
        Self::new(backend, engine, Metadata::default(), &options).expect("no thread is started")
    }

    fn new(
        backend: Backend,
        engine: EngineHandle,
        metadata: Metadata,
        options: &StoreOptions,
    ) -> Result<Self, StorageError> {
        let leases = engine.get()?.load_leases()?;
        let state = Arc::new(StoreState::new(engine, metadata, leases, options));
        let stats = StatsCollector::start(&state)?;
        Ok(Self { state, backend, stats, snapshot_lock: Mutex::new(()) })
    }

    /// Returns the applied state. Reads that begin now see every entry up to it.
    pub fn applied(&self) -> AppliedState {
        self.state.published.read().applied.clone()
    }

    /// Returns the Raft term of the last applied entry. The state has everything that was committed in earlier terms.
    pub fn applied_term(&self) -> u64 {
        self.state.published.read().applied.log_id.map_or(0, |id| id.term)
    }

    /// Counts the idempotency keys that are remembered without their responses.
    pub fn discarded_keys(&self) -> usize {
        self.state.published.read().discarded_keys
    }

    pub fn cluster_version(&self) -> u32 {
        self.state.published.read().applied.version
    }

    /// Returns the cluster versions that this node supports.
    pub fn versions(&self) -> Versions {
        self.state.versions
    }

    /// Returns the applied revision. Reads that begin now see this revision or a later one.
    pub fn revision(&self) -> Revision {
        self.state.revision()
    }

    /// Applies entries and returns one response for each. They take one atomic write, or several in order if they change many megabytes.
    /// The changes are not durable yet when this returns: the log provides durability.
    pub fn apply(&self, entries: &[(LogId, Op)]) -> Result<Vec<Applied>, StorageError> {
        failpoint::panic("blocking-apply-panics");
        let mut responses = Vec::new();
        // Each turn applies at least one entry.
        loop {
            let rest = &entries[responses.len()..];
            let may_be_large =
                matches!(rest, [(_, Op::Command(first)), ..] if large_txn::may_be_large(first));
            *self.stats.large_txn_begun.lock() = may_be_large.then(Instant::now);
            let applied = self.state.apply(rest, true);
            *self.stats.large_txn_begun.lock() = None;
            responses.extend(applied?.expect("it may wait"));
            if responses.len() == entries.len() {
                return Ok(responses);
            }
        }
    }

    /// Like [`StateMachine::apply`], but returns `None` and changes nothing if it would have to read the disk, write
    /// more than once, or wait for a flush, a compaction or another thread.
    pub fn try_apply(&self, entries: &[(LogId, Op)]) -> Result<Option<Vec<Applied>>, StorageError> {
        self.state.apply(entries, false)
    }

    /// Injects a fault: no entry is applied while the guard lives, as during a large delete.
    pub fn pause_applying(&self) -> impl Sized + '_ {
        self.state.metadata()
    }

    /// Returns the current value of a key. This may read the disk.
    pub fn get(&self, key: &Key) -> Result<Option<Versioned>, StorageError> {
        match self.state.look_up(key.as_bytes(), true)? {
            Lookup::Ready(found) => Ok(found),
            Lookup::NeedsDisk => unreachable!("it may read the disk"),
        }
    }

    /// Looks up a key without reading the disk.
    pub fn try_get(&self, key: &Key) -> Result<Lookup, StorageError> {
        self.state.look_up(key.as_bytes(), false)
    }

    /// Returns a view of the current state, which later writes do not affect. This may wait for the disk.
    pub fn view(&self) -> Result<View, StorageError> {
        self.state.check()?;
        let state = Arc::downgrade(&self.state);
        match self.state.engine() {
            EngineHandle::Disk(engine) => {
                // The view reads only RocksDB, so the buffered writes must be there first.
                engine.write_buffered().map_err(|error| self.state.fail(error))?;
                View::on_disk(engine, state)
            }
            EngineHandle::Memory(engine) => Ok(View::in_memory(&engine, state)),
            EngineHandle::AwaitingSnapshot(_) => Err(StorageError::AwaitingSnapshot),
        }
    }

    /// Returns a view of an earlier revision. It can be read for as long as the history has that revision.
    pub fn view_at(&self, revision: Revision) -> Result<View, ReadFailure> {
        self.history_without_waiting()?.span().check(revision)?;
        Ok(View::of_history(revision, Arc::downgrade(&self.state)))
    }

    /// Returns the history for a thread that may wait. This call is cheap, but the reads of the history may need the disk.
    pub fn history(&self) -> Result<History<'_>, ReadFailure> {
        let may_wait = true;
        History::new(&self.state, may_wait)
    }

    /// Like [`StateMachine::history`], but reads that need the disk or take long fail with [`ReadFailure::NeedsDisk`].
    pub fn history_without_waiting(&self) -> Result<History<'_>, ReadFailure> {
        let may_wait = false;
        History::new(&self.state, may_wait)
    }

    /// Returns the current size of a range of keys with its revision, or `None` for a store in memory. This may read the disk.
    pub fn measure(&self, bounds: &KeyBounds) -> Result<Option<(Size, Revision)>, ReadFailure> {
        self.state.check()?;
        self.state.watched(self.state.engine().get()?.measure(bounds))
    }

    pub fn leases(&self) -> LeasesGuard<'_> {
        self.state.leases.read()
    }

    /// Returns whether and how the cluster follows another one. The result is not older than a revision that was read before. This is cheap
    /// enough for each request.
    pub fn follow(&self) -> Arc<FollowState> {
        self.state.published.read().follow.clone()
    }

    /// Returns the cluster's settings. They are not older than a revision that was read before.
    pub fn settings(&self) -> Arc<Settings> {
        self.state.published.read().settings.clone()
    }

    /// Returns the address at which the node with this name serves etcd clients.
    pub fn etcd_address(&self, name: &str) -> Option<String> {
        self.state.published.read().etcd_addresses.get(name).cloned()
    }

    /// Returns the damage that has made the store fail, if any.
    pub fn damage(&self) -> Option<Damage> {
        self.state.findings.damage.get().cloned()
    }

    /// Stops serving data because another part of this node has found damage.
    pub fn report_damage(&self, kind: DamageKind, reason: String) {
        self.state.findings.note_damage(kind, reason);
    }

    /// Returns the damage of the last snapshot that had to be rebuilt, and the Unix time of the rebuild in milliseconds.
    pub fn rebuilt_snapshot(&self) -> Option<(String, u64)> {
        self.state.findings.rebuilt_snapshot.lock().clone()
    }

    /// Returns the id, the instance and the address in the latest registration of a node name.
    pub fn registered(&self, name: &str) -> Option<(NodeId, Option<String>, MemberAddr)> {
        let published = self.state.published.read();
        let latest = published.registrations.get(name)?;
        Some((latest.id, latest.instance.clone(), latest.addr.clone()))
    }

    /// Returns the access tokens. This is cheap enough for each request.
    pub fn tokens(&self) -> Arc<Tokens> {
        self.state.credentials.read().current().tokens.clone()
    }

    /// Returns whether an entry from a leader's log was committed, as far as this node has applied the log.
    pub fn commit_status(&self, entry: LogId) -> CommitStatus {
        let published = self.state.published.read();
        published.terms.commit_status(entry, published.applied.log_id)
    }

    /// Returns the recent state hashes, up to the current one, in the order of their indexes.
    pub fn checkpoints(&self) -> Vec<Checkpoint> {
        self.state.checkpoints.lock().list()
    }

    /// Like [`StateMachine::checkpoints`], but keeps the current one in the list when more is applied, so that another
    /// node can compare with it later.
    pub fn share_checkpoints(&self) -> Vec<Checkpoint> {
        self.state.checkpoints.lock().share()
    }

    /// Returns the statistics of the store. This reads only memory.
    pub fn stats(&self) -> StoreStats {
        self.stats.read(&self.state)
    }

    /// Returns how long the oldest write has been waiting for RocksDB. This reads only memory.
    pub fn oldest_write_age(&self) -> Duration {
        match self.state.engine() {
            EngineHandle::Disk(engine) => engine.oldest_write_age(),
            EngineHandle::Memory(_) | EngineHandle::AwaitingSnapshot(_) => Duration::ZERO,
        }
    }

    /// Returns once everything applied is durable in the engine itself.
    pub fn flush(&self) -> Result<(), StorageError> {
        self.state.check()?;
        self.state.engine().get()?.flush().map_err(|error| self.state.fail(error))
    }

    /// Runs the next step of turning the large values of earlier releases into blobs. Returns `false` if no step is left.
    pub fn convert_values(&self) -> Result<bool, StorageError> {
        self.state.check()?;
        conversion::step(&self.state).map_err(|error| self.state.fail_read(error))
    }

    /// Flushes, then waits until no compaction is running or due. A timeout is an error that leaves the store usable.
    pub fn wait_for_compactions(&self, timeout: Duration) -> Result<(), StorageError> {
        self.state.check()?;
        match self.state.engine() {
            EngineHandle::Disk(engine) => engine.write_buffered()?.wait_for_compactions(timeout),
            EngineHandle::Memory(_) | EngineHandle::AwaitingSnapshot(_) => Ok(()),
        }
    }

    /// Reads everything on disk and verifies it. A damaged snapshot is built again; other damage fails the store.
    pub fn scrub(&self, throttle: Throttle<'_>) -> Result<bool, StorageError> {
        self.state.check()?;
        if let Some(current) = self.backend.current_snapshot() {
            match scrub::scrub(&current, throttle) {
                Ok(true) => {}
                Err(error) if error.is_damage() => return self.replace_snapshot(&current, &error, throttle),
                stopped => return stopped,
            }
        }
        self.scrub_state(throttle)
    }

    /// Verifies a snapshot of this store, which must succeed before it goes to another node. Damage has the same effects as in a scrub.
    pub fn verify_own_snapshot(&self, snapshot: &Snapshot) -> Result<(), StorageError> {
        self.state.check()?;
        let verified = self.backend.verify(snapshot);
        if let Some(error) = verified.as_ref().err().filter(|error| error.is_damage()) {
            self.replace_snapshot(snapshot, error, &mut |_| true)?;
        }
        verified
    }

    fn replace_snapshot(
        &self,
        damaged: &Snapshot,
        error: &StorageError,
        throttle: Throttle<'_>,
    ) -> Result<bool, StorageError> {
        // The tables of a snapshot are hard links, so the state may have the same damage.
        let is_state_verified = self.scrub_state(throttle)?;
        if !is_state_verified {
            return Ok(false);
        }
        let Backend::Disk { snapshots, .. } = &self.backend else { return Ok(false) };
        log::warn!("{error}: building the snapshot again from the state, which is intact");
        let _guard = self.snapshot_lock.lock();
        if snapshots.discard(damaged) {
            self.backend.build_snapshot(&self.state.engine()).map_err(|error| self.state.fail_read(error))?;
            self.state.findings.note_rebuilt_snapshot(error.to_string());
        }
        Ok(true)
    }

    fn scrub_state(&self, throttle: Throttle<'_>) -> Result<bool, StorageError> {
        let Backend::Disk { generations, snapshots, .. } = &self.backend else { return Ok(true) };
        let pointer = {
            let _guard = self.snapshot_lock.lock();
            generations.check_pointer()
        };
        let scrubbed = pointer.and_then(|()| match self.state.engine() {
            EngineHandle::Disk(engine) => snapshots.scrub_engine(engine, throttle),
            EngineHandle::Memory(_) | EngineHandle::AwaitingSnapshot(_) => Ok(true),
        });
        if let Err(error) = &scrubbed {
            self.state.findings.note_verification_error(error);
        }
        scrubbed
    }

    /// Builds a snapshot of the applied state and makes it the current one. Entries may be applied meanwhile.
    ///
    /// The state is then durable twice, in the snapshot and in the engine, so the log may be purged up to the
    /// snapshot's applied id.
    pub fn build_snapshot(&self) -> Result<Snapshot, StorageError> {
        self.state.check()?;
        let _guard = self.snapshot_lock.lock();
        if let Some(current) = self.current_snapshot()
            && current.has_files()
            && current.meta().applied == self.applied()
        {
            return Ok(current);
        }
        let build = || self.backend.build_snapshot(&self.state.engine());
        retry_while_full(&self.state.disk, build).map_err(|error| self.state.fail(error))
    }

    /// Returns the last snapshot that was built or installed.
    pub fn current_snapshot(&self) -> Option<Snapshot> {
        self.backend.current_snapshot()
    }

    /// Like [`StateMachine::build_snapshot`], but it has no files if the disk lacks the room to keep them. A snapshot shares
    /// the files of the store at first, but becomes a second copy as those are rewritten.
    pub fn renew_snapshot(&self) -> Result<Snapshot, StorageError> {
        match self.state.disk.plan().has_room_for_copy {
            true => self.build_snapshot(),
            false => self.snapshot_without_files(),
        }
    }

    /// Makes the applied state durable, and records that as the current snapshot. This is enough to purge the log.
    ///
    /// It reads no data, whereas a snapshot with files needs the checksum of each one. A store in memory builds a whole snapshot.
    pub fn snapshot_without_files(&self) -> Result<Snapshot, StorageError> {
        let Backend::Disk { snapshots, .. } = &self.backend else { return self.build_snapshot() };
        let _guard = self.snapshot_lock.lock();
        let applied = self.applied();
        self.flush()?;
        Ok(snapshots.keep_only(applied))
    }

    /// Removes the files of the current snapshot, unless another one is being built or installed.
    pub fn release_snapshot(&self) {
        let Backend::Disk { snapshots, .. } = &self.backend else { return };
        let Some(_guard) = self.snapshot_lock.try_lock() else { return };
        if let Some(current) = snapshots.current().filter(Snapshot::has_files) {
            snapshots.keep_only(current.meta().applied.clone());
        }
    }

    /// Measures the free space on the disk. Returns `None` for a store in memory.
    pub fn free_bytes(&self) -> Result<Option<u64>, StorageError> {
        match &self.backend {
            Backend::Disk { snapshots, .. } => snapshots.free_bytes().map(Some),
            Backend::Memory { .. } => Ok(None),
        }
    }

    /// Measures the space that [`StateMachine::vacate`] would free. The statistics cannot tell, since they stop while a write waits for
    /// space.
    pub fn vacatable_bytes(&self) -> Result<u64, StorageError> {
        match self.state.engine() {
            EngineHandle::Disk(engine) => engine.rocks().disk_bytes(),
            EngineHandle::Memory(_) | EngineHandle::AwaitingSnapshot(_) => Ok(0),
        }
    }

    /// Removes the keys and their history to make room for a snapshot up to this log index. Reads fail with
    /// [`StorageError::AwaitingSnapshot`] until one is installed. After a crash before that, the store is corrupt.
    pub fn vacate(&self, awaited_index: u64) {
        self.state.vacate(awaited_index, &self.snapshot_lock);
    }

    /// Starts to receive a snapshot from another node, or resumes an interrupted transfer: see
    /// [`SnapshotReceiver::received`]. Only one transfer can be resumed. May read everything received so far.
    pub fn receive_snapshot(&self, meta: SnapshotMeta) -> Result<SnapshotReceiver, StorageError> {
        self.state.check()?;
        StorageError::check_cluster_version(meta.applied.version, self.state.versions)?;
        self.backend.receive_snapshot(meta)
    }

    /// Replaces the whole state by that of a snapshot, which becomes the current one. A crash leaves the old state or
    /// the new one. A snapshot that is older than the applied state is refused.
    pub fn install_snapshot(&self, snapshot: &Snapshot) -> Result<(), StorageError> {
        self.state.check()?;
        let _guard = self.snapshot_lock.lock();
        let mut metadata = self.state.metadata();
        let target = snapshot.meta();
        if target.applied.log_id < metadata.applied.log_id {
            return Err(StorageError::refused(format!(
                "snapshot {} is at {:?}, but {:?} is already applied",
                target.id, target.applied.log_id, metadata.applied.log_id
            )));
        }
        let engine = retry_while_full(&self.state.disk, || self.backend.install(snapshot));
        let engine = engine.map_err(|error| self.state.fail(error))?;
        self.state.replace(&mut metadata, engine)?;
        self.backend.make_current(snapshot).map_err(|error| self.state.fail(error))
    }

    /// Fills an empty store, whose state will be `target`, and builds the snapshot that other nodes will receive. Everything is then
    /// durable. The history begins at the Unix time `time_ms`. Returns the number of keys.
    pub fn restore(
        &self,
        target: &AppliedState,
        steps: impl Iterator<Item = RestoreStep>,
        time_ms: u64,
    ) -> Result<u64, StorageError> {
        let keys = restore::restore(&self.state, target, steps, time_ms)?;
        self.build_snapshot().map(|_| keys)
    }

    /// Makes this replica differ from all others, for tests. It flips a bit of the first key's value and one of the state hash.
    pub fn flip_state(&self) -> Result<(), StorageError> {
        flip_state::flip_state(&self.state)
    }
}
