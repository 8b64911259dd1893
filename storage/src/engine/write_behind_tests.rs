//! The buffer hides no write from readers.

#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use vaultdb_kv::Key;

use super::*;
use crate::engine::key_layout;
use crate::engine::rocksdb::settings;
use crate::state::changes::Change;
use crate::state::record::{Content, Header};
use crate::types::LogId;

fn engine(dir: &Path) -> WriteBehindEngine {
    let options = settings::options(&StoreOptions::default());
    WriteBehindEngine::new(RocksEngine::create(&options, dir).unwrap(), &StoreOptions::default()).unwrap()
}

/// Sets one key, or deletes it, at the log index that equals the revision.
fn changes<'a>(key: &'a Key, value: Option<&'a Bytes>, revision: Revision) -> Changes<'a> {
    let record =
        value.map(|value| Record { header: Header::plain(revision), value: Content::Inline(value.clone()) });
    let data = ChangedKeys(
        [(key.clone(), Change { record, attribution: Default::default(), replaced_bytes: None })].into(),
    );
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
                match engine.record(key.as_bytes(), true).unwrap() {
                    Some(found) => {
                        assert!(found.header.position.revision >= written, "{found:?} after {written}")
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
    let metadata = metadata::load(&engine.rocks().db).unwrap();
    assert_eq!(metadata.applied.revision, 60 * KEYS);
    assert!(engine.shared.buffer.read().active.data.0.is_empty());
}

/// The age counts until RocksDB has the write, also while an earlier table is being written.
#[test]
fn age_of_the_oldest_write() {
    let dir = tempfile::tempdir().unwrap();
    let engine = engine(&dir.path().join("db"));
    assert_eq!(engine.oldest_write_age(), Duration::ZERO);
    let (key, value) = (Key::new("k").unwrap(), Bytes::from_static(b"v"));
    let write = |revision| {
        assert!(engine.write(&Metadata::default(), &changes(&key, Some(&value), revision), false).unwrap());
    };
    let guard = engine.shared.write_lock.lock();
    write(1);
    let first = Instant::now();
    write(2);
    let (at_least, age) = (first.elapsed(), engine.oldest_write_age());
    assert!(age >= at_least, "{age:?}");
    drop(guard);
    engine.write_buffered().unwrap();
    assert_eq!(engine.oldest_write_age(), Duration::ZERO);
}

#[test]
fn statistics_write_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let engine = engine(&dir.path().join("db"));
    let (key, value) = (Key::new("k").unwrap(), Bytes::from_static(b"v"));
    let stalled = engine.shared.write_lock.lock();
    engine.write(&Metadata::default(), &changes(&key, Some(&value), 1), false).unwrap();
    engine.stats().unwrap();
    assert!(engine.rocks().record(b"k", true).unwrap().is_none());
    drop(stalled);
    let is_written = |_| {
        std::thread::sleep(WRITE_INTERVAL / 10);
        engine.rocks().record(b"k", true).unwrap().is_some()
    };
    assert!((0..600).any(is_written));
}

#[test]
#[should_panic = "did not end"]
fn no_write_follows_one_that_has_panicked() {
    let dir = tempfile::tempdir().unwrap();
    let engine = engine(&dir.path().join("db"));
    engine.shared.buffer.write().writing = Some(Arc::default());
    engine.flush().unwrap();
}

#[test]
fn waiting_for_compactions_leaves_nothing_to_do() {
    use rocksdb::properties::{COMPACTION_PENDING, NUM_ENTRIES_ACTIVE_MEM_TABLE, NUM_RUNNING_COMPACTIONS};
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
        assert_eq!(rocks.db.property(property).unwrap(), 0, "{property:?}");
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
    assert_eq!(metadata::load(&engine.rocks().db).unwrap().applied.log_id, Some(log_id));
}

/// A node can go back to release 0.3.0 until the cluster version rises.
#[test]
fn summaries_that_an_older_release_left_behind_are_not_used() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let (engine, key, value) = (engine(&path), Key::new("k").unwrap(), Bytes::from_static(b"v"));
    let changes = Changes { history: Some(Default::default()), ..changes(&key, Some(&value), 1) };
    engine.write(&Metadata::default(), &changes, true).unwrap();
    engine.write_buffered().unwrap();
    engine.collect_statistics(STATISTICS_BYTES_MAX).unwrap();
    assert_eq!(engine.shared.summaries.read().measure(&KeyBounds::default()).0.keys, 1);
    let mut batch = rocksdb::WriteBatch::default();
    key_layout::with_data_key(b"k", |key| batch.delete(key));
    batch.put(key_layout::APPLIED, key_layout::encode(&(Some(LogId { term: 1, index: 2 }), 2_u64)));
    engine.rocks().write_durably(batch).unwrap();
    drop(engine);

    let options = StoreOptions::default();
    let rocks = RocksEngine::open(&settings::options(&options), &path).unwrap();
    let measured = WriteBehindEngine::new(rocks, &options).unwrap().measure(&KeyBounds::default()).unwrap();
    assert_eq!(measured, Some((Size::default(), 2)));
}

#[test]
fn the_last_reader_of_a_retired_engine_does_not_wait_for_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let reader = Arc::new(engine(&dir.path().join("db")));
    let shared = reader.shared.clone();
    let slow_write = shared.write_lock.lock();
    reader.writer.requests().send(()).unwrap();
    reader.clone().retire();
    let (dropped, is_dropped) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        drop(reader);
        dropped.send(())
    });
    is_dropped.recv_timeout(Duration::from_secs(30)).unwrap();
    drop(slow_write);
}
