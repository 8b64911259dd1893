//! A write-behind buffer in front of RocksDB: a background thread writes it in sorted batches of thousands of keys.
//!
//! Inserting a single random key into RocksDB's memtable costs some twenty cache misses, a third of the work of a
//! follower; neighbours in a sorted batch share most of them. A crash loses no more than it would lose with the
//! memtable, since writes are durable in the Raft log.
//!
//! Invariant: a read looks at the active table, then at the one being written, then at RocksDB. A write moves the same
//! way and leaves a place only once it is in the next, so no read misses it.

use std::sync::mpsc::Receiver;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use vaultdb_kv::KeyBounds;

use super::interface::{CleanupStep, Engine, EngineStats, VisitEvent, VisitRecord};
use super::pending_writes::{PendingWrites, Table};
use super::rocksdb::database::RocksEngine;
use crate::error::{ReadFailure, StorageError};
use crate::state::changes::{Changes, Metadata};
use crate::state::leases::Leases;
use crate::state::record::{Event, Position, Record};
use crate::worker::Worker;

/// Less removed history than this is left to the compactions that RocksDB starts by itself.
const RECLAIM_BYTES_MIN: u64 = 1 << 20;

#[derive(Default)]
struct Buffer {
    active: PendingWrites,
    /// Being written to RocksDB.
    writing: Option<Arc<PendingWrites>>,
    /// An emptied table for reuse: a new one would have to grow and rehash.
    spare: Table,
}

impl Buffer {
    /// Oldest first.
    fn tables(&self) -> impl DoubleEndedIterator<Item = &PendingWrites> {
        self.writing.as_deref().into_iter().chain([&self.active])
    }
}

struct Shared {
    rocks: RocksEngine,
    buffer: RwLock<Buffer>,
    /// Held while writing to RocksDB. Locked before `buffer`.
    write_lock: Mutex<()>,
    /// Why writing to RocksDB failed. All later writes fail with it.
    failure: OnceLock<String>,
}

pub(crate) struct WriteBehindEngine {
    shared: Arc<Shared>,
    /// Writes the buffer at each request.
    writer: Worker<()>,
}

impl WriteBehindEngine {
    pub(crate) fn new(rocks: RocksEngine) -> Result<Self, StorageError> {
        let shared = Arc::new(Shared {
            rocks,
            buffer: RwLock::default(),
            write_lock: Mutex::default(),
            failure: OnceLock::new(),
        });
        let for_thread = shared.clone();
        let run = move |requested: Receiver<()>| {
            for () in requested {
                if let Err(error) = for_thread.write_buffered(None) {
                    log::error!("cannot write to RocksDB: {error}");
                }
            }
        };
        let writer =
            Worker::start("store-writer", 1, run).map_err(StorageError::io("cannot start a thread"))?;
        Ok(Self { shared, writer })
    }

    /// Returns `false` if the buffer is full.
    fn try_buffer(&self, changes: &Changes<'_>) -> bool {
        let should_be_written = {
            let mut buffer = self.shared.buffer.write();
            if buffer.active.is_full() {
                return false;
            }
            buffer.active.add(changes);
            buffer.active.should_be_written()
        };
        if should_be_written {
            // If a request is waiting already, it will include these changes.
            let _ = self.writer.requests().try_send(());
        }
        true
    }

    /// Returns RocksDB once it has everything that was written before the call.
    pub(crate) fn write_buffered(&self) -> Result<&RocksEngine, StorageError> {
        self.shared.write_buffered(None)?;
        Ok(&self.shared.rocks)
    }

    /// RocksDB as it is, without the buffered writes.
    pub(crate) fn rocks(&self) -> &RocksEngine {
        &self.shared.rocks
    }

    /// For how long the oldest write has been waiting for RocksDB. Reads only memory.
    pub(crate) fn oldest_write_age(&self) -> Duration {
        let buffer = self.shared.buffer.read();
        let writing = buffer.writing.as_ref().and_then(|pending| pending.since);
        writing.or(buffer.active.since).map_or(Duration::ZERO, |since| since.elapsed())
    }
}

impl Shared {
    fn check(&self) -> Result<(), StorageError> {
        match self.failure.get() {
            None => Ok(()),
            Some(reason) => Err(StorageError::Poisoned { reason: reason.clone() }),
        }
    }

    /// Writes the buffer and, in the same batch, `changes` that cannot be buffered.
    fn write_buffered(&self, changes: Option<(&Metadata, &Changes<'_>)>) -> Result<(), StorageError> {
        let _guard = self.write_lock.lock();
        self.check()?;
        let pending = {
            let mut buffer = self.buffer.write();
            let next = PendingWrites::with_table(std::mem::take(&mut buffer.spare));
            let pending = Arc::new(std::mem::replace(&mut buffer.active, next));
            buffer.writing = Some(pending.clone());
            pending
        };
        let is_idle = pending.since.is_none() && changes.is_none();
        let written = if is_idle { Ok(()) } else { self.rocks.write(&pending, changes) };
        if let Err(error) = written {
            // The table stays readable, so that no read returns an older value.
            self.failure.get_or_init(|| error.to_string());
            return Err(error);
        }
        self.buffer.write().writing = None;
        if let Some(mut written) = Arc::into_inner(pending) {
            written.data.clear();
            self.buffer.write().spare = written.data;
        }
        Ok(())
    }
}

impl Engine for WriteBehindEngine {
    fn record(&self, key: &[u8], may_wait: bool) -> Result<Option<Record>, ReadFailure> {
        let buffered =
            self.shared.buffer.read().tables().rev().find_map(|table| table.data.get(key)).cloned();
        buffered.map_or_else(|| self.shared.rocks.record(key, may_wait), Ok)
    }

    fn event(&self, position: Position, may_wait: bool) -> Result<Option<Event>, ReadFailure> {
        let buffered = self.shared.buffer.read().tables().find_map(|table| table.event(position)).cloned();
        buffered.map_or_else(|| self.shared.rocks.event(position, may_wait), |event| Ok(Some(event)))
    }

    fn scan_records(
        &self,
        bounds: &KeyBounds,
        reverse: bool,
        visit: VisitRecord<'_>,
    ) -> Result<(), ReadFailure> {
        // The buffer has no order. Writing it early costs less than searching all of it for each scan.
        self.write_buffered()?.scan_records(bounds, reverse, visit)
    }

    fn scan_events(&self, from: Position, may_wait: bool, visit: VisitEvent<'_>) -> Result<(), ReadFailure> {
        let buffer = self.shared.buffer.read();
        let first_buffered =
            buffer.tables().find_map(|table| table.events.first()).map(|batch| batch[0].position());
        let batches: Vec<_> = buffer.tables().flat_map(|table| table.batches_from(from)).cloned().collect();
        drop(buffer);
        let is_buffered = |position| first_buffered.is_some_and(|first| first <= position);
        let mut goes_on = true;
        if !is_buffered(from) {
            self.shared.rocks.scan_events(from, may_wait, &mut |event| {
                if is_buffered(event.position()) {
                    return Ok(false);
                }
                goes_on = visit(event)?;
                Ok(goes_on)
            })?;
        }
        for event in batches.iter().flat_map(|batch| batch.iter()).skip_while(|event| event.position() < from)
        {
            if !(goes_on && visit(event)?) {
                break;
            }
        }
        Ok(())
    }

    fn write(&self, before: &Metadata, changes: &Changes<'_>, may_wait: bool) -> Result<bool, StorageError> {
        self.shared.check()?;
        if changes.is_data_only(before) && self.try_buffer(changes) {
            return Ok(true);
        }
        if may_wait {
            self.shared.write_buffered(Some((before, changes)))?;
        }
        Ok(may_wait)
    }

    fn clean(&self, step: CleanupStep) -> Result<(), StorageError> {
        // The compaction must reach RocksDB before its consequences.
        let rocks = self.write_buffered()?;
        // No write may come between the check of a tombstone and its removal.
        let guard = self.shared.write_lock.lock();
        rocks.clean(&step)?;
        drop(guard);
        if let CleanupStep::RemoveEvents { below, bytes: RECLAIM_BYTES_MIN.. } = step {
            rocks.reclaim_events(below);
        }
        Ok(())
    }

    fn load_metadata(&self) -> Result<Metadata, StorageError> {
        self.write_buffered()?.load_metadata()
    }

    fn load_leases(&self) -> Result<Leases, StorageError> {
        self.write_buffered()?.load_leases()
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.write_buffered()?.flush()
    }

    fn stats(&self) -> Result<EngineStats, StorageError> {
        // Called once a second, so this also writes the buffer of an idle store.
        self.write_buffered()?.stats()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::path::Path;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Instant;

    use bytes::Bytes;
    use vaultdb_kv::{Key, Revision, Versioned};

    use super::*;
    use crate::engine::rocksdb::settings;
    use crate::options::StoreOptions;
    use crate::types::LogId;

    fn engine(dir: &Path) -> WriteBehindEngine {
        let options = settings::options(&StoreOptions::default());
        WriteBehindEngine::new(RocksEngine::create(&options, dir).unwrap()).unwrap()
    }

    /// Sets one key, or deletes it, at the log index that equals the revision.
    fn changes<'a>(key: &'a Key, value: Option<&'a Bytes>, revision: Revision) -> Changes<'a> {
        let data = [(key.clone(), value.map(|value| Versioned::new(value.clone(), revision).into()))]
            .into_iter()
            .collect();
        Changes { data, log_id: LogId { term: 1, index: revision }, revision, ..Changes::default() }
    }

    /// Reads always find the latest write, also while a full buffer makes the writer wait.
    #[test]
    fn no_read_misses_a_write() {
        const KEYS: u64 = 700;
        let dir = tempfile::tempdir().unwrap();
        let engine = engine(&dir.path().join("db"));
        let keys: Vec<Key> = (0..KEYS).map(|i| Key::new(i.to_be_bytes().to_vec()).unwrap()).collect();
        let latest = AtomicU64::new(0);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for revision in 1..=60 * KEYS {
                    let value = Bytes::from(revision.to_be_bytes().repeat(200));
                    let value = (revision % 5 != 0).then_some(&value);
                    let changes = changes(&keys[(revision % KEYS) as usize], value, revision);
                    engine.write(&Metadata::default(), &changes, true).unwrap();
                    latest.store(revision, Ordering::Release);
                }
            });
            loop {
                let written = latest.load(Ordering::Acquire);
                if written >= KEYS {
                    let key = &keys[(written % KEYS) as usize];
                    match engine.record(key.as_bytes(), true).unwrap().and_then(Record::into_versioned) {
                        Some(found) => {
                            assert!(found.revision >= written, "{found:?} after {written}")
                        }
                        _ => assert!(
                            written.is_multiple_of(5) || latest.load(Ordering::Acquire) >= written + KEYS,
                            "{written}"
                        ),
                    }
                }
                if written == 60 * KEYS {
                    break;
                }
            }
        });
        engine.flush().unwrap();
        let metadata = engine.rocks().load_metadata().unwrap();
        assert_eq!(metadata.applied.revision, 60 * KEYS);
        assert!(engine.shared.buffer.read().active.data.is_empty());
    }

    /// The age counts until RocksDB has the write, also while an earlier table is being written.
    #[test]
    fn age_of_the_oldest_write() {
        let dir = tempfile::tempdir().unwrap();
        let engine = engine(&dir.path().join("db"));
        assert_eq!(engine.oldest_write_age(), Duration::ZERO);
        let (key, value) = (Key::new("k").unwrap(), Bytes::from_static(b"v"));
        let write = |revision| {
            assert!(engine
                .write(&Metadata::default(), &changes(&key, Some(&value), revision), false)
                .unwrap());
        };
        write(1);
        let first = Instant::now();
        let guard = engine.shared.write_lock.lock();
        write(2);
        let (at_least, age) = (first.elapsed(), engine.oldest_write_age());
        assert!(age >= at_least, "{age:?}");
        drop(guard);
        engine.write_buffered().unwrap();
        assert_eq!(engine.oldest_write_age(), Duration::ZERO);
    }

    #[test]
    fn waiting_for_compactions_leaves_nothing_to_do() {
        use rocksdb::properties::{
            COMPACTION_PENDING, NUM_ENTRIES_ACTIVE_MEM_TABLE, NUM_RUNNING_COMPACTIONS,
        };
        let dir = tempfile::tempdir().unwrap();
        let engine = engine(&dir.path().join("db"));
        let value = Bytes::from(b"v".repeat(1 << 20));
        for revision in 1..=13 {
            let key = Key::new(format!("k{}", revision % 3)).unwrap();
            engine.write(&Metadata::default(), &changes(&key, Some(&value), revision), true).unwrap();
            if revision < 13 {
                engine.flush().unwrap();
            }
        }
        let rocks = engine.write_buffered().unwrap();
        rocks.wait_for_compactions(Duration::from_secs(30)).unwrap();
        for property in [COMPACTION_PENDING, NUM_ENTRIES_ACTIVE_MEM_TABLE, NUM_RUNNING_COMPACTIONS] {
            assert_eq!(rocks.property(property).unwrap(), 0, "{property:?}");
        }
    }

    /// Metadata is written to RocksDB at once, together with everything that was buffered before.
    #[test]
    fn metadata_is_written_with_the_buffer() {
        let dir = tempfile::tempdir().unwrap();
        let engine = engine(&dir.path().join("db"));
        let (key, value) = (Key::new("k").unwrap(), Bytes::from_static(b"v"));
        engine.write(&Metadata::default(), &changes(&key, Some(&value), 1), true).unwrap();
        assert_eq!(engine.rocks().record(b"k", true).unwrap(), None, "buffered");
        let log_id = LogId { term: 1, index: 2 };
        let membership = Some((log_id, Bytes::from_static(b"m")));
        let changes = Changes { membership, log_id, revision: 1, ..Changes::default() };
        assert!(!engine.write(&Metadata::default(), &changes, false).unwrap(), "would have to wait");
        engine.write(&Metadata::default(), &changes, true).unwrap();
        assert_ne!(engine.rocks().record(b"k", true).unwrap(), None);
        assert_eq!(engine.rocks().load_metadata().unwrap().applied.log_id, Some(log_id));
    }
}
