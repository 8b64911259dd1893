//! Durability of the Raft log with real files: crashes, damage, and the order of completions.

use std::fs;
use std::path::Path;

use vaultdb_storage::log::{LogBounds, LogStore};
use vaultdb_storage::{DiskLog, LogOptions, StorageError, Vote};

use crate::common::log::{
    all, append, copy_dir, entry, id, open, record, segment_files, small_segments, waiter, Answers, Blob,
};

fn refuses_as_corrupt(dir: &Path) -> bool {
    match DiskLog::<Blob>::open(dir, LogOptions::default()) {
        Err(StorageError::Corrupt { .. }) => true,
        Err(other) => panic!("refused, but as {other:?}"),
        Ok(_) => false,
    }
}

#[test]
fn reopen_after_each_operation() {
    for options in [LogOptions::default(), small_segments()] {
        let dir = tempfile::tempdir().unwrap();
        let reopen = || DiskLog::<Blob>::open(dir.path(), options.clone()).unwrap();

        assert_eq!(reopen().bounds(), LogBounds::default());

        let vote = Vote { term: 2, node_id: 7, committed: false };
        let (done, durable) = waiter();
        let log = reopen();
        log.save_vote(vote, done).unwrap();
        durable.recv().unwrap().unwrap();
        drop(log);
        let log = reopen();
        assert_eq!((log.vote(), log.bounds().last), (Some(vote), None));

        append(&log, (0..20).map(|index| entry(2, index)).collect());
        drop(log);
        let log = reopen();
        assert_eq!(all(&log), (0..20).map(|index| entry(2, index)).collect::<Vec<_>>());

        log.save_committed(Some(id(2, 5))).unwrap();
        drop(log);
        let log = reopen();
        assert_eq!(log.committed(), Some(id(2, 5)));

        log.truncate_after(Some(id(2, 9))).unwrap();
        drop(log);
        let log = reopen();
        assert_eq!(log.bounds().last, Some(id(2, 9)));

        append(&log, vec![entry(3, 10)]);
        drop(log);
        let log = reopen();
        assert_eq!(all(&log).last(), Some(&entry(3, 10)));

        log.purge(id(2, 4)).unwrap();
        drop(log);
        let log = reopen();
        assert_eq!(log.bounds(), LogBounds { purged: Some(id(2, 4)), last: Some(id(3, 10)) });
        assert_eq!(all(&log).first(), Some(&entry(2, 5)));

        // Beyond the end, as after a snapshot was installed, whose term may be lower than that of uncommitted
        // entries.
        log.purge(id(2, 50)).unwrap();
        drop(log);
        let log = reopen();
        assert_eq!(log.bounds(), LogBounds { purged: Some(id(2, 50)), last: Some(id(2, 50)) });
        assert_eq!(all(&log), []);

        append(&log, vec![entry(4, 51)]);
        drop(log);
        let log = reopen();
        assert_eq!(all(&log), [entry(4, 51)]);
        assert_eq!(log.vote(), Some(vote));
        log.truncate_after(Some(id(2, 50))).unwrap();
        drop(log);
        assert_eq!(reopen().bounds().last, Some(id(2, 50)));
    }
}

/// An interrupted write loses at most the last batch, and the log remains usable.
#[test]
fn tail_cut_at_every_byte_of_the_last_batch() {
    let dir = tempfile::tempdir().unwrap();
    let log = DiskLog::<Blob>::open(dir.path(), small_segments()).unwrap();
    append(&log, (1..=5).map(|index| entry(1, index)).collect());
    log.save_committed(Some(id(1, 3))).unwrap();
    append(&log, vec![entry(1, 6)]);
    append(&log, (7..=9).map(|index| entry(2, index)).collect());
    drop(log);
    // A second one may have been created in advance.
    let file = segment_files(dir.path()).swap_remove(0);
    let whole: Vec<_> = (1..=6).map(|i| entry(1, i)).chain((7..=9).map(|i| entry(2, i))).collect();

    let (before, after) = (2 * 512, 3 * 512);
    for length in before..=after {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), copy.path());
        let cut = copy.path().join(file.file_name().unwrap());
        fs::OpenOptions::new().write(true).open(&cut).unwrap().set_len(length).unwrap();

        let log = DiskLog::<Blob>::open(copy.path(), small_segments()).unwrap();
        let found = all(&log);
        assert_eq!(found.len(), if length == after { 9 } else { 6 }, "cut at {length}");
        assert_eq!(found, whole[..found.len()], "cut at {length}");
        assert_eq!(log.committed(), Some(id(1, 3)));
        let next = found.len() as u64 + 1;
        append(&log, vec![entry(3, next)]);
        drop(log);
        let log = DiskLog::<Blob>::open(copy.path(), small_segments()).unwrap();
        assert_eq!(all(&log).last(), Some(&entry(3, next)), "cut at {length}");
        drop(log);
        assert_eq!(fs::metadata(&cut).unwrap().len(), 4096);
    }
}

/// Missing files as well.
#[test]
fn damage_in_earlier_files_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let log = DiskLog::<Blob>::open(dir.path(), small_segments()).unwrap();
    for index in 1..=30 {
        append(&log, vec![entry(1, index)]);
    }
    drop(log);
    let files = segment_files(dir.path());
    assert!(files.len() >= 4);
    // The last may not have been used yet.
    for file in &files[..files.len() - 2] {
        let content = fs::read(file).unwrap();
        for at in (0..content.len()).step_by(7) {
            let mut damaged = content.clone();
            damaged[at] ^= 0x10;
            fs::write(file, &damaged).unwrap();
            assert!(refuses_as_corrupt(dir.path()), "byte {at} of {}", file.display());
        }
        fs::write(file, &content[..content.len() - 1]).unwrap();
        assert!(refuses_as_corrupt(dir.path()), "{} cut short", file.display());
        fs::remove_file(file).unwrap();
        assert!(refuses_as_corrupt(dir.path()), "{} missing", file.display());
        fs::write(file, &content).unwrap();
    }
    assert_eq!(all(&open(dir.path())).len(), 30);
}

#[test]
fn missing_first_file_after_purge_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let log = DiskLog::<Blob>::open(dir.path(), small_segments()).unwrap();
    for index in 1..=60 {
        append(&log, vec![entry(1, index)]);
    }
    log.purge(id(1, 30)).unwrap();
    drop(log);
    let files = segment_files(dir.path());
    // Eight batches in each file.
    assert!(files[0].ends_with("0000000000000004.seg"), "{files:?}");
    assert_eq!(all(&open(dir.path())), (31..=60).map(|index| entry(1, index)).collect::<Vec<_>>());
    fs::remove_file(&files[0]).unwrap();
    assert!(refuses_as_corrupt(dir.path()));
}

/// A process that was killed while it created a segment leaves an unfinished or an unused file.
#[test]
fn unfinished_segments_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let log = DiskLog::<Blob>::open(dir.path(), small_segments()).unwrap();
    append(&log, vec![entry(1, 1)]);
    drop(log);
    let second = dir.path().join("0000000000000002.seg");
    let unfinished = dir.path().join("0000000000000003.seg.new");
    fs::write(&second, [0; 4096]).unwrap();
    fs::write(&unfinished, [0; 100]).unwrap();
    let log = DiskLog::<Blob>::open(dir.path(), small_segments()).unwrap();
    assert_eq!(all(&log), [entry(1, 1)]);
    assert!(!second.exists() && !unfinished.exists());
    append(&log, (2..=40).map(|index| entry(1, index)).collect());
    drop(log);
    assert_eq!(all(&open(dir.path())).len(), 40);
}

#[test]
fn operations_complete_once_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let log = DiskLog::<Blob>::open(dir.path(), LogOptions { segment_bytes: 8192, ..LogOptions::default() })
        .unwrap();
    let answers = Answers::default();
    let mut expected = Vec::new();
    let mut next = 0;
    for number in 0..2_000u64 {
        expected.push((number, true));
        match number % 5 {
            0 => log
                .save_vote(Vote { term: number, node_id: 1, committed: false }, record(&answers, number))
                .unwrap(),
            1 => log.append(Vec::new(), record(&answers, number)).unwrap(),
            _ => {
                let entries = (next..next + number % 4).map(|index| entry(1, index)).collect();
                next += number % 4;
                log.append(entries, record(&answers, number)).unwrap();
            }
        }
        if number % 50 == 0 && next > 0 {
            log.save_committed(Some(id(1, next - 1))).unwrap();
        }
    }
    drop(log);
    assert_eq!(*answers.lock(), expected);
}

#[test]
fn refused_operations_change_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path());
    append(&log, vec![entry(2, 1), entry(2, 2), entry(2, 3)]);
    log.save_committed(Some(id(2, 2))).unwrap();
    let holes = [vec![entry(2, 5)], vec![entry(2, 3)], vec![entry(1, 4)], vec![entry(2, 4), entry(2, 6)]];
    for bad in holes {
        let (done, answer) = waiter();
        assert!(log.append(bad, done).is_err());
        assert!(answer.recv().unwrap().is_err());
    }
    let (done, answer) = waiter();
    log.save_vote(Vote { term: 3, node_id: 1, committed: false }, done).unwrap();
    answer.recv().unwrap().unwrap();
    let (done, answer) = waiter();
    assert!(log.save_vote(Vote { term: 3, node_id: 2, committed: false }, done).is_err());
    assert!(answer.recv().unwrap().is_err());
    assert!(log.truncate_after(Some(id(2, 1))).is_err(), "committed entries stay");
    assert!(log.truncate_after(None).is_err(), "committed entries stay");
    assert!(log.truncate_after(Some(id(1, 2))).is_err(), "it is another entry");
    log.save_committed(Some(id(2, 9))).unwrap();
    assert_eq!(log.committed(), Some(id(2, 2)), "never beyond the end");
    append(&log, vec![entry(3, 4)]);
    drop(log);
    let log = open(dir.path());
    assert_eq!(all(&log), [entry(2, 1), entry(2, 2), entry(2, 3), entry(3, 4)]);
    assert_eq!(log.vote(), Some(Vote { term: 3, node_id: 1, committed: false }));
}

/// Entries may have a lower term than truncated ones.
#[test]
fn entries_of_a_lower_term_stay_readable() {
    let dir = tempfile::tempdir().unwrap();
    let log = DiskLog::<Blob>::open(dir.path(), small_segments()).unwrap();
    append(&log, vec![entry(1, 1)]);
    append(&log, (2..=60).map(|index| entry(3, index)).collect());
    log.truncate_after(Some(id(1, 1))).unwrap();
    let expected: Vec<_> = [entry(1, 1)].into_iter().chain((2..=9).map(|index| entry(2, index))).collect();
    append(&log, expected[1..].to_vec());
    assert_eq!(all(&log), expected);
    assert_eq!(log.read(3..5, usize::MAX).unwrap(), expected[2..4]);
    assert_eq!(log.read(3..9, 1).unwrap(), expected[2..3]);
    log.truncate_after(Some(id(2, 5))).unwrap();
    drop(log);
    let log =
        DiskLog::<Blob>::open(dir.path(), LogOptions { cache_bytes: 0, ..LogOptions::default() }).unwrap();
    assert_eq!(all(&log), expected[..5]);
}

#[test]
fn log_can_be_open_only_once() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path());
    let second = DiskLog::<Blob>::open(dir.path(), LogOptions::default());
    assert!(matches!(second, Err(StorageError::Io { .. })), "{second:?}");
    drop(log);
    open(dir.path());
}

/// Large batches are written directly, and the small ones between them move their beginning through a page.
#[test]
fn large_batches_are_read_back_from_any_offset() {
    let dir = tempfile::tempdir().unwrap();
    let options = LogOptions { segment_bytes: 4 << 20, cache_bytes: 0, ..LogOptions::default() };
    let log = DiskLog::<Blob>::open(dir.path(), options.clone()).unwrap();
    let blob = |index: u64| {
        let bytes = if index.is_multiple_of(2) { 300_000 + 700 * index } else { 10 };
        (id(1, index), Blob((0..bytes).map(|at| (at % 251 + index) as u8).collect()))
    };
    let entries = Vec::from_iter((0..60).map(blob));
    entries.iter().for_each(|entry| append(&log, vec![entry.clone()]));
    assert!(all(&log) == entries);
    drop(log);
    assert!(all(&DiskLog::<Blob>::open(dir.path(), options).unwrap()) == entries);
}
