//! A full disk: nothing is retried, every operation reports the failure, and durable entries remain.

use std::fs;
use std::path::Path;
use std::process::Command;

use vaultdb_storage::log::LogStore;
use vaultdb_storage::{DiskLog, LogOptions, StorageError, Vote};

use crate::common::log::{self, all, entry, open, record, Answers, Blob};
use crate::common::store::{self, at, set};

const CHILD: &str = "VAULTDB_TEST_FULL_DISK_DIR";
/// The file size limit of the child in blocks of 512 bytes, and the size of its segments.
const FILE_BLOCKS_MAX: u32 = 64;
/// An entry that needs a larger file.
const LARGE_BYTES: usize = 64 * 1024;
const IN_FLIGHT_MAX: u64 = 100;

/// Appends until the log fails. Every operation completes once and in order, and after a failure everything fails.
fn fill(dir: &Path) {
    let options = LogOptions { segment_bytes: FILE_BLOCKS_MAX as usize * 512, ..LogOptions::default() };
    let log = DiskLog::<Blob>::open(dir, options).unwrap();
    let answers = Answers::default();
    let mut index = 0;
    let mut failures = 0;
    while failures < 3 {
        index += 1;
        assert!(index < 100_000, "the limit on files has no effect");
        let (id, mut payload) = entry(1, index);
        // Few at a time, so that only the large entry needs a larger file.
        while failures == 0 && (answers.lock().len() as u64) + IN_FLIGHT_MAX < index {
            std::thread::yield_now();
        }
        if index == 1_000 {
            payload = Blob(vec![1; LARGE_BYTES]);
        }
        failures += u32::from(log.append(vec![(id, payload)], record(&answers, index)).is_err());
        if failures > 0 {
            assert!(log.read(1..2, 1).is_err());
            assert!(log.truncate_after(None).is_err());
            assert!(log.purge(log::id(1, 1)).is_err());
            assert!(log.save_committed(Some(log::id(1, 1))).is_err());
            index += 1;
            assert!(log.save_vote(Vote::default(), record(&answers, index)).is_err());
        }
    }
    drop(log);
    let answers = answers.lock();
    assert_eq!(answers.iter().map(|(index, _)| *index).collect::<Vec<_>>(), (1..=index).collect::<Vec<_>>());
    let durable = answers.iter().take_while(|(_, durable)| *durable).count();
    assert!(answers[durable..].iter().all(|(_, durable)| !durable));
    fs::write(dir.with_extension("durable"), durable.to_string()).unwrap();
}

#[test]
#[ignore = "no test, but the process that the test below starts"]
fn full_disk() {
    fill(Path::new(&std::env::var(CHILD).unwrap()));
}

#[test]
fn failed_write_ends_the_log_and_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let wal = dir.path().join("wal");
    // With the signal ignored, a write beyond the limit fails like one on a full disk.
    let script = format!(
        "trap '' XFSZ; ulimit -f {FILE_BLOCKS_MAX}; exec \"$0\" failing_disk::full_disk --exact --ignored"
    );
    let output = Command::new("sh")
        .args(["-c", &script])
        .arg(std::env::current_exe().unwrap())
        .env(CHILD, &wal)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    let durable: usize = fs::read_to_string(wal.with_extension("durable")).unwrap().parse().unwrap();
    assert!(durable as u64 >= 999 - IN_FLIGHT_MAX, "{durable}");
    let log = open(&wal);
    let found = all(&log);
    assert!(found.len() >= durable && found.len() < 1_000, "{} < {durable}", found.len());
    assert_eq!(found[..], (1..=found.len() as u64).map(|index| entry(1, index)).collect::<Vec<_>>()[..]);
}

#[test]
fn store_fails_after_a_failed_flush() {
    let dir = tempfile::tempdir().unwrap();
    let store = store::open(dir.path());
    store.apply(&[(at(1), set(&[(1, "one")]))]).unwrap();
    fs::rename(dir.path().join("rocksdb/000001"), dir.path().join("rocksdb/elsewhere")).unwrap();
    assert!(matches!(store.flush(), Err(StorageError::Corrupt { .. })));
    let poisoned = |error: StorageError| assert!(matches!(error, StorageError::Poisoned { .. }), "{error:?}");
    poisoned(store.apply(&[(at(2), set(&[(1, "two")]))]).unwrap_err());
    poisoned(store.get(&store::key(1)).unwrap_err());
    poisoned(store.try_get(&store::key(1)).unwrap_err());
    poisoned(store.flush().unwrap_err());
    poisoned(store.build_snapshot().unwrap_err());
    assert_eq!(store.applied().log_id, Some(at(1)), "the status is still available");
}
